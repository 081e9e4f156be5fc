//! Writes the output directory. Only files that begin with [`MANAGED_FILE_HEADER`] are managed; others are not touched.
//!
//! All content can be regenerated, so nothing is fsynced. Files are replaced atomically.

use super::diff::{FileAction, diff};
use super::transitions::ConditionHistory;
use super::{MANAGED_FILE_HEADER, OUTPUT_FOLDERS, OutputFiles};
use sealane_runtime::disk;
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file::FileLock;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// The prefix of temporary files, which a crash may leave behind.
const TEMP_FILE_PREFIX: &str = ".sealane-";

/// A file operation failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {path}: {}", describe_io_error(.reason), path = .path.display())]
pub struct OutputWriteError {
    what: &'static str,
    path: PathBuf,
    /// The I/O error. It is not exposed as the error's `source`, because the message already includes it.
    reason: io::Error,
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OutputWriteError {
    let path = path.to_owned();
    move |reason| OutputWriteError { what, path, reason }
}

/// Writes the output directory and tracks its content.
#[derive(Debug)]
pub struct OutputWriter {
    out: PathBuf,
    _lock: FileLock,
    written: BTreeMap<String, String>,
    foreign: BTreeSet<String>,
    /// The output file paths that still need reconciling: at first all managed files found, later those whose write failed
    /// or where an unmanaged file exists.
    pending: BTreeSet<String>,
    transitions: ConditionHistory,
}

impl OutputWriter {
    /// Creates the directory if needed, locks it and scans its files.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read, or another agent has locked it.
    pub fn open(out: &Path) -> Result<Self, OutputWriteError> {
        fs::create_dir_all(out).map_err(failed("make", out))?;
        let mut writer = OutputWriter {
            out: out.to_owned(),
            _lock: lock(out)?,
            written: BTreeMap::new(),
            foreign: BTreeSet::new(),
            pending: BTreeSet::new(),
            transitions: ConditionHistory::default(),
        };
        for folder in OUTPUT_FOLDERS {
            let folder_path = out.join(folder);
            match fs::create_dir_all(&folder_path) {
                // The first file that fits on the disk creates its folder.
                Err(error) if disk::is_full(&error) => continue,
                created => created.map_err(failed("make", &folder_path))?,
            }
            for entry in fs::read_dir(&folder_path).map_err(failed("list", &folder_path))? {
                let entry = entry.map_err(failed("list", &folder_path))?;
                writer.scan_file(folder, &entry.path())?;
            }
        }
        Ok(writer)
    }

    fn scan_file(&mut self, folder: &str, path: &Path) -> Result<(), OutputWriteError> {
        let Some(name) = path.file_name().and_then(|n| n.to_str()) else { return Ok(()) };
        if name.starts_with(TEMP_FILE_PREFIX) {
            return fs::remove_file(path).map_err(failed("remove", path));
        }
        let relative = format!("{folder}/{name}");
        // A file that is unreadable or lacks the header is unmanaged. Read only regular files: opening a pipe could block
        // forever.
        match path.is_file().then(|| fs::read_to_string(path)) {
            Some(Ok(text)) if text.starts_with(MANAGED_FILE_HEADER) => {
                self.transitions.record(&relative, &text);
                self.pending.insert(relative.clone());
                self.written.insert(relative, text);
            }
            _ => {
                self.foreign.insert(relative);
            }
        }
        Ok(())
    }

    /// The written conditions, with their transition times.
    #[must_use]
    pub fn transitions(&self) -> &ConditionHistory {
        &self.transitions
    }

    /// The number of managed files.
    #[must_use]
    pub fn files(&self) -> usize {
        self.written.len()
    }

    /// Brings the output files at the `touched` paths and all pending paths up to date. Returns the paths that were skipped
    /// because an unmanaged file exists there.
    ///
    /// # Errors
    /// Returns the first failure. The other operations still run, and the next call retries the failed ones.
    pub fn apply(
        &mut self,
        desired: &OutputFiles,
        mut touched: BTreeSet<String>,
    ) -> Result<Vec<String>, OutputWriteError> {
        touched.append(&mut self.pending);
        let mut conflicts = Vec::new();
        let mut first_error = None;
        for action in diff(&touched, &self.written, desired) {
            let (path, done) = match action {
                FileAction::Write(path, _) if self.is_foreign(path) => {
                    conflicts.push(path.to_owned());
                    self.pending.insert(path.to_owned());
                    continue;
                }
                FileAction::Write(path, text) => (path, self.write(path, text)),
                FileAction::Remove(path) => (path, self.remove(path)),
            };
            if let Err(error) = done {
                self.pending.insert(path.to_owned());
                first_error.get_or_insert(error);
            }
        }
        first_error.map_or(Ok(conflicts), Err)
    }

    /// Detects deleted files, so that the next [`OutputWriter::apply`] recreates them.
    pub fn detect_deleted(&mut self) {
        let gone = self.written.extract_if(.., |path, _| !self.out.join(path).exists());
        self.pending.extend(gone.map(|(path, _)| path));
    }

    /// Whether an unmanaged file occupies `path`. Checks the disk again, since such a file may have appeared after the
    /// initial scan.
    fn is_foreign(&mut self, path: &str) -> bool {
        if self.written.contains_key(path) {
            return false;
        }
        let exists = self.out.join(path).symlink_metadata().is_ok();
        if exists {
            self.foreign.insert(path.to_owned())
        } else {
            self.foreign.remove(path)
        };
        exists
    }

    fn write(&mut self, path: &str, text: &str) -> Result<(), OutputWriteError> {
        let full = self.out.join(path);
        // Recreate the output file's folder if it was deleted.
        if let Some(folder) = full.parent().filter(|folder| !folder.exists()) {
            fs::create_dir_all(folder).map_err(failed("make", folder))?;
        }
        replace(&full, text)?;
        self.transitions.record(path, text);
        self.written.insert(path.to_owned(), text.to_owned());
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), OutputWriteError> {
        let full = self.out.join(path);
        match fs::remove_file(&full) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(failed("remove", &full)(e)),
        }
        self.transitions.forget(path);
        self.written.remove(path);
        Ok(())
    }
}

/// Locks the directory, because two agents would remove each other's files.
fn lock(out: &Path) -> Result<FileLock, OutputWriteError> {
    let directory = File::open(out).map_err(failed("open", out))?;
    FileLock::try_acquire(directory).map_err(|error| {
        let source = match error {
            TryLockError::WouldBlock => {
                io::Error::other("another agent writes there; give each agent an --out of its own")
            }
            TryLockError::Error(source) => source,
        };
        failed("lock", out)(source)
    })
}

/// Replaces a file atomically, through a temporary file and a rename.
///
/// # Errors
/// Fails if writing or renaming fails. The previous file then stays.
pub fn replace(path: &Path, text: &str) -> Result<(), OutputWriteError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!("{TEMP_FILE_PREFIX}{name}"));
    let done = fs::write(&temporary, text).and_then(|()| fs::rename(&temporary, path));
    done.map_err(failed("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(files: &[(&str, &str)]) -> OutputFiles {
        files.iter().map(|(k, v)| ((*k).to_owned(), format!("{MANAGED_FILE_HEADER}{v}"))).collect()
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(directory.join("serviceimports"))
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn deleted_files_are_recreated() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = OutputWriter::open(directory.path()).unwrap();
        let desired = output(&[("serviceimports/n.a.yaml", "a: 1\n"), ("serviceimports/n.b.yaml", "b: 1\n")]);
        writer.apply(&desired, desired.keys().cloned().collect()).unwrap();
        let mut again = || {
            writer.detect_deleted();
            writer.apply(&desired, BTreeSet::new()).unwrap();
            names(directory.path())
        };
        fs::remove_file(directory.path().join("serviceimports/n.a.yaml")).unwrap();
        assert_eq!(again(), ["n.a.yaml", "n.b.yaml"]);
        fs::remove_dir_all(directory.path().join("serviceimports")).unwrap();
        assert_eq!(again(), ["n.a.yaml", "n.b.yaml"]);
    }

    #[test]
    fn pipe_in_output_directory_does_not_block() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().join("serviceimports");
        fs::create_dir(&folder).unwrap();
        let made = std::process::Command::new("mkfifo").arg(folder.join("n.a.yaml")).status().unwrap();
        assert!(made.success());
        let mut writer = OutputWriter::open(directory.path()).unwrap();
        let desired = output(&[("serviceimports/n.a.yaml", "a: 1\n")]);
        let conflicts = writer.apply(&desired, desired.keys().cloned().collect()).unwrap();
        assert_eq!(conflicts, ["serviceimports/n.a.yaml"]);
    }

    #[test]
    fn stale_files_are_removed_and_unmanaged_ones_stay() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = OutputWriter::open(directory.path()).unwrap();
        let folder = directory.path().join("serviceimports");
        fs::write(folder.join("foreign.yaml"), "mine").unwrap();
        fs::write(folder.join("n.b.yaml"), "mine").unwrap();
        fs::write(folder.join(".sealane-n.a.yaml"), "half").unwrap();
        let desired = output(&[("serviceimports/n.a.yaml", "a: 1\n"), ("serviceimports/n.b.yaml", "b: 1\n")]);
        assert_eq!(
            writer.apply(&desired, desired.keys().cloned().collect()).unwrap(),
            ["serviceimports/n.b.yaml"]
        );
        assert_eq!(names(directory.path()), ["foreign.yaml", "n.a.yaml", "n.b.yaml"]);
        assert_eq!(fs::read_to_string(folder.join("n.b.yaml")).unwrap(), "mine");

        let refused = OutputWriter::open(directory.path()).unwrap_err().to_string();
        assert!(refused.contains("another agent writes there"), "{refused}");
        drop(writer);
        let mut again = OutputWriter::open(directory.path()).unwrap();
        assert_eq!(again.files(), 1, "what a former run wrote is known");
        again.apply(&OutputFiles::new(), BTreeSet::new()).unwrap();
        assert_eq!(names(directory.path()), ["foreign.yaml", "n.b.yaml"]);
        fs::remove_file(folder.join("n.b.yaml")).unwrap();
        let all = || desired.keys().cloned().collect();
        assert_eq!(again.apply(&desired, all()).unwrap(), Vec::<String>::new(), "the way is free");
        assert_eq!(names(directory.path()), ["foreign.yaml", "n.a.yaml", "n.b.yaml"]);
    }
}
