//! One cluster's view as a change log: the latest value of every item, ordered by its last change.
//!
//! A watcher is only a position in that order, so a slow one costs nothing. Invariant: each item has one position, that of
//! its latest change. A deletion leaves a tombstone. Only the latest few thousand tombstones are kept, and no watcher may
//! resume from before a pruned one.

mod item_cache;

pub use item_cache::{EncodedViewItem, EncodingBatch, EncodingInterner, ViewItemDigest};

use sealane_core::time::Revision;
use sealane_core::view::ViewKey;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;
use sealane_proto::types::v1 as types;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Maximum number of tombstones, which bounds how many deletions a resume can span.
const MAX_TOMBSTONES: usize = 8_192;
/// Maximum total size of the items in one view delta message. A larger item is sent alone.
const MAX_DELTA_BYTES: usize = 256 * 1024;
/// Maximum upserts and deletions per delta.
const MAX_DELTA_ITEMS: usize = 1_000;

/// A position in a view's change log: a revision, and a sequence number within that revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct ChangePosition {
    revision: Revision,
    n: u32,
}

impl ChangePosition {
    fn end_of(revision: Revision) -> Self {
        ChangePosition { revision, n: u32::MAX }
    }
}

#[derive(Debug)]
struct ViewItemSlot {
    position: ChangePosition,
    /// The encoded view item; `None` is a tombstone.
    value: Option<Arc<EncodedViewItem>>,
}

/// The items of one cluster's view.
#[derive(Debug)]
pub struct ViewChannel {
    slots: BTreeMap<ViewKey, ViewItemSlot>,
    order: BTreeMap<ChangePosition, ViewKey>,
    /// The positions of the tombstones.
    tombstones: BTreeSet<ChangePosition>,
    floor: Revision,
    head: Revision,
}

impl ViewChannel {
    /// Creates an empty change log for a view, starting at a revision.
    #[must_use]
    pub fn new(at: Revision) -> Self {
        let (slots, order, tombstones) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        ViewChannel { slots, order, tombstones, floor: at, head: at }
    }

    /// The revision up to which this change log has all of the view's changes.
    #[must_use]
    pub fn head(&self) -> Revision {
        self.head
    }

    /// The keys of the items that exist.
    pub fn keys(&self) -> impl Iterator<Item = &ViewKey> {
        self.slots.iter().filter(|(_, slot)| slot.value.is_some()).map(|(key, _)| key)
    }

    /// Records that this change log has all of the view's changes up to this revision.
    pub fn advance(&mut self, to: Revision) {
        self.head = self.head.max(to);
    }

    /// Sets or deletes a view item at a revision. Returns whether the item changed.
    pub fn put(&mut self, at: Revision, key: &ViewKey, value: Option<Arc<EncodedViewItem>>) -> bool {
        let existing = self.slots.get(key);
        let same = match (existing.and_then(|k| k.value.as_deref()), &value) {
            (None, None) => true,
            (Some(old), Some(new)) => old.digest == new.digest,
            _ => false,
        };
        if same {
            return false;
        }
        if let Some(old) = existing {
            self.tombstones.remove(&old.position);
            self.order.remove(&old.position);
        }
        let n = self.order.range(..=ChangePosition::end_of(at)).next_back().filter(|(p, _)| p.revision == at);
        let position = ChangePosition { revision: at, n: n.map_or(0, |(p, _)| p.n + 1) };
        if value.is_none() {
            self.tombstones.insert(position);
        }
        self.order.insert(position, key.clone());
        self.slots.insert(key.clone(), ViewItemSlot { position, value });
        self.prune_tombstones();
        true
    }

    /// Prunes the oldest tombstones without scanning live items.
    fn prune_tombstones(&mut self) {
        while self.tombstones.len() > MAX_TOMBSTONES
            && let Some(position) = self.tombstones.pop_first()
        {
            if let Some(key) = self.order.remove(&position) {
                self.slots.remove(&key);
            }
            self.floor = self.floor.max(position.revision);
        }
    }
}

/// Why a watcher cannot resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResumeError {
    /// The watcher cannot resume: the deletions since the requested revision were pruned, or this server began to track the
    /// view at a later revision.
    #[error("revision {asked} is older than {oldest}, the oldest that this server can resume from")]
    Compacted {
        /// The revision that the client asked to resume from.
        asked: Revision,
        /// The oldest resumable revision.
        oldest: Revision,
    },
    /// This server never published the requested revision, or no longer remembers it.
    #[error("this server no longer has the view at revision {asked}")]
    Between {
        /// The revision that the client asked to resume from.
        asked: Revision,
    },
    /// This server has not applied the requested revision yet.
    #[error("this server is at revision {head} and has not reached {asked} yet")]
    Ahead {
        /// The revision that the client asked to resume from.
        asked: Revision,
        /// This server's revision.
        head: Revision,
    },
}

/// One watcher's position in a view's change log.
#[derive(Debug)]
pub struct ViewCursor {
    sent: ChangePosition,
    /// The revision that the watcher will be at once the current series of delta messages is sent.
    target: Option<Revision>,
    /// During a full sync: the sorted positions of the items that the watcher already holds, judged by their digests. An
    /// item that changes later gets a later position, and so is sent.
    held: Option<Vec<ChangePosition>>,
    /// Deletions still to send, for items that the watcher holds but that no longer exist.
    deletes: Vec<types::ViewKey>,
    /// Set until the watcher is sent its first `Synced` message: `true` for a full sync, `false` for a resume.
    syncing: Option<bool>,
    announced: Revision,
}

impl ViewCursor {
    /// Starts a full sync that skips the items whose digests match those in `held`, which the watcher sent. The digests
    /// themselves are not kept.
    #[must_use]
    pub fn full(channel: &ViewChannel, digests: BTreeMap<ViewKey, ViewItemDigest>) -> Self {
        let (mut same, mut deletes) = (Vec::new(), Vec::new());
        for (key, digest) in digests {
            match channel.slots.get(&key).map(|slot| (slot.position, slot.value.as_deref())) {
                Some((position, Some(value))) if value.digest == digest => same.push(position),
                Some((_, Some(_))) => {}
                Some((_, None)) | None => deletes.push(key.to_wire()),
            }
        }
        same.sort_unstable();
        ViewCursor {
            sent: ChangePosition::default(),
            target: Some(channel.head),
            held: Some(same),
            deletes,
            syncing: Some(true),
            announced: Revision::default(),
        }
    }

    /// Resumes after a revision.
    ///
    /// # Errors
    /// Fails if the revision is too old or too new for this channel.
    pub fn resume(channel: &ViewChannel, after: Revision) -> Result<Self, ResumeError> {
        if after < channel.floor {
            return Err(ResumeError::Compacted { asked: after, oldest: channel.floor });
        }
        if after > channel.head {
            return Err(ResumeError::Ahead { asked: after, head: channel.head });
        }
        let sent = ChangePosition::end_of(after);
        Ok(ViewCursor {
            sent,
            target: None,
            held: None,
            deletes: Vec::new(),
            syncing: Some(false),
            announced: after,
        })
    }

    /// The next message for the watcher; `None` if the watcher is up to date.
    ///
    /// # Errors
    /// Fails if the watcher was so slow that unsent deletions were pruned.
    pub fn next(&mut self, channel: &ViewChannel) -> Result<Option<pb::watch_reply::Kind>, ResumeError> {
        while self.target.is_some() || self.sent < ChangePosition::end_of(channel.head) {
            if self.held.is_none() && self.sent < ChangePosition::end_of(channel.floor) {
                return Err(ResumeError::Compacted { asked: self.sent.revision, oldest: channel.floor });
            }
            let target = *self.target.get_or_insert(channel.head);
            let mut delta = pb::ViewDelta { revision: Some(target.to_wire()), ..Default::default() };
            delta.more = !self.fill(channel, target, &mut delta);
            if !delta.more {
                self.target = None;
                self.held = None;
                self.deletes = Vec::new();
                self.sent = ChangePosition::end_of(target);
            }
            if !delta.upserts.is_empty() || !delta.deletes.is_empty() {
                if !delta.more {
                    self.announced = target;
                }
                return Ok(Some(pb::watch_reply::Kind::Delta(delta)));
            }
        }
        Ok(self.syncing.take().map(|full| self.synced_message(full)))
    }

    /// A progress message for an idle watcher, if its revision advanced.
    pub fn progress(&mut self) -> Option<pb::watch_reply::Kind> {
        let advanced = self.target.is_none() && self.syncing.is_none() && self.announced < self.sent.revision;
        advanced.then(|| self.synced_message(false))
    }

    fn synced_message(&mut self, full: bool) -> pb::watch_reply::Kind {
        self.announced = self.sent.revision;
        pb::watch_reply::Kind::Synced(pb::Synced { revision: Some(self.announced.to_wire()), full })
    }

    /// Fills a delta message with the next changes for the watcher. Returns whether all changes up to revision `target` are
    /// in this delta or an earlier one.
    fn fill(&mut self, channel: &ViewChannel, target: Revision, delta: &mut pb::ViewDelta) -> bool {
        let now = self.deletes.len().min(MAX_DELTA_ITEMS);
        delta.deletes.extend(self.deletes.drain(..now));
        let mut bytes = 0;
        let range = (Bound::Excluded(self.sent), Bound::Included(ChangePosition::end_of(target)));
        for (position, key) in channel.order.range(range) {
            if delta.upserts.len() + delta.deletes.len() >= MAX_DELTA_ITEMS {
                return false;
            }
            match channel.slots.get(key).and_then(|s| s.value.as_deref()) {
                Some(_) if self.holds(position) => {}
                Some(value) if bytes > 0 && bytes + value.bytes.len() > MAX_DELTA_BYTES => return false,
                Some(value) => {
                    bytes += value.bytes.len();
                    delta.upserts.push(value.bytes.clone());
                }
                // Skip tombstones during a full sync: `deletes` already lists the items that the watcher must delete.
                None if self.held.is_some() => {}
                None => delta.deletes.push(key.to_wire()),
            }
            self.sent = *position;
        }
        self.deletes.is_empty()
    }

    fn holds(&self, position: &ChangePosition) -> bool {
        self.held.as_ref().is_some_and(|positions| positions.binary_search(position).is_ok())
    }
}

#[cfg(test)]
mod tests;
