//! Snapshot storage and transfer to peers, backed by a directory or by a simulated disk.

use crate::state_machine::Record;
use crate::store::log::Position;
use crate::store::snapshot::{self, Header, Reader, SnapshotError, Writer};
use crate::transport::Transport;
use sealane_core::identity::ServerId;
use sealane_proto::peer::v1::RaftMessage;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A snapshot's records. The snapshot is complete only if none is an error.
pub type Records = Box<dyn Iterator<Item = Result<Record, SnapshotError>>>;

/// The interface between consensus and snapshot storage.
pub trait Snapshots: Send + Sync + 'static {
    /// Writes a durable, verified snapshot and prunes obsolete ones. Returns the position up to which the log may be
    /// compacted.
    fn write(
        &self,
        header: &Header,
        records: &mut dyn Iterator<Item = Record>,
        truncated: Position,
    ) -> Result<Position, SnapshotError>;
    /// Opens a snapshot.
    fn read(&self, at: Position) -> Result<(Header, Records), SnapshotError>;
    /// Sends a snapshot with its raft message.
    fn send(
        &self,
        at: Position,
        to: ServerId,
        message: RaftMessage,
        by: &dyn Transport,
    ) -> Result<(), SnapshotError>;
    /// Runs a job outside the raft loop.
    fn aside(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), SnapshotError>;
}

/// A snapshot store backed by files in a directory.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    dir: PathBuf,
}

impl Files {
    /// Uses the snapshot files in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        Files { dir: dir.to_owned() }
    }
}

impl Snapshots for Files {
    fn write(
        &self,
        header: &Header,
        records: &mut dyn Iterator<Item = Record>,
        truncated: Position,
    ) -> Result<Position, SnapshotError> {
        let mut writer = Writer::create(&self.dir, header)?;
        for record in records {
            writer.push(&record)?;
        }
        writer.finish()?;
        tracing::info!(index = header.metadata.index, "wrote a snapshot");
        snapshot::prune(&self.dir, truncated)
    }

    fn read(&self, at: Position) -> Result<(Header, Records), SnapshotError> {
        let reader = Reader::open(&snapshot::path_of(&self.dir, at))?;
        Ok((reader.header().clone(), Box::new(reader)))
    }

    fn send(
        &self,
        at: Position,
        to: ServerId,
        message: RaftMessage,
        by: &dyn Transport,
    ) -> Result<(), SnapshotError> {
        let path = snapshot::path_of(&self.dir, at);
        // Open the file before handing it off, because a later snapshot may unlink it.
        let file = File::open(&path).map_err(snapshot::io_error("open", &path))?;
        by.send_snapshot(to, message, file);
        Ok(())
    }

    fn aside(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), SnapshotError> {
        let thread = std::thread::Builder::new().name("snapshot".into());
        thread.spawn(job).map(drop).map_err(snapshot::io_error("start a thread for a", &self.dir))
    }
}
