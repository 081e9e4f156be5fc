//! Writes a backup to its destination, and commits it only when it is complete.

use super::bucket::{Folder, Upload};
use super::location::Place;
use super::retention;
use crate::output_file;
use anyhow::{Context, Result, ensure};
use hyper::body::Bytes;
use sealane_federation::backup::MAGIC;
use sealane_runtime::file::parent;
use sealane_trust::clock;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// A backup that is being written.
#[derive(Debug)]
pub(super) enum Saving {
    /// To standard output. The exit code tells the reader whether it is complete.
    Standard,
    /// To a temporary file next to the final one.
    File(NamedTempFile, PathBuf),
    /// Uploads to a bucket, under this object name.
    Bucket(Folder, Box<Upload>, String),
}

/// Refuses to print a backup to a terminal.
///
/// # Errors
/// Fails if standard output is a terminal.
pub(crate) fn spare_terminal() -> Result<()> {
    ensure!(
        !io::stdout().is_terminal(),
        "a backup is binary: redirect standard output into a file, or name the file instead of `-`"
    );
    Ok(())
}

/// Refuses to replace a file that is not a backup. It may be the root key, which people keep next to their backups.
fn spare_other(path: &Path) -> Result<()> {
    let mut head = Vec::new();
    match File::open(path).and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut head)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => {
            read.with_context(|| format!("cannot check whether {} is a backup", path.display()))?;
        }
    }
    ensure!(
        MAGIC.starts_with(&head),
        "{} exists and is not a backup, so it is not overwritten: choose another file, or delete this one",
        path.display()
    );
    Ok(())
}

impl Saving {
    /// Opens the destination.
    ///
    /// # Errors
    /// Fails if the destination is not writable.
    pub(super) fn begin(place: &Place, federation: &str, by_metadata: bool) -> Result<Self> {
        match place {
            Place::Standard => {
                spare_terminal()?;
                Ok(Saving::Standard)
            }
            Place::File(path) => {
                let path = output_file::file(path)?;
                spare_other(&path)?;
                let folder = parent(&path);
                let file = NamedTempFile::new_in(folder);
                let file = file.with_context(|| format!("cannot write to {}", folder.display()))?;
                Ok(Saving::File(file, path))
            }
            Place::Bucket(bucket) => {
                let folder = Folder::of(bucket, by_metadata)?;
                let name = retention::name(federation, clock::now());
                let upload = Box::new(folder.upload(&name)?);
                Ok(Saving::Bucket(folder, upload, name))
            }
        }
    }

    /// Writes the next chunk.
    ///
    /// # Errors
    /// Fails on a write error.
    pub(super) async fn put(&mut self, piece: Bytes) -> Result<()> {
        match self {
            Saving::Standard => {
                io::stdout().lock().write_all(&piece).context("cannot write to standard output")
            }
            Saving::File(file, path) => {
                file.write_all(&piece).with_context(|| format!("cannot write {}", path.display()))
            }
            Saving::Bucket(_, upload, _) => upload.put(piece).await,
        }
    }

    /// Commits the backup. In a bucket, deletes all but the newest `keep`. Returns the backup's name and the deleted names.
    ///
    /// # Errors
    /// Fails on a write error, or if an old backup cannot be deleted.
    pub(super) async fn finish(self, federation: &str, keep: Option<usize>) -> Result<(String, Vec<String>)> {
        match self {
            Saving::Standard => {
                io::stdout().lock().flush().context("cannot write to standard output")?;
                Ok(("-".to_owned(), Vec::new()))
            }
            Saving::File(file, path) => {
                let failed = || format!("cannot write {}", path.display());
                file.as_file().sync_all().with_context(failed)?;
                file.persist(&path).with_context(failed)?;
                // Sync the directory too, so that the new name is durable.
                let folder = File::open(parent(&path)).with_context(failed)?;
                folder.sync_all().with_context(failed)?;
                Ok((path.display().to_string(), Vec::new()))
            }
            Saving::Bucket(folder, upload, name) => {
                upload.finish().await?;
                let gone = match keep {
                    Some(keep) => folder.prune(federation, keep).await?,
                    None => Vec::new(),
                };
                Ok((name, gone))
            }
        }
    }

    /// Discards what was written, except on standard output.
    pub(super) async fn abandon(self) {
        if let Saving::Bucket(_, upload, _) = self {
            upload.abandon().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_is_there_once_it_is_whole_and_nothing_else_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("federation.backup");
        let begin = |path: &Path| Saving::begin(&Place::File(path.to_owned()), "07", false);
        let files = || std::fs::read_dir(directory.path()).unwrap().count();
        let mut broken = begin(&path).unwrap();
        broken.put(Bytes::from_static(b"half")).await.unwrap();
        assert!(!path.exists());
        broken.abandon().await;
        assert_eq!(files(), 0);
        let mut whole = begin(&path).unwrap();
        whole.put(Bytes::from_static(b"whole")).await.unwrap();
        assert_eq!(whole.finish("07", None).await.unwrap(), (path.display().to_string(), Vec::new()));
        assert_eq!((std::fs::read(&path).unwrap(), files()), (b"whole".to_vec(), 1));
        assert!(begin(directory.path()).is_err());
        let refused = begin(&path).unwrap_err().to_string();
        assert!(refused.contains("exists and is not a backup"), "{refused}");
        for replaced in [&b""[..], &[&MAGIC[..], b"an older one"].concat()] {
            std::fs::write(&path, replaced).unwrap();
            assert!(begin(&path).is_ok());
        }
    }
}
