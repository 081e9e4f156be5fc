//! Snapshot storage and transfer to peers, backed by a directory or by a simulated disk.

use crate::state_machine::KeyValueRecord;
use crate::store::log::LogPosition;
use crate::store::snapshot::{self, SnapshotError, SnapshotFileHeader, SnapshotReader, SnapshotWriter};
use crate::transport::RaftTransport;
use sealane_core::identity::ServerId;
use sealane_proto::peer::v1::RaftMessage;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A snapshot gets a third of another thread's CPU share, so that it delays reconnecting agents less. Linux applies it to one
/// thread, but macOS would apply it to the whole process.
const SNAPSHOT_NICE_INCREMENT: i32 = 5;

/// An iterator over a snapshot's records. The snapshot is complete only if it yields no error.
pub type SnapshotRecords = Box<dyn Iterator<Item = Result<KeyValueRecord, SnapshotError>>>;

/// The interface between consensus and snapshot storage.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Writes a durable, verified snapshot and prunes obsolete ones. Returns the position up to which the log may be
    /// compacted.
    fn write(
        &self,
        header: &SnapshotFileHeader,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        truncated: LogPosition,
    ) -> Result<LogPosition, SnapshotError>;
    /// Opens the snapshot at this log position, and returns its header and records.
    fn read(&self, at: LogPosition) -> Result<(SnapshotFileHeader, SnapshotRecords), SnapshotError>;
    /// Sends a snapshot with its raft message.
    fn send(
        &self,
        at: LogPosition,
        to: ServerId,
        message: RaftMessage,
        by: &dyn RaftTransport,
    ) -> Result<(), SnapshotError>;
    /// Runs a job outside the raft loop.
    fn spawn_background(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), SnapshotError>;
}

/// A snapshot store backed by files in a directory.
#[derive(Debug, Clone)]
pub(crate) struct FileSnapshotStore {
    dir: PathBuf,
}

impl FileSnapshotStore {
    /// Uses the snapshot files in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        FileSnapshotStore { dir: dir.to_owned() }
    }
}

impl SnapshotStore for FileSnapshotStore {
    fn write(
        &self,
        header: &SnapshotFileHeader,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        truncated: LogPosition,
    ) -> Result<LogPosition, SnapshotError> {
        let mut writer = SnapshotWriter::create(&self.dir, header)?;
        for record in records {
            writer.push(&record)?;
        }
        writer.finish()?;
        tracing::info!(index = header.metadata.index, "wrote a snapshot");
        snapshot::prune(&self.dir, truncated)
    }

    fn read(&self, at: LogPosition) -> Result<(SnapshotFileHeader, SnapshotRecords), SnapshotError> {
        let reader = SnapshotReader::open(&snapshot::path_of(&self.dir, at))?;
        Ok((reader.header().clone(), Box::new(reader)))
    }

    fn send(
        &self,
        at: LogPosition,
        to: ServerId,
        message: RaftMessage,
        by: &dyn RaftTransport,
    ) -> Result<(), SnapshotError> {
        let path = snapshot::path_of(&self.dir, at);
        // Open the snapshot file before handing it to the transport, because a later snapshot may unlink it.
        let file = File::open(&path).map_err(snapshot::io_error("open", &path))?;
        by.send_snapshot(to, message, file);
        Ok(())
    }

    fn spawn_background(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), SnapshotError> {
        let thread = std::thread::Builder::new().name("snapshot".into());
        let job = move || {
            if cfg!(target_os = "linux")
                && let Err(error) = rustix::process::nice(SNAPSHOT_NICE_INCREMENT)
            {
                tracing::debug!(%error, "cannot lower the priority of the snapshot thread");
            }
            job();
        };
        thread.spawn(job).map(drop).map_err(snapshot::io_error("start a thread for a", &self.dir))
    }
}
