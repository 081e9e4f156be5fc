//! Checks a command's output file before the work begins.

use anyhow::{Context, Result, ensure};
use sealane_runtime::file::parent;
use std::path::{Path, PathBuf};

/// The file to create or replace for this path. A symbolic link is kept, and its target is replaced.
///
/// # Errors
/// Fails if the path is not a regular file, or its directory is missing.
pub(crate) fn file(path: &Path) -> Result<PathBuf> {
    ensure!(
        !path.exists() || path.is_file(),
        "{} is not a regular file, and would be replaced: give a file path, or `-` for standard output",
        path.display()
    );
    let file = if path.is_symlink() {
        let target = path.canonicalize();
        target.with_context(|| format!("cannot follow the symbolic link {}", path.display()))?
    } else {
        path.to_owned()
    };
    let folder = parent(&file);
    ensure!(folder.is_dir(), "cannot write to {}: there is no such folder", folder.display());
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_a_file_is_replaced_and_a_link_to_it_stays() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().canonicalize().unwrap();
        let (new, old, link) = (folder.join("new"), folder.join("old"), folder.join("link"));
        std::fs::write(&old, "old").unwrap();
        symlink(&old, &link).unwrap();
        assert_eq!([&new, &old, &link].map(|path| file(path).unwrap()), [new, old.clone(), old]);
        let (device, dangling) = (folder.join("device"), folder.join("dangling"));
        symlink("/dev/null", &device).unwrap();
        symlink(folder.join("nothing"), &dangling).unwrap();
        for (bad, why) in [
            (folder.clone(), "is not a regular file"),
            (PathBuf::from("/dev/null"), "is not a regular file"),
            (device, "is not a regular file"),
            (dangling, "cannot follow the symbolic link"),
            (folder.join("none/new"), "there is no such folder"),
        ] {
            let message = file(&bad).unwrap_err().to_string();
            assert!(message.contains(why), "{message}");
        }
    }
}
