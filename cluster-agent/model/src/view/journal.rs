//! The append-only change log next to the view's snapshot file, so that saving a change does not rewrite the whole view.
//!
//! The file starts with the checksum of the snapshot that it continues, and applies to no other. Each record is preceded by
//! its length and its SHA-256. A truncated or corrupt record ends the log; the records before it yield a view that a server
//! sent.

use super::snapshot::{ViewFileError, checksum_of};
use super::{CachedView, key_of};
use crate::shared_map::changed;
use prost::Message;
use sealane_core::time::Revision;
use sealane_core::view::{ViewItem, ViewKey};
use sealane_proto::convert::field;
use sealane_proto::federation::v1::SignedCheckpoint;
use sealane_proto::types::v1 as types;
use sealane_proto::{InvalidMessage, Wire};
use sealane_runtime::file::{self, FileAccess, FileError};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAX_LOG_BYTES: u64 = 1024 * 1024 * 1024;
/// The minimum size of the view's change log before it is compacted into a new snapshot.
const MIN_COMPACTION_BYTES: u64 = 64 * 1024;

/// One record of the on-disk change log of the agent's cached view.
#[derive(Clone, PartialEq, prost::Message)]
struct ViewLogRecord {
    /// The view's revision after this change.
    #[prost(message, optional, tag = "1")]
    revision: Option<types::Revision>,
    /// The view's scope (opaque bytes from the server, part of the token that resumes the view stream) after this change.
    #[prost(bytes = "vec", tag = "2")]
    scope: Vec<u8>,
    /// The added or replaced items.
    #[prost(message, repeated, tag = "3")]
    put: Vec<types::ViewItem>,
    /// The removed items.
    #[prost(message, repeated, tag = "4")]
    removed: Vec<types::ViewKey>,
    /// The membership checkpoint (a signed record of the federation's members), if it changed.
    #[prost(message, optional, tag = "10")]
    checkpoint: Option<SignedCheckpoint>,
}

impl ViewLogRecord {
    fn between(before: &CachedView, after: &CachedView) -> Self {
        let mut change = ViewLogRecord {
            revision: Some(after.revision.to_wire()),
            scope: after.scope.clone(),
            put: Vec::new(),
            removed: Vec::new(),
            checkpoint: after
                .checkpoint
                .as_deref()
                .filter(|_| after.checkpoint != before.checkpoint)
                .cloned(),
        };
        for key in changed(&before.items, &after.items) {
            match after.items.get(key) {
                Some(item) => change.put.push(item.to_wire()),
                None => change.removed.push(key.to_wire()),
            }
        }
        change
    }

    /// Applies this change log record to the cached view, unless the view already has a later revision. An older agent that
    /// ignores the change log may have advanced the snapshot's revision.
    fn apply(self, cached_view: &mut CachedView) -> Result<(), InvalidMessage> {
        let revision: Revision = field::required(self.revision, "revision")?;
        let put: Vec<ViewItem> = field::list(self.put, "put")?;
        let removed: Vec<ViewKey> = field::list(self.removed, "removed")?;
        if revision < cached_view.revision {
            return Ok(());
        }
        if !put.is_empty() || !removed.is_empty() {
            cached_view.changed = revision;
        }
        (cached_view.revision, cached_view.scope) = (revision, self.scope);
        cached_view.checkpoint = self.checkpoint.map(Arc::new).or(cached_view.checkpoint.take());
        for item in put {
            cached_view.items.insert(key_of(&item), item);
        }
        for key in &removed {
            cached_view.items.remove(key);
        }
        Ok(())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        let length = (body.len() as u64).to_le_bytes();
        [&length[..], &sealane_trust::sha256(&body), &body].concat()
    }

    /// Reads the next record of the view's change log; `None` if it is truncated or corrupt.
    fn next(rest: &mut &[u8]) -> Option<Self> {
        let bytes = *rest;
        let (length, after) = bytes.split_first_chunk::<8>()?;
        let (checksum, after) = after.split_first_chunk::<32>()?;
        let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
        let (body, after) = after.split_at_checked(length)?;
        *rest = after;
        if sealane_trust::sha256(body) != *checksum {
            return None;
        }
        ViewLogRecord::decode(body).ok()
    }
}

/// The change log that this process has written since the view's last snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ViewChangeLog {
    /// The length of the valid part of the change log file, in bytes; 0 if there is no such file.
    written: u64,
}

impl ViewChangeLog {
    /// An empty change log for a view snapshot that a previous agent process saved. `None` if that process left a change
    /// log, in which case a new snapshot is needed before appending.
    #[must_use]
    pub fn after_start(view: &Path) -> Option<Self> {
        (!log_path(view).exists()).then(ViewChangeLog::default)
    }

    /// Whether the view's change log is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.written == 0
    }

    /// Whether the view's change log is still small compared with its snapshot. If not, a new snapshot is due.
    #[must_use]
    pub fn below_compaction_threshold(self, view: &Path) -> bool {
        self.written < view.metadata().map_or(0, |view| view.len()).max(MIN_COMPACTION_BYTES)
    }

    /// Appends the change from `before`, which is on disk, to `after`.
    ///
    /// # Errors
    /// Fails if the log cannot be written. The view on disk stays valid, but a new snapshot is needed before the next
    /// append.
    pub fn append_change(
        self,
        view: &Path,
        before: &CachedView,
        after: &CachedView,
    ) -> Result<Self, ViewFileError> {
        let (path, change) = (log_path(view), ViewLogRecord::between(before, after).to_bytes());
        if self.is_empty() {
            let bytes = [&checksum_of(view)?[..], &change].concat();
            file::write(&path, &bytes, FileAccess::Private)?;
            return Ok(ViewChangeLog { written: bytes.len() as u64 });
        }
        append(&path, &change).map_err(|source| FileError::Io { what: "write", path, source })?;
        Ok(ViewChangeLog { written: self.written + change.len() as u64 })
    }
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_data()
}

/// Applies the on-disk change log to the loaded view, if the log belongs to the snapshot with this checksum.
pub(super) fn replay(view: &Path, checksum: &[u8], cached_view: &mut CachedView) {
    // Ignore an unreadable change log: the loaded view is merely older, and the servers resume from it.
    let Ok(bytes) = file::read(&log_path(view), MAX_LOG_BYTES) else { return };
    let Some(mut rest) = bytes.strip_prefix(checksum) else { return };
    while let Some(change) = ViewLogRecord::next(&mut rest) {
        if change.apply(cached_view).is_err() {
            return;
        }
    }
}

/// Deletes the view's change log after a new snapshot was saved.
pub(super) fn remove_log(view: &Path) {
    // Ignore errors: a leftover change log is harmless, because the snapshot checksum in it no longer matches.
    let _ = std::fs::remove_file(log_path(view));
}

fn log_path(view: &Path) -> PathBuf {
    view.with_extension("changes")
}
