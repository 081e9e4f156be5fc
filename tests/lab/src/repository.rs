//! Finds and reads the files of this repository: the manual, the charts and the Terraform modules. Nothing here runs a program.

pub mod chart_readme;
pub mod console;
pub mod guides;
pub mod kind_lab;
pub mod terraform_tables;

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// The names of all Helm charts.
pub const CHARTS: [&str; 3] = ["sealane-crds", "sealane-federation", "sealane-cluster"];

/// The root directory of the repository.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// A chart's directory.
#[must_use]
pub fn chart(chart: &str) -> PathBuf {
    root().join("charts").join(chart)
}

/// The sorted names of a chart's additional values files, such as `values-ha`.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn variants(chart: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in
        std::fs::read_dir(self::chart(chart)).with_context(|| format!("there is no chart {chart}"))?
    {
        let file = PathBuf::from(entry?.file_name());
        let stem = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if stem.starts_with("values-") && file.extension().is_some_and(|e| e == "yaml") {
            names.push(stem);
        }
    }
    names.sort();
    Ok(names)
}

/// The directory of all Terraform modules.
#[must_use]
pub fn terraform_modules() -> PathBuf {
    root().join("terraform")
}

/// Lists the files below a directory that have one of these extensions, in a deterministic order. Skips hidden directories.
///
/// # Errors
/// Fails if a folder cannot be read.
pub fn files(folder: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| format!("there is no {}", folder.display()))? {
        let entry = entry?;
        let path = entry.path();
        if path.is_dir() {
            if !entry.file_name().to_string_lossy().starts_with('.') {
                found.extend(files(&path, extensions)?);
            }
        } else if path.extension().is_some_and(|own| extensions.iter().any(|wanted| own == *wanted)) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
