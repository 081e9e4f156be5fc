//! Finds the pages of the manual whose commands run in the kind lab.

use super::{files, root};
use anyhow::Result;
use std::path::PathBuf;

/// The script that runs the commands.
pub const PAGES_SCRIPT: &str = "tests/kind/pages.sh";

/// The pages whose file name stands in a `run` or `leave` line of [`PAGES_SCRIPT`].
///
/// # Errors
///
/// Fails if the script or the folder `docs` is unreadable.
pub fn pages() -> Result<Vec<PathBuf>> {
    let script = std::fs::read_to_string(root().join(PAGES_SCRIPT))?;
    let steps = script.lines().filter_map(|line| line.strip_prefix("run ").or(line.strip_prefix("leave ")));
    let names: Vec<&str> = steps.filter_map(|step| step.split(' ').next()).collect();
    let mut pages = files(&root().join("docs"), &["md"])?;
    pages.retain(|page| names.iter().any(|name| page.ends_with(format!("{name}.md"))));
    Ok(pages)
}
