//! The public interfaces of a version, as a list with one entry on each line.
//!
//! `tests/released/COMMIT/interfaces.txt` is the list of a released version. The same code collects the list from that
//! version and from the current one, so an entry missing from the current list is a breaking change. Entries name only what
//! users see: no Rust type or module.

mod command_line;
mod keys;
mod running;
pub mod sources;

use anyhow::{Context, Result};
use sealane_demo::harness::{LocalLab, wait};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The file name of the interface list in a released version's directory.
const INTERFACES_FILE: &str = "interfaces.txt";

/// A set of public interface entries such as `flag sealane status --watch`. The first word is the kind of interface.
pub type Interfaces = BTreeSet<String>;

/// Reads the interface list from a released version's directory.
///
/// # Errors
/// Fails if the file is missing.
pub fn read(folder: &Path) -> Result<Interfaces> {
    let path = folder.join(INTERFACES_FILE);
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Collects a version's interface list from its binary and source tree, and writes it into `folder`.
///
/// # Errors
/// Fails if the program does not run, or a source file cannot be read.
pub async fn write(program: PathBuf, source: &Path, folder: &Path) -> Result<()> {
    let mut samples = Vec::new();
    for _ in 0..2 {
        let lab = LocalLab::new(program.clone(), &std::env::temp_dir(), "info")?;
        samples.push(running::InterfaceScenario::start(&lab).await?.settled().await?);
    }
    // Keep only the interface entries that both sampling runs found. Others depend on timing or are generated names.
    let mut all = &samples[0] & &samples[1];
    all.extend(command_line::collect(&program, &Interfaces::new())?);
    all.extend(sources::collect(source)?);
    let lines: Vec<String> = all.into_iter().collect();
    Ok(std::fs::write(folder.join(INTERFACES_FILE), lines.join("\n") + "\n")?)
}

/// The public interfaces of a released version (`released`) that the binary under test and the source tree no longer have.
///
/// # Errors
/// Fails in the same cases as [`write`].
pub async fn missing(released: &Interfaces, lab: &LocalLab, source: &Path) -> Result<Interfaces> {
    let mut missing = released - &sources::collect(source)?;
    missing = &missing - &command_line::collect(lab.launcher().binary(), released)?;
    let scenario = running::InterfaceScenario::start(lab).await?;
    // Some JSON keys and metrics appear only after a report or a probe, so keep sampling. Entries still missing at the
    // timeout are returned.
    let _timed_out = wait::until_true("every entry is seen", crate::WAIT_TIMEOUT, async || {
        missing = &missing - &scenario.sample().await?;
        Ok(missing.is_empty())
    })
    .await;
    Ok(missing)
}
