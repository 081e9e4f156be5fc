//! Writes a backup to its destination, and commits it only when it is complete.

use super::bucket::{BucketFolder, BucketUpload};
use super::location::BackupLocation;
use super::retention;
use crate::output_file;
use anyhow::{Context, Result, ensure};
use hyper::body::Bytes;
use sealane_federation::backup::BACKUP_MAGIC;
use sealane_runtime::file::parent;
use sealane_runtime::incremental_sync::IncrementalSync;
use sealane_trust::clock;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// A backup that is being written.
#[derive(Debug)]
pub(super) enum BackupWriter {
    /// Writes to standard output. The exit code tells the reader whether the backup is complete.
    Stdout,
    /// Writes to a temporary file next to the destination file, and renames it when the backup is complete.
    File(IncrementalSync<NamedTempFile>, PathBuf),
    /// Uploads to a bucket, under this object name.
    Bucket(BucketFolder, Box<BucketUpload>, String),
}

/// Refuses to print a backup to a terminal.
///
/// # Errors
/// Fails if standard output is a terminal.
pub(crate) fn refuse_terminal() -> Result<()> {
    ensure!(
        !io::stdout().is_terminal(),
        "a backup is binary: redirect standard output into a file, or name the file instead of `-`"
    );
    Ok(())
}

/// Refuses to replace a file that is not a backup. It may be the root key, which people keep next to their backups.
fn refuse_overwriting_non_backup(path: &Path) -> Result<()> {
    let mut head = Vec::new();
    match File::open(path).and_then(|file| file.take(BACKUP_MAGIC.len() as u64).read_to_end(&mut head)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => {
            read.with_context(|| format!("cannot check whether {} is a backup", path.display()))?;
        }
    }
    ensure!(
        BACKUP_MAGIC.starts_with(&head),
        "{} exists and is not a backup, so it is not overwritten: choose another file, or delete this one",
        path.display()
    );
    Ok(())
}

impl BackupWriter {
    /// Opens the destination.
    ///
    /// # Errors
    /// Fails if the destination is not writable.
    pub(super) fn begin(location: &BackupLocation, federation: &str, by_metadata: bool) -> Result<Self> {
        match location {
            BackupLocation::Stdio => {
                refuse_terminal()?;
                Ok(BackupWriter::Stdout)
            }
            BackupLocation::File(path) => {
                let path = output_file::file(path)?;
                refuse_overwriting_non_backup(&path)?;
                let folder = parent(&path);
                let file = NamedTempFile::new_in(folder);
                let file = file.with_context(|| format!("cannot write to {}", folder.display()))?;
                Ok(BackupWriter::File(IncrementalSync::new(file), path))
            }
            BackupLocation::Bucket(bucket) => {
                let folder = BucketFolder::of(bucket, by_metadata)?;
                let name = retention::name(federation, clock::now());
                let upload = Box::new(folder.upload(&name)?);
                Ok(BackupWriter::Bucket(folder, upload, name))
            }
        }
    }

    /// Writes the next chunk.
    ///
    /// # Errors
    /// Fails on a write error.
    pub(super) async fn put(&mut self, chunk: Bytes) -> Result<()> {
        match self {
            BackupWriter::Stdout => {
                io::stdout().lock().write_all(&chunk).context("cannot write to standard output")
            }
            BackupWriter::File(file, path) => {
                file.write_all(&chunk).with_context(|| format!("cannot write {}", path.display()))
            }
            BackupWriter::Bucket(_, upload, _) => upload.put(chunk).await,
        }
    }

    /// Commits the backup. In a bucket, deletes all but the newest `keep`. Returns the backup's name and the deleted names.
    ///
    /// # Errors
    /// Fails on a write error, or if an old backup cannot be deleted.
    pub(super) async fn finish(self, federation: &str, keep: Option<usize>) -> Result<(String, Vec<String>)> {
        match self {
            BackupWriter::Stdout => {
                io::stdout().lock().flush().context("cannot write to standard output")?;
                Ok(("-".to_owned(), Vec::new()))
            }
            BackupWriter::File(IncrementalSync { file, .. }, path) => {
                let failed = || format!("cannot write {}", path.display());
                file.as_file().sync_all().with_context(failed)?;
                file.persist(&path).with_context(failed)?;
                // Sync the directory too, so that the new name is durable.
                let folder = File::open(parent(&path)).with_context(failed)?;
                folder.sync_all().with_context(failed)?;
                Ok((path.display().to_string(), Vec::new()))
            }
            BackupWriter::Bucket(folder, upload, name) => {
                upload.finish().await?;
                let deleted = match keep {
                    Some(keep) => folder.prune(federation, keep).await?,
                    None => Vec::new(),
                };
                Ok((name, deleted))
            }
        }
    }

    /// Aborts the backup, and discards the partial file or upload. Data already written to standard output cannot be
    /// discarded.
    pub(super) async fn abort(self) {
        if let BackupWriter::Bucket(_, upload, _) = self {
            upload.abort().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_appears_only_when_complete_and_other_files_are_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("federation.backup");
        let begin = |path: &Path| BackupWriter::begin(&BackupLocation::File(path.to_owned()), "07", false);
        let files = || std::fs::read_dir(directory.path()).unwrap().count();
        let mut broken = begin(&path).unwrap();
        broken.put(Bytes::from_static(b"half")).await.unwrap();
        assert!(!path.exists());
        broken.abort().await;
        assert_eq!(files(), 0);
        let mut whole = begin(&path).unwrap();
        whole.put(Bytes::from_static(b"whole")).await.unwrap();
        assert_eq!(whole.finish("07", None).await.unwrap(), (path.display().to_string(), Vec::new()));
        assert_eq!((std::fs::read(&path).unwrap(), files()), (b"whole".to_vec(), 1));
        assert!(begin(directory.path()).is_err());
        let refused = begin(&path).unwrap_err().to_string();
        assert!(refused.contains("exists and is not a backup"), "{refused}");
        for replaced in [&b""[..], &[&BACKUP_MAGIC[..], b"an older one"].concat()] {
            std::fs::write(&path, replaced).unwrap();
            assert!(begin(&path).is_ok());
        }
    }
}
