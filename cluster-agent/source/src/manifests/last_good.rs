//! What is in force of each file, kept in the agent's own directory: an agent that starts while a file is broken goes on from
//! what its former process had of it.

use super::MAX_FILE;
use super::scan::list;
use sealane_runtime::error_text::system;
use sealane_runtime::file;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

/// What is to be written: what is in force of a file, or none where the file is gone.
pub(super) type Due = BTreeMap<String, Option<String>>;

/// The largest copy: of a file, and of what its bad documents said before.
const MAX_COPY: u64 = 2 * MAX_FILE;

/// The copies, under the names of their files.
#[derive(Debug, Clone)]
pub(super) struct Kept(PathBuf);

impl Kept {
    /// Makes the directory where it is missing, and says of which files it has copies.
    ///
    /// # Errors
    /// When it can not be made or listed.
    pub(super) fn open(directory: PathBuf) -> io::Result<(Self, BTreeSet<String>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        // All of them: while there are too many folders, those that were read before and those that came have copies.
        let names = list(&directory, Some(usize::MAX))?.names;
        Ok((Kept(directory), names))
    }

    /// What was in force of a file.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        String::from_utf8(file::read(&self.0.join(name), MAX_COPY).ok()?).ok()
    }

    /// Brings the copies up to date.
    pub(super) fn write(&self, due: &Due) {
        for (name, text) in due {
            let written = match text {
                Some(text) if self.text(name).as_ref() == Some(text) => Ok(()),
                Some(text) => self.put(name, text),
                None => self.forget(name),
            };
            if let Err(error) = written {
                tracing::warn!(
                    file = name,
                    error = system(&error),
                    "cannot save a copy of a manifest, which a restarted agent needs if the manifest gets a mistake"
                );
                // None is better than an old one, which would bring back what is gone.
                let _ = self.forget(name);
            }
        }
    }

    /// Written whole or not at all as long as the machine runs. It is not synced, for that would hold up the disk with every
    /// change: a copy that a power failure spoils is as good as none.
    fn put(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.0.join(name);
        if let Some(folder) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        // Hidden, so that it is never taken for a copy.
        let mut hidden = OsString::from(".");
        hidden.push(path.file_name().unwrap_or_default());
        let draft = path.with_file_name(hidden);
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(text.as_bytes())?;
        std::fs::rename(&draft, path)
    }

    fn forget(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Folders that are left empty could be in the way of a file of that name.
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
    fn copies_are_known_in_however_many_folders_they_are() {
        let directory = tempfile::tempdir().unwrap();
        for number in 0..=MAX_FOLDERS {
            let folder = directory.path().join(number.to_string());
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("a.yaml"), "").unwrap();
        }
        let (_, names) = Kept::open(directory.path().to_owned()).unwrap();
        assert_eq!(names.len(), MAX_FOLDERS + 1);
    }
}
