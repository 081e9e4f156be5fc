//! Generates the reference pages of the manual from the code and the charts.
//!
//! The pages are committed. A test compares them with the generated text, and rewrites them if `SEALANE_REWRITE` is set.

mod annotations;
mod chart_values;
mod commands;
mod crds;
mod markdown;
mod metrics;
mod rust_source;

use anyhow::{Context, Result};
use sealane_lab::interfaces::sources::product_files;
use sealane_lab::repository::root;

const DIRECTORY: &str = "docs/reference";
const UPDATE_COMMAND: &str = "SEALANE_REWRITE=1 ./test e2e reference_pages";

/// The file name and the text of each generated page.
fn generate() -> Result<Vec<(&'static str, String)>> {
    let files = product_files(&root())?;
    let pages = [
        ("annotations.md", annotations::page(&files)),
        ("chart-values.md", chart_values::page()),
        ("commands.md", Ok(commands::page(sealane::args::command_with_descriptions()))),
        ("crds.md", crds::page(&files)),
        ("metrics.md", metrics::page(&files)),
    ];
    let header = format!("<!-- Generated from the code. Do not edit. To update, run `{UPDATE_COMMAND}`. -->");
    let finish = |(name, blocks): (&'static str, Result<Vec<String>>)| {
        let blocks = blocks.with_context(|| format!("cannot generate {name}"))?;
        Ok((name, format!("{header}\n\n{}\n", blocks.join("\n\n"))))
    };
    pages.into_iter().map(finish).collect()
}

#[test]
fn reference_pages_are_up_to_date() -> Result<()> {
    let mut outdated = Vec::new();
    for (name, generated) in generate()? {
        let path = root().join(DIRECTORY).join(name);
        if std::env::var_os("SEALANE_REWRITE").is_some() {
            std::fs::write(&path, &generated).with_context(|| format!("cannot write {}", path.display()))?;
        }
        if std::fs::read_to_string(&path).unwrap_or_default() != generated {
            outdated.push(name);
        }
    }
    assert!(
        outdated.is_empty(),
        "out of date in {DIRECTORY}: {}. Run `{UPDATE_COMMAND}`",
        outdated.join(", ")
    );
    Ok(())
}
