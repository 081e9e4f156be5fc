//! What changed since the view was saved whole, in a file beside it: so one change costs what it changes, however large the view.
//!
//! The file begins with the checksum of the view that it continues, and is about no other one. Before each change stand its
//! length and its SHA-256. A change that is cut short or damaged ends the file: what stands before it is a view that the store
//! sent.

use super::snapshot::{ViewFileError, checksum_of};
use super::{Held, key_of};
use crate::shared_map::changed;
use prost::Message;
use sealane_core::time::Revision;
use sealane_core::view::{ViewItem, ViewKey};
use sealane_proto::convert::field;
use sealane_proto::federation::v1::SignedCheckpoint;
use sealane_proto::types::v1 as types;
use sealane_proto::{Invalid, Wire};
use sealane_runtime::file::{self, Access, FileError};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The largest file that is read.
const MAX_FILE: u64 = 1024 * 1024 * 1024;
/// So many bytes of changes are few beside any view.
const FEW: u64 = 64 * 1024;

/// One change.
#[derive(Clone, PartialEq, prost::Message)]
struct Change {
    /// The revision that the view is of after it.
    #[prost(message, optional, tag = "1")]
    revision: Option<types::Revision>,
    /// What the view covers after it.
    #[prost(bytes = "vec", tag = "2")]
    scope: Vec<u8>,
    /// The items that came, or came in place of others.
    #[prost(message, repeated, tag = "3")]
    put: Vec<types::ViewItem>,
    /// The items that went.
    #[prost(message, repeated, tag = "4")]
    removed: Vec<types::ViewKey>,
    /// The membership checkpoint, if it changed.
    #[prost(message, optional, tag = "10")]
    checkpoint: Option<SignedCheckpoint>,
}

impl Change {
    fn between(before: &Held, after: &Held) -> Self {
        let mut change = Change {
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

    /// Makes the change, unless the view is known to be beyond it: an agent of before this file may have said so.
    fn make(self, held: &mut Held) -> Result<(), Invalid> {
        let revision: Revision = field::present(self.revision, "revision")?;
        let put: Vec<ViewItem> = field::list(self.put, "put")?;
        let removed: Vec<ViewKey> = field::list(self.removed, "removed")?;
        if revision < held.revision {
            return Ok(());
        }
        if !put.is_empty() || !removed.is_empty() {
            held.changed = revision;
        }
        (held.revision, held.scope) = (revision, self.scope);
        held.checkpoint = self.checkpoint.map(Arc::new).or(held.checkpoint.take());
        for item in put {
            held.items.insert(key_of(&item), item);
        }
        for key in &removed {
            held.items.remove(key);
        }
        Ok(())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        let length = (body.len() as u64).to_le_bytes();
        [&length[..], &sealane_trust::sha256(&body), &body].concat()
    }

    /// The next change of a file, if it is whole.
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
        Change::decode(body).ok()
    }
}

/// The changes that this process added to the view that it saved last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Changes {
    /// The bytes of the file that count; 0 where there is no file.
    written: u64,
}

impl Changes {
    /// Of a view that a former process saved. `None` where that process left changes: then the view must be saved whole before
    /// anything is added.
    #[must_use]
    pub fn after_start(view: &Path) -> Option<Self> {
        (!beside(view).exists()).then(Changes::default)
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.written == 0
    }

    /// Whether they are few beside the view. Else it is time to save it whole.
    #[must_use]
    pub fn are_few(self, view: &Path) -> bool {
        self.written < view.metadata().map_or(0, |view| view.len()).max(FEW)
    }

    /// Adds what leads from the view that is on disk to this one.
    ///
    /// # Errors
    /// When it can not be written; what was on disk stands then, and the view must be saved whole before anything else is added.
    pub fn add(self, view: &Path, before: &Held, after: &Held) -> Result<Self, ViewFileError> {
        let (path, change) = (beside(view), Change::between(before, after).to_bytes());
        if self.is_empty() {
            let bytes = [&checksum_of(view)?[..], &change].concat();
            file::write(&path, &bytes, Access::Private)?;
            return Ok(Changes { written: bytes.len() as u64 });
        }
        append(&path, &change).map_err(|source| FileError::Io { what: "write", path, source })?;
        Ok(Changes { written: self.written + change.len() as u64 })
    }
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_data()
}

/// Brings a view that was saved whole, under this checksum, to where its changes lead.
pub(super) fn follow(view: &Path, checksum: &[u8], held: &mut Held) {
    // Without them it is an older view, from which the store goes on.
    let Ok(bytes) = file::read(&beside(view), MAX_FILE) else { return };
    let Some(mut rest) = bytes.strip_prefix(checksum) else { return };
    while let Some(change) = Change::next(&mut rest) {
        if change.make(held).is_err() {
            return;
        }
    }
}

/// The view was saved whole: what led to it is not needed any more.
pub(super) fn forget(view: &Path) {
    // What can not be removed is about another view, which its checksum tells.
    let _ = std::fs::remove_file(beside(view));
}

fn beside(view: &Path) -> PathBuf {
    view.with_extension("changes")
}
