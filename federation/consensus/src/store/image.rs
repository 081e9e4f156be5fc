//! The restart image: the applied state in sled, so that a restart need not read a snapshot and replay.
//!
//! Invariant: an image is used only if complete. Its applied index is written in the same batch as its records. Durability
//! does not depend on syncing it: after a power cut it may be behind the log's end, and raft replays the rest. If it is
//! older than the log's start or unreadable, it is moved aside and rebuilt. If it is ahead of the log's end, the log lost
//! acknowledged entries and the server does not start. At runtime a background thread writes the image asynchronously. A
//! server continues without an image that it cannot write, and discards the image first when the disk is full.
//! A state of more than [`MAX_IMAGE_RECORDS`] has no image.

use crate::state_machine::{DirtyRecords, KeyValueRecord};
use crate::store::durable;
use crate::wire::{self, RaftWireError};
use prost::Message as _;
use raft::eraftpb::SnapshotMetadata;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use sealane_proto::peer::v1 as pb;
use sealane_runtime::error_text::describe_io_error;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) mod write_behind;

/// The largest state that has a restart image. A larger one starts from a snapshot: keeping its image would cost more memory and
/// CPU time than it saves.
pub(crate) const MAX_IMAGE_RECORDS: u64 = 20_000;

const HEADER_KEY: &[u8] = b"a";
const RECORD_KEY_PREFIX: &[u8] = b"r";
/// The restart image format that every build reads.
const BASE_FORMAT: u32 = 1;
/// The restart image format that records its required command version. Builds that support only command version 1 cannot
/// read it.
const VERSIONED_FORMAT: u32 = 2;
/// Records per batch while an image is rebuilt.
const REBUILD_BATCH_RECORDS: usize = 1024;

/// How often and at what interval to poll for the release of sled's file lock: five seconds in total.
const MAX_UNLOCK_ATTEMPTS: u32 = 500;
const UNLOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often sled's file is compacted and synced, which delays the log's syncs. Nothing relies on a synced image, but the
/// file grows in between.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// The extension that a discarded restart image is renamed to before it is deleted.
const DISCARDED_EXTENSION: &str = "given-up";

/// Why a running server abandons its restart image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AbandonReason {
    /// The log needs the disk space.
    DiskFull,
    /// The state has outgrown the image.
    LargeState,
}

/// An error of the restart image.
#[derive(Debug, thiserror::Error)]
pub enum RestartImageError {
    /// sled returned an error.
    #[error("cannot use the restart image (the folder `state` of the server's storage): {}", sled_error_text(.0))]
    Sled(#[from] sled::Error),
    /// sled panicked.
    #[error("the restart image is damaged: {0}")]
    Panicked(String),
    /// The restart image has records but no header with the applied log index.
    #[error("the restart image has records, but no applied log index")]
    MissingHeader,
    /// A newer version of Sealane wrote the restart image.
    #[error("the restart image has the format {0}, which this version does not know: start a newer version")]
    Format(u32),
    /// A newer version of Sealane wrote the restart image after the federation's command version was raised.
    #[error(
        "the restart image needs version {needs} of the command set, and this build has {version}: start a newer build"
    )]
    TooNew {
        /// The version of the command set that is needed to read the restart image.
        needs: u32,
        /// The highest version of the command set that this build supports.
        version: u32,
    },
    /// The image's header cannot be decoded.
    #[error("the header of the restart image cannot be read")]
    BadHeader(#[from] RaftWireError),
}

impl RestartImageError {
    /// Whether the disk was full.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, RestartImageError::Sled(sled::Error::Io(error)) if durable::is_full(error))
    }
}

fn sled_error_text(error: &sled::Error) -> String {
    match error {
        sled::Error::Io(error) => describe_io_error(error),
        other => other.to_string(),
    }
}

/// The interface between consensus and the restart image.
pub trait RestartImageStore: Send + 'static {
    /// Atomically writes the records changed by newly applied log entries, the applied log position, and the required
    /// command version.
    fn apply(
        &mut self,
        dirty: DirtyRecords,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError>;
    /// Loads the applied position and the records for a build of command version `version`. `None` if the image is empty.
    fn load(
        &self,
        version: u32,
    ) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError>;
    /// Replaces all records of the restart image.
    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError>;
    /// Abandons the restart image. The server continues without it.
    fn abandon(&mut self, _reason: AbandonReason) {}
    /// Deletes the restart image. It is rebuilt at the next start.
    fn discard(self)
    where
        Self: Sized,
    {
    }
}

/// The restart image, stored in sled.
#[derive(Debug)]
pub struct SledRestartImage {
    db: sled::Db,
    path: PathBuf,
    /// The time of the last sync to disk.
    synced: Instant,
}

/// Turns a panic into an error, because sled 0.34 panics on some kinds of corruption.
fn catch_sled_panic<T>(act: impl FnOnce() -> Result<T, RestartImageError>) -> Result<T, RestartImageError> {
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        Err(RestartImageError::Panicked(text.unwrap_or_else(|| "sled panicked".to_owned())))
    })
}

/// Waits until sled's file is unlocked. The directory lock keeps other processes away, but sled's own threads, or a child
/// between fork and exec, hold the file briefly after it is closed. sled would fail at once, and the image would be rebuilt
/// needlessly.
fn wait_for_unlock(db: &Path) -> Result<(), RestartImageError> {
    let file = match File::open(db) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(sled::Error::Io(e).into()),
    };
    for _ in 0..MAX_UNLOCK_ATTEMPTS {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(UNLOCK_POLL_INTERVAL),
            Err(e) => return Err(sled::Error::Io(e.into()).into()),
            // Unlock explicitly, because a child process forked right now would keep the lock after the file is closed.
            Ok(()) => {
                return flock(&file, FlockOperation::Unlock).map_err(|e| sled::Error::Io(e.into()).into());
            }
        }
    }
    Ok(())
}

impl SledRestartImage {
    /// Opens or creates the restart image in a directory.
    pub fn open(path: &Path) -> Result<Self, RestartImageError> {
        wait_for_unlock(&path.join("db"))?;
        catch_sled_panic(|| {
            let config = sled::Config::new().path(path).cache_capacity(16 << 20);
            // Disable sled's background flush thread, which must not touch a discarded restart image. The image writer
            // flushes instead.
            let config = config.flush_every_ms(None);
            Ok(SledRestartImage { db: config.open()?, path: path.to_owned(), synced: Instant::now() })
        })
    }

    fn read(
        &self,
        version: u32,
    ) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError> {
        let head = self.db.get(HEADER_KEY)?;
        let records = self.db.scan_prefix(RECORD_KEY_PREFIX).map(|found| {
            let (key, value) = found?;
            Ok((key[RECORD_KEY_PREFIX.len()..].to_vec(), value.to_vec()))
        });
        let records: Vec<KeyValueRecord> = records.collect::<Result<_, sled::Error>>()?;
        let Some(head) = head else {
            return if records.is_empty() { Ok(None) } else { Err(RestartImageError::MissingHeader) };
        };
        let head: pb::Applied = wire::decode("image head", &head)?;
        match head.format {
            BASE_FORMAT => {}
            VERSIONED_FORMAT if head.min_version <= version => {}
            VERSIONED_FORMAT => return Err(RestartImageError::TooNew { needs: head.min_version, version }),
            unknown => return Err(RestartImageError::Format(unknown)),
        }
        let metadata = wire::metadata_from_wire(head.metadata.ok_or(RaftWireError::Unknown("metadata"))?)?;
        Ok(Some((metadata, records)))
    }
}

fn record_key(key: &[u8]) -> Vec<u8> {
    [RECORD_KEY_PREFIX, key].concat()
}

fn encode_header(applied: &SnapshotMetadata, min_version: u32) -> Vec<u8> {
    let format = if min_version > 1 { VERSIONED_FORMAT } else { BASE_FORMAT };
    pb::Applied { format, metadata: Some(wire::metadata_to_wire(applied)), min_version }.encode_to_vec()
}

impl RestartImageStore for SledRestartImage {
    fn apply(
        &mut self,
        dirty: DirtyRecords,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError> {
        catch_sled_panic(|| {
            let mut batch = sled::Batch::default();
            for (key, value) in dirty {
                match value {
                    Some(value) => batch.insert(record_key(&key), value.encode()),
                    None => batch.remove(record_key(&key)),
                }
            }
            batch.insert(HEADER_KEY, encode_header(applied, min_version));
            self.db.apply_batch(batch)?;
            if self.synced.elapsed() >= FLUSH_INTERVAL {
                self.db.flush()?;
                self.synced = Instant::now();
            }
            Ok(())
        })
    }

    fn load(
        &self,
        version: u32,
    ) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError> {
        catch_sled_panic(|| self.read(version))
    }

    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError> {
        catch_sled_panic(|| {
            // Remove the header first, so that a crash midway leaves a restart image that counts as unfinished.
            self.db.remove(HEADER_KEY)?;
            self.db.clear()?;
            let mut records = records.peekable();
            while records.peek().is_some() {
                let mut batch = sled::Batch::default();
                for (key, value) in records.by_ref().take(REBUILD_BATCH_RECORDS) {
                    batch.insert(record_key(&key), value);
                }
                self.db.apply_batch(batch)?;
            }
            self.db.flush()?;
            self.db.insert(HEADER_KEY, encode_header(applied, min_version))?;
            // Until this flush, the restart image's header is only in memory and would be lost if the process were killed.
            self.db.flush()?;
            Ok(())
        })
    }

    fn discard(self) {
        // Never close the sled database: after a failed write, sled blocks forever trying to write the rest.
        let image = ManuallyDrop::new(self);
        delete(&image.path);
    }
}

/// Deletes the restart image in a directory, if any. Its disk space is freed immediately, even if it is still open.
pub(crate) fn delete(path: &Path) {
    // Rename the directory before deleting it, so that a crash cannot leave a partial restart image that looks complete.
    let aside = path.with_extension(DISCARDED_EXTENSION);
    let deleted = std::fs::rename(path, &aside).and_then(|()| {
        match OpenOptions::new().write(true).truncate(true).open(aside.join("db")) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        std::fs::remove_dir_all(&aside)
    });
    match deleted {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), error = describe_io_error(&error), "cannot delete the discarded restart image");
        }
        _ => {}
    }
}

/// Drops a value and catches the panic that sled raises if it cannot write its pending data.
pub(crate) fn close<T>(of: T) {
    if catch_unwind(AssertUnwindSafe(|| drop(of))).is_err() {
        tracing::warn!("the restart image could not be closed cleanly; the log has the missing entries");
    }
}

/// Deletes what a crash left of a discarded image.
pub(crate) fn remove_discarded(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(path.with_extension(DISCARDED_EXTENSION)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Moves a damaged image aside for inspection.
pub(crate) fn move_aside(path: &Path) -> std::io::Result<PathBuf> {
    let aside = (1..).map(|n| path.with_extension(format!("damaged-{n}"))).find(|p| !p.exists());
    let aside = aside.expect("some number is unused");
    std::fs::rename(path, &aside)?;
    crate::store::durable::sync_dir(sealane_runtime::file::parent(path))?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> SnapshotMetadata {
        let mut m = SnapshotMetadata::default();
        (m.index, m.term) = (index, 2);
        m.mut_conf_state().set_voters(vec![1, 2, 3]);
        m
    }

    fn record(key: &str, value: &str) -> KeyValueRecord {
        (key.into(), value.into())
    }

    #[test]
    fn a_batch_and_its_head_are_read_back_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = SledRestartImage::open(&path).unwrap();
        assert_eq!(image.load(1).unwrap(), None);
        let set = |k: &str, v: Option<&str>| (k.as_bytes().to_vec(), v.map(Into::into));
        image.apply(vec![set("a", Some("1")), set("b", Some("2"))], &at(5), 1).unwrap();
        image.apply(vec![set("a", None)], &at(6), 1).unwrap();
        drop(image);
        let image = SledRestartImage::open(&path).unwrap();
        assert_eq!(image.load(1).unwrap(), Some((at(6), vec![record("b", "2")])));
    }

    #[test]
    fn open_waits_for_file_lock_release() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = SledRestartImage::open(&path).unwrap();
        image.apply(vec![(b"a".to_vec(), Some("1".into()))], &at(5), 1).unwrap();
        let holder = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(image);
        });
        assert_eq!(
            SledRestartImage::open(&path).unwrap().load(1).unwrap(),
            Some((at(5), vec![record("a", "1")]))
        );
        holder.join().unwrap();
    }

    #[test]
    fn replacing_leaves_nothing_of_the_old() {
        let dir = tempfile::tempdir().unwrap();
        let mut image = SledRestartImage::open(&dir.path().join("state")).unwrap();
        image.replace(&mut (0..3000).map(|n| record(&format!("old{n}"), "x")), &at(5), 1).unwrap();
        image.replace(&mut [record("new", "y")].into_iter(), &at(9), 1).unwrap();
        assert_eq!(image.load(1).unwrap(), Some((at(9), vec![record("new", "y")])));
    }

    #[test]
    fn an_image_of_a_raised_version_is_read_by_builds_that_understand_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut image = SledRestartImage::open(&dir.path().join("state")).unwrap();
        let set = || vec![(b"a".to_vec(), Some("1".into()))];
        image.apply(set(), &at(5), 1).unwrap();
        assert_eq!(
            image.db.get(HEADER_KEY).unwrap().unwrap()[..2],
            [8, 1],
            "format 1, which every build reads"
        );
        image.apply(set(), &at(6), 3).unwrap();
        for version in [3, 4] {
            assert_eq!(image.load(version).unwrap(), Some((at(6), vec![record("a", "1")])));
        }
        assert!(matches!(image.load(2), Err(RestartImageError::TooNew { needs: 3, version: 2 })));
        image.replace(&mut [record("a", "1")].into_iter(), &at(7), 2).unwrap();
        assert!(matches!(image.load(1), Err(RestartImageError::TooNew { needs: 2, version: 1 })));
    }

    #[test]
    fn an_image_that_is_discarded_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = SledRestartImage::open(&path).unwrap();
        image.apply(vec![(b"a".to_vec(), Some("1".into()))], &at(5), 1).unwrap();
        image.discard();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        std::fs::create_dir(path.with_extension(DISCARDED_EXTENSION)).unwrap();
        remove_discarded(&path).unwrap();
        remove_discarded(&path).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(SledRestartImage::open(&path).unwrap().load(1).unwrap(), None);
    }

    #[test]
    fn unwritable_image_is_discarded_immediately() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = SledRestartImage::open(&path).unwrap();
        std::fs::remove_dir_all(&path).unwrap();
        // sled stores a large value in a separate file.
        let large = vec![(b"a".to_vec(), Some("7".repeat(4 << 20).as_str().into()))];
        image.apply(large, &at(5), 1).unwrap_err();
        image.discard();
        SledRestartImage::open(&path).unwrap().apply(vec![(b"a".to_vec(), None)], &at(6), 1).unwrap();
    }

    #[test]
    fn records_without_header_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let image = SledRestartImage::open(&dir.path().join("state")).unwrap();
        image.db.insert(record_key(b"a"), b"1").unwrap();
        assert!(matches!(image.load(1), Err(RestartImageError::MissingHeader)));
    }
}
