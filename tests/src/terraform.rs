//! The Terraform modules: where they are, and what judges them without a cloud.
//!
//! Law: Terraform asks no provider but [`provider`], in an environment without anybody's credentials. What is not judged so: what
//! a cloud itself refuses, and whether a cloud's load balancer does what its annotations say.

pub mod bench;
pub mod objects;
pub mod packages;
pub mod provider;
pub mod rules;
pub mod schema;
pub mod tables;
mod value;

use crate::charts::root;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// The folder of all modules.
#[must_use]
pub fn modules() -> PathBuf {
    root().join("terraform")
}

/// Every module and example, as a path below that folder, in order.
///
/// # Errors
/// When a folder can not be read.
pub fn all() -> Result<Vec<String>> {
    let mut found = Vec::new();
    find(&modules(), Path::new(""), &mut found)?;
    found.sort();
    Ok(found)
}

/// Folders with a `main.tf`.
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
