//! Follows the tutorial on two clusters without Sealane, and compares the output of each command with the page.

use super::page::GuidePage;
use crate::first_call::INSTALL_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_lab::repository::console::ConsoleEntry;
use sealane_tests::charts::root;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{Environment, Product, in_clusters};
use sealane_tests::tools;
use std::time::{Duration, Instant};

const PAGE: &str = "docs/start/tutorial.md";
/// Marks the commands that change nothing. The page tells the reader to repeat them if their output differs.
const READ_ONLY_MARKERS: [&str; 6] =
    ["curl ", " get ", "sealane stat", "sealane check", "sealane explain", "sealane policies"];
/// Covers the minute for which statistics and problems remember a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

#[test]
fn the_tutorial_prints_what_it_shows() {
    in_clusters("the_tutorial_prints_what_it_shows", async |env_dir| {
        let plans = plan(2, Topology::Networks, &[]).map_err(anyhow::Error::msg)?;
        let image = Product::of_this_build().await?.image().await?;
        let environment = Environment::up(env_dir, &plans).await?;
        environment.load(&image).await?;
        follow(open_page(&environment)?).await
    });
}

/// The reader works in a checkout, and downloads Gateway API's CRDs. The clusters' network has no internet access.
fn open_page(environment: &Environment) -> Result<GuidePage<'_>> {
    let text = std::fs::read_to_string(root().join(PAGE))?;
    let url = text.split_whitespace().find(|word| word.ends_with("/standard-install.yaml"));
    let crds: Vec<String> =
        tools::gateway_api_crds()?.iter().map(|file| file.display().to_string()).collect();
    let mut page = GuidePage::parse(environment, &text)?;
    page.replace(url.context("the page does not install Gateway API")?, &crds.join(","))?;
    page.replace("tests/shop", &root().join("tests/shop").display().to_string())?;
    Ok(page)
}

/// Continues after a difference, so that one run reports all of them.
async fn follow(mut page: GuidePage<'_>) -> Result<()> {
    // Each command has its own shell, so the earlier `export` commands run again before it.
    let mut prelude = "exec 2>&1\n".to_owned();
    let mut differing = Vec::new();
    while let Some(entry) = page.next_entry() {
        if !prints_as_shown(&page, &prelude, &entry).await? {
            differing.push(entry.text);
        } else if entry.text.starts_with("export ") {
            prelude.extend([entry.text.as_str(), "\n"]);
        }
    }
    ensure!(differing.is_empty(), "these commands do not print what {PAGE} shows: {differing:#?}");
    Ok(())
}

/// Returns an error if a command fails that later steps depend on.
async fn prints_as_shown(page: &GuidePage<'_>, prelude: &str, entry: &ConsoleEntry) -> Result<bool> {
    let is_read_only = READ_ONLY_MARKERS.iter().any(|marker| entry.text.contains(marker));
    let start = Instant::now();
    loop {
        let result = page.run_script(&format!("{prelude}{}", entry.text), INSTALL_TIMEOUT).await;
        let is_match = result.as_ref().is_ok_and(|output| entry.matches_output(output));
        let output = match result {
            Err(error) if is_read_only => format!("{error:#}"),
            other => other?,
        };
        eprintln!("[{:.0?}] $ {}\n{}", start.elapsed(), entry.text, output.trim_end());
        if is_match || !is_read_only || start.elapsed() > RETRY_TIMEOUT {
            return Ok(is_match);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
