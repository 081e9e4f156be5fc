//! Snapshot files: the whole state at one index, stored outside sled, streamed, and verified before use.
//!
//! A file is one [`stream`](super::record_stream), which begins with "SLSNAP1\n".
//!
//! Invariant: a file gets its final name only when complete and synced, and is verified again whenever it is read. The two
//! latest are kept, and the log is never compacted above the older one.

mod read;
mod write;

pub use read::SnapshotReader;
pub(crate) use read::verify;
pub(crate) use write::{IncomingSnapshot, SnapshotWriter};

use crate::store::durable;
use crate::store::log::LogPosition;
use crate::wire::{self, RaftWireError};
use raft::eraftpb::SnapshotMetadata;
use sealane_core::identity::FederationId;
use sealane_proto::peer::v1 as pb;
use sealane_runtime::error_text::describe_io_error;
use std::path::{Path, PathBuf};
use std::{fs, io};

const SNAPSHOT_MAGIC: &[u8; 8] = b"SLSNAP1\n";
const SNAPSHOT_FORMAT_VERSION: u32 = 1;
const SNAPSHOT_EXTENSION: &str = "snap";

/// The header of a snapshot file.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotFileHeader {
    /// The snapshot's raft index, term and membership.
    pub metadata: SnapshotMetadata,
    /// The lowest version of the command set that a build must support to read the snapshot.
    pub min_version: u32,
    /// The id of the federation that the snapshot belongs to.
    pub federation: FederationId,
}

impl SnapshotFileHeader {
    /// The last log position that the snapshot covers.
    pub fn position(&self) -> LogPosition {
        LogPosition { index: self.metadata.index, term: self.metadata.term }
    }

    fn to_wire(&self) -> pb::SnapshotHeader {
        pb::SnapshotHeader {
            format: SNAPSHOT_FORMAT_VERSION,
            metadata: Some(wire::metadata_to_wire(&self.metadata)),
            min_version: self.min_version,
            federation: self.federation.0.to_vec().into(),
        }
    }

    fn from_wire(h: pb::SnapshotHeader, path: &Path) -> Result<Self, SnapshotError> {
        if h.format != SNAPSHOT_FORMAT_VERSION {
            return Err(SnapshotError::Format { path: path.to_owned(), found: h.format });
        }
        let id =
            <[u8; 16]>::try_from(h.federation.as_ref()).map_err(|_| RaftWireError::Unknown("federation"))?;
        let metadata = wire::metadata_from_wire(h.metadata.ok_or(RaftWireError::Unknown("metadata"))?)?;
        Ok(SnapshotFileHeader { metadata, min_version: h.min_version, federation: FederationId(id) })
    }
}

/// A snapshot file found by its name and not yet verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFileName {
    /// The log index and raft term parsed from the snapshot's file name.
    pub position: LogPosition,
    /// The path of the snapshot file.
    pub path: PathBuf,
}

/// An error reading or writing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// An I/O error.
    #[error("could not {doing} snapshot {path}: {}", describe_io_error(.source), path = path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("snapshot {path} is damaged: {why}", path = path.display())]
    Damaged {
        /// The path of the snapshot file.
        path: PathBuf,
        /// A description of the corruption.
        why: &'static str,
    },
    /// A newer version of Sealane wrote the snapshot.
    #[error(
        "snapshot {path} has the format {found}, which this version does not know: start a newer version",
        path = path.display()
    )]
    Format {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The format version found in the snapshot.
        found: u32,
    },
    /// The header cannot be decoded.
    #[error("the header of a snapshot cannot be read")]
    Header(#[from] RaftWireError),
}

pub(crate) fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_owned();
    move |source| SnapshotError::Io { doing, path, source }
}

/// The path of the snapshot at a position.
pub(crate) fn path_of(dir: &Path, at: LogPosition) -> PathBuf {
    dir.join(format!("{:020}-{:020}.{SNAPSHOT_EXTENSION}", at.index, at.term))
}

fn position_of(path: &Path) -> Option<LogPosition> {
    if path.extension()? != SNAPSHOT_EXTENSION {
        return None;
    }
    let (index, term) = path.file_stem()?.to_str()?.split_once('-')?;
    Some(LogPosition { index: index.parse().ok()?, term: term.parse().ok()? })
}

/// The snapshots of a directory, oldest first.
pub fn list(dir: &Path) -> Result<Vec<SnapshotFileName>, SnapshotError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let path = entry.map_err(io_error("list", dir))?.path();
        if let Some(position) = position_of(&path) {
            found.push(SnapshotFileName { position, path });
        }
    }
    found.sort_by_key(|named| named.position);
    Ok(found)
}

/// Removes unfinished snapshot files left by crashes, and syncs the directory. A killed process may not have synced the
/// directory entries, and log compaction relies on these snapshots.
pub(crate) fn remove_unfinished(dir: &Path) -> Result<(), SnapshotError> {
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let path = entry.map_err(io_error("list", dir))?.path();
        if path.extension().is_some_and(|e| e == "tmp") {
            durable::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    durable::sync_dir(dir).map_err(io_error("sync", dir))
}

/// Given snapshots oldest first, returns how many of the oldest to delete and the position up to which the log may be
/// compacted. A snapshot is obsolete if the log does not continue from it or two later ones exist.
pub fn retention(found: &[LogPosition], truncated: LogPosition) -> (usize, LogPosition) {
    let useless = found.iter().take_while(|p| p.index < truncated.index).count();
    let drop = useless.max(found.len().saturating_sub(2));
    let covered = found.get(drop).filter(|_| found.len() - drop >= 2);
    (drop, covered.copied().unwrap_or(truncated))
}

/// Deletes snapshots according to [`retention`]. Returns the position up to which the log may be compacted.
pub(crate) fn prune(dir: &Path, truncated: LogPosition) -> Result<LogPosition, SnapshotError> {
    let found = list(dir)?;
    let (drop, covered) = retention(&found.iter().map(|named| named.position).collect::<Vec<_>>(), truncated);
    for named in &found[..drop] {
        durable::remove_file(&named.path).map_err(io_error("remove", &named.path))?;
    }
    Ok(covered)
}

#[cfg(test)]
mod tests;
