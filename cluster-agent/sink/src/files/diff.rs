//! Diffs the written files against the desired ones. Pure.

use super::OutputFiles;
use std::collections::{BTreeMap, BTreeSet};

/// One file operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileAction<'a> {
    /// Write the text to the file at this path.
    Write(&'a str, &'a str),
    /// Remove the file at this path.
    Remove(&'a str),
}

/// The operations that bring `paths` up to date. Removals come last, so that moved content is never missing.
#[must_use]
pub fn diff<'a>(
    paths: &'a BTreeSet<String>,
    written: &BTreeMap<String, String>,
    desired: &'a OutputFiles,
) -> Vec<FileAction<'a>> {
    let writes = paths.iter().filter_map(|path| {
        let text = desired.get(path).filter(|text| written.get(path) != Some(*text))?;
        Some(FileAction::Write(path, text))
    });
    let stale = |path: &&String| written.contains_key(*path) && !desired.contains_key(*path);
    let removals = paths.iter().filter(stale).map(|path| FileAction::Remove(path));
    writes.chain(removals).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_become_actions() {
        let map = |files: &[(&str, &str)]| -> BTreeMap<String, String> {
            files.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
        };
        let written = map(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let desired = map(&[("a", "1"), ("b", "2"), ("d", "1")]);
        let paths = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<BTreeSet<_>>();
        let all = paths(&["a", "b", "c", "d", "e"]);
        let steps = diff(&all, &written, &desired);
        assert_eq!(
            steps,
            [FileAction::Write("b", "2"), FileAction::Write("d", "1"), FileAction::Remove("c")]
        );
        assert_eq!(diff(&paths(&["d"]), &written, &desired), [FileAction::Write("d", "1")]);
        assert_eq!(diff(&all, &desired, &desired), []);
    }
}
