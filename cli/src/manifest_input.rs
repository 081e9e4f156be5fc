//! Reads the files, folders and standard input that `-f` names.

use anyhow::{Result, anyhow};
use sealane_agent::validate::{MAX_MANIFEST_BYTES, manifest_files};
use sealane_runtime::error_text::describe_io_error;
use std::io::Read;
use std::path::{Path, PathBuf};

const STANDARD_INPUT: &str = "-";

/// The paths, with each folder replaced by its YAML and JSON files.
pub(crate) fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        let is_folder = path != Path::new(STANDARD_INPUT) && path.is_dir();
        let found = if is_folder { manifest_files(path) } else { Ok(vec![path.clone()]) };
        files.extend(found.map_err(|reason| anyhow!("{}: {reason}", path.display()))?);
    }
    Ok(files)
}

/// A file's name in messages.
pub(crate) fn display_name(path: &Path) -> String {
    if path == Path::new(STANDARD_INPUT) { "<stdin>".to_owned() } else { path.display().to_string() }
}

/// Reads a file, a pipe or standard input.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot be read: {}", describe_io_error(&error));
    let input: Box<dyn Read> = match path == Path::new(STANDARD_INPUT) {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(unreadable)?),
    };
    let mut bytes = Vec::new();
    match input.take(MAX_MANIFEST_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)? as u64 {
        size if size > MAX_MANIFEST_BYTES => Err(format!("is larger than {} MiB", MAX_MANIFEST_BYTES >> 20)),
        _ => Ok(bytes),
    }
}
