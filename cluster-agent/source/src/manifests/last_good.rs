//! Backups of each manifest's effective content, in the agent's state directory. An agent that starts while a file is
//! invalid continues from its backup. Private keys are left out.

use super::MAX_MANIFEST_BYTES;
use super::documents::without_keys;
use super::scan::list;
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::{disk, file};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

/// The backups to write: a file's effective content, or `None` if it was deleted.
pub(super) type PendingBackups = BTreeMap<String, Option<String>>;

/// The maximum size of a backup, which holds a file plus the previous versions of its invalid documents.
const MAX_BACKUP_BYTES: u64 = 2 * MAX_MANIFEST_BYTES;

/// The backup directory. Backups have the names of their files.
#[derive(Debug, Clone)]
pub(super) struct ManifestBackups(PathBuf);

impl ManifestBackups {
    /// Creates the directory if needed, and returns the names of the existing backups.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or listed.
    pub(super) fn open(directory: PathBuf) -> io::Result<(Self, BTreeSet<String>)> {
        match DirBuilder::new().recursive(true).mode(0o700).create(&directory) {
            // The first backup that fits on the disk creates the directory.
            Err(error) if disk::is_full(&error) => return Ok((ManifestBackups(directory), BTreeSet::new())),
            created => created?,
        }
        // List the backups without the `MAX_FOLDERS` limit: both old and new folders have backups, so there may be more.
        let names = list(&directory, Some(usize::MAX))?.names;
        Ok((ManifestBackups(directory), names))
    }

    /// The backed-up content of a file.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        String::from_utf8(file::read(&self.0.join(name), MAX_BACKUP_BYTES).ok()?).ok()
    }

    /// Writes and deletes the pending backups.
    pub(super) fn write(&self, pending: &PendingBackups) {
        for (name, text) in pending {
            let written = match text.as_deref().map(without_keys).as_deref() {
                Some(text) if self.text(name).as_deref() == Some(text) => Ok(()),
                Some(text) => self.put(name, text),
                None => self.forget(name),
            };
            if let Err(error) = written {
                tracing::warn!(
                    file = name,
                    error = describe_io_error(&error),
                    "cannot back up a manifest: a restarted agent needs the backup if the manifest becomes invalid"
                );
                // Delete the stale backup, because it would revive deleted objects.
                let _ = self.forget(name);
            }
        }
    }

    /// Writes atomically, but without fsync, which would load the disk on every change. A backup corrupted by a power
    /// failure counts as missing.
    fn put(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.0.join(name);
        if let Some(folder) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        // Use a hidden temporary file, so that it is never taken for a backup.
        let mut hidden = OsString::from(".");
        hidden.push(path.file_name().unwrap_or_default());
        let temporary = path.with_file_name(hidden);
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        std::fs::rename(&temporary, path)
    }

    fn forget(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Remove backup folders that are now empty: one could block a later backup file of the same name.
        let folders = path.ancestors().skip(1).take_while(|folder| *folder != self.0);
        folders.take_while(|folder| std::fs::remove_dir(folder).is_ok()).for_each(drop);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::MAX_FOLDERS;
    use super::*;

    #[test]
    fn backups_are_found_in_any_number_of_folders() {
        let directory = tempfile::tempdir().unwrap();
        for number in 0..=MAX_FOLDERS {
            let folder = directory.path().join(number.to_string());
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("a.yaml"), "").unwrap();
        }
        let (_, names) = ManifestBackups::open(directory.path().to_owned()).unwrap();
        assert_eq!(names.len(), MAX_FOLDERS + 1);
    }
}
