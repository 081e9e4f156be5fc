//! Finds the Terraform modules and tests them without a cloud.
//!
//! Invariant: Terraform talks only to the fake [`provider`], in an environment without credentials. So these tests cannot
//! show what a real cloud rejects, or whether its load balancer honours the annotations.

pub mod objects;
pub mod packages;
pub mod provider;
pub mod rules;
pub mod runner;
pub mod schema;
mod value;

pub use sealane_lab::repository::{terraform_modules as modules, terraform_tables as tables};

use anyhow::{Context, Result};
use std::path::Path;

/// The sorted paths of all modules and examples, relative to the modules directory.
///
/// # Errors
/// Fails if a folder cannot be read.
pub fn all() -> Result<Vec<String>> {
    let mut found = Vec::new();
    find(&modules(), Path::new(""), &mut found)?;
    found.sort();
    Ok(found)
}

/// Finds all directories with a `main.tf`.
fn find(root: &Path, below: &Path, found: &mut Vec<String>) -> Result<()> {
    let folder = root.join(below);
    if folder.join("main.tf").exists() {
        found.push(below.to_str().context("a folder's name is no text")?.to_owned());
    }
    for entry in std::fs::read_dir(&folder).with_context(|| format!("there is no {}", folder.display()))? {
        let entry = entry?;
        if entry.path().is_dir() && !entry.file_name().to_string_lossy().starts_with('.') {
            find(root, &below.join(entry.file_name()), found)?;
        }
    }
    Ok(())
}
