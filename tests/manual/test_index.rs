//! Checks that every test named in the manual's test index exists.

use anyhow::Result;
use sealane_lab::repository::{files, root};
use std::collections::BTreeSet;

const TEST_INDEX: &str = "docs/contributing/test-index.md";

/// The names of all functions in the Rust files of the repository.
fn function_names() -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in std::fs::read_dir(root())? {
        let folder = entry?.path();
        if !folder.is_dir() || folder.ends_with("target") || folder.ends_with(".git") {
            continue;
        }
        for file in files(&folder, &["rs"])? {
            let text = std::fs::read_to_string(file)?;
            let declared = text.split("fn ").skip(1).filter_map(|rest| rest.split(['(', '<']).next());
            names.extend(declared.map(str::to_owned));
        }
    }
    Ok(names)
}

/// Whether a code span of the index is the name of a test: three or more words in snake case.
fn is_test_name(code: &str) -> bool {
    code.matches('_').count() >= 2 && code.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
}

#[test]
fn every_test_in_the_index_exists() -> Result<()> {
    let (index, functions) = (std::fs::read_to_string(root().join(TEST_INDEX))?, function_names()?);
    let named: Vec<&str> = index.split('`').filter(|code| is_test_name(code)).collect();
    assert!(!named.is_empty(), "{TEST_INDEX} names no test");
    let missing: Vec<&str> = named.into_iter().filter(|name| !functions.contains(*name)).collect();
    assert!(missing.is_empty(), "{TEST_INDEX} names tests that do not exist: {missing:?}");
    Ok(())
}
