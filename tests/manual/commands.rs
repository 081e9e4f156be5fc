//! Tests that every `sealane` command of the manual parses, and that some test runs it.

use anyhow::{Context, Result, ensure};
use clap::Parser;
use sealane::args::Args;
use sealane_lab::repository::console::{ConsoleEntry, commands, entries};
use sealane_lab::repository::guides::{by_hand, guide, local_commands, page};
use sealane_lab::repository::{files, kind_lab, root};
use std::path::PathBuf;

/// The page whose commands must all go through an HTTP proxy.
const HTTP_PROXY_PAGE: &str = "http-proxy.md";
/// The pages with `kubectl` or `helm` commands that the kind lab does not run.
const KIND_LAB_EXEMPT_PAGES: [&str; 6] =
    ["backup.md", "certificates.md", "federation-root.md", "members.md", "node-mode.md", "sessions.md"];
/// The pages whose commands `kubernetes::routes::guides` runs.
const ROUTE_GUIDES: [&str; 7] =
    ["canary.md", "rollouts.md", "ingress.md", "spill-over.md", "egress.md", "suggest.md", "tutorial.md"];

/// Every page of the documentation.
fn pages() -> Result<Vec<PathBuf>> {
    let mut pages = vec![root().join("README.md"), root().join("CONTRIBUTING.md")];
    for folder in ["docs", "terraform", "kind-configs"] {
        pages.extend(files(&root().join(folder), &["md"])?);
    }
    Ok(pages)
}

/// The pages in `docs` whose commands neither the kind lab nor the test of the route guides runs.
fn pages_outside_kind_lab() -> Result<Vec<PathBuf>> {
    let in_lab = kind_lab::pages()?;
    let mut pages = files(&root().join("docs"), &["md"])?;
    pages.retain(|page| !in_lab.contains(page) && !ROUTE_GUIDES.iter().any(|name| page.ends_with(name)));
    Ok(pages)
}

/// Extracts the arguments of `sealane` from a command, also if it runs under sudo or in a pod through kubectl.
fn sealane_arguments(words: &[String]) -> Option<&[String]> {
    let is_own = |word: &String| word.rsplit('/').next() == Some("sealane");
    let at = (0..words.len()).rev().find(|at| {
        is_own(&words[*at])
            && at
                .checked_sub(1)
                .is_none_or(|before| ["--", "sealane", "command"].contains(&words[before].as_str()))
    })?;
    Some(&words[at + 1..])
}

#[test]
fn the_program_understands_every_command_of_the_documentation() -> Result<()> {
    let (mut seen, mut refused) = (0, Vec::new());
    for path in pages()? {
        for entry in entries(&page(&path)?) {
            for words in commands(&entry.text).with_context(|| entry.text.clone())? {
                let Some(words) = sealane_arguments(&words) else { continue };
                seen += 1;
                if let Err(error) = Args::try_parse_from([&["sealane".to_owned()], words].concat()) {
                    refused.push(format!("{}: {}: {error}", path.display(), words.join(" ")));
                }
            }
        }
    }
    ensure!(refused.is_empty(), "{}", refused.join("\n"));
    ensure!(seen > 50, "only {seen} commands were found");
    ensure!(pages()?.contains(&root().join("terraform/README.md")), "the modules' pages were not read");
    Ok(())
}

#[test]
fn no_page_has_a_command_that_could_run_here_and_does_not() -> Result<()> {
    let run = by_hand()?;
    let is_left_out = |entry: &ConsoleEntry| {
        entry.text.starts_with("sealane ") && run.iter().all(|other| other.text != entry.text)
    };
    for path in pages_outside_kind_lab()?.into_iter().filter(|path| !path.ends_with(HTTP_PROXY_PAGE)) {
        let left: Vec<ConsoleEntry> = local_commands(&page(&path)?).into_iter().filter(is_left_out).collect();
        ensure!(left.is_empty(), "add {} to FOLLOW_UP_PAGES: {left:?}", path.display());
    }
    Ok(())
}

#[test]
fn pages_with_kubernetes_commands_run_in_the_kind_lab() -> Result<()> {
    for path in pages_outside_kind_lab()? {
        let needs_cluster =
            |entry: &ConsoleEntry| entry.text.starts_with("kubectl ") || entry.text.starts_with("helm ");
        let is_exempt = KIND_LAB_EXEMPT_PAGES.iter().any(|name| path.ends_with(name));
        ensure!(
            is_exempt || !entries(&page(&path)?).iter().any(needs_cluster),
            "add {} to {}",
            path.display(),
            kind_lab::PAGES_SCRIPT
        );
    }
    Ok(())
}

/// The documented signature check must name this repository: a signer identity without it would match any project's release.
#[test]
fn the_signature_of_a_release_is_checked_for_this_repository() -> Result<()> {
    let workflow = ".github/workflows/release.yml";
    let all = entries(&guide("start/download.md")?);
    let check = all.iter().find(|entry| entry.text.starts_with("cosign ")).context("no cosign")?;
    let identity = format!("--certificate-identity URL/{workflow}@refs/tags/vVERSION ");
    ensure!(check.text.contains(&identity) && root().join(workflow).exists(), "{}", check.text);
    Ok(())
}
