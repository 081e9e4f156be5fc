//! The durable raft log: its interface and guarantees.
//!
//! A [`RaftLog`] holds the entries after a truncation point, and the hard state. `write` is atomic: after a crash the batch
//! is there entirely or not at all. It is durable once `sync` returns, and only then may the server acknowledge it. The
//! first error stops the log, because data that an fsync failed to write may be gone from the page cache too. A full disk is
//! the exception: the operation can be retried until it succeeds ([`RaftLogError::is_disk_full`]).

pub(crate) mod frame;
pub(crate) mod segment;
pub(crate) mod wal;

use crate::store::durable;
use crate::wire::RaftWireError;
use raft::eraftpb::{Entry, HardState};
use sealane_runtime::error_text::describe_io_error;
use std::io;
use std::path::PathBuf;

/// A raft log index and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// The entry's index.
    pub index: u64,
    /// The entry's raft term.
    pub term: u64,
}

/// The changes that one `write` makes to the raft log. They are applied in field order: reset, entries, hard state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LogBatch {
    /// If set, drops every entry of the raft log. The log continues after this position, which a snapshot file covers.
    pub reset: Option<LogPosition>,
    /// The log entries to append, in order. If the first has an index that the log already contains, the log is overwritten
    /// from there.
    pub entries: Vec<Entry>,
    /// The new raft hard state: term, vote and commit index.
    pub hard_state: Option<HardState>,
}

impl LogBatch {
    /// Whether the batch has nothing to write.
    pub fn is_empty(&self) -> bool {
        self.reset.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// The interface between consensus and a real or simulated disk.
pub trait RaftLog: Send + 'static {
    /// The last hard state written.
    fn hard_state(&self) -> HardState;
    /// The truncation point: the last position that was compacted out of the log.
    fn truncated(&self) -> LogPosition;
    /// The position of the log's last entry or, if the log is empty, of the last entry that was compacted away.
    fn last(&self) -> LogPosition;
    /// The term of an entry or of the truncation point.
    fn term(&self, index: u64) -> Option<u64>;
    /// Returns the log entries in `low..high`: always the first, then as many as fit in `max_bytes`.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, RaftLogError>;
    /// Writes a batch atomically. It is readable at once, but not yet durable. Repeating the same batch is allowed.
    fn write(&mut self, batch: &LogBatch) -> Result<(), RaftLogError>;
    /// Makes everything written durable.
    fn sync(&mut self) -> Result<(), RaftLogError>;
    /// Durably drops entries up to `index`, which a snapshot file covers.
    fn compact(&mut self, index: u64) -> Result<(), RaftLogError>;
    /// The total size of the log's entries, in bytes.
    fn bytes(&self) -> u64;
}

/// An error of the raft log.
#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    /// An I/O error. The replica stops, unless the disk was full.
    #[error("the log could not {doing} {path}: {}", describe_io_error(.source), path = path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The data on the disk is corrupt.
    #[error(
        "the log is damaged at byte {offset} of {path}: {why}. The server does not start, because entries that it \
         acknowledged may be lost. Let it join again with an empty directory. If this is the last disk of the \
         federation, run `sealane-federation recover --force-new-cluster`",
        path = path.display()
    )]
    Damaged {
        /// The path of the corrupt segment.
        path: PathBuf,
        /// The byte offset.
        offset: u64,
        /// A description of the corruption.
        why: String,
    },
    /// A newer version of Sealane wrote the log.
    #[error(
        "{path} has the log format {found}, which this version does not know: start a newer version",
        path = path.display()
    )]
    Format {
        /// The path of the segment.
        path: PathBuf,
        /// The format version found in the segment.
        found: u32,
    },
    /// A record cannot be decoded.
    #[error("the log contains a record that this version does not know")]
    Record(#[from] RaftWireError),
    /// An earlier write failed.
    #[error("the log is unusable after an earlier error")]
    Stopped,
    /// The caller made an invalid request, which is a bug.
    #[error("the log was asked to {0}: this is a bug in Sealane, please report it")]
    Misuse(String),
}

impl RaftLogError {
    /// Whether the disk was full, so that the operation can be retried.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, RaftLogError::Io { source, .. } if durable::is_full(source))
    }
}
