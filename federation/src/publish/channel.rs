//! One cluster's view as a change log: the latest value of every item, ordered by its last change.
//!
//! A watcher is only a position in that order, so a slow one costs nothing. Invariant: each item has one position, that of
//! its latest change. A deletion leaves a tombstone. Only the latest few thousand are kept, and no watcher may resume from
//! before a pruned one.

mod item_cache;

pub use item_cache::{Digest, Encoded, Encodings, Round};

use sealane_core::time::Revision;
use sealane_core::view::ViewKey;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;
use sealane_proto::types::v1 as types;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Maximum number of tombstones, which bounds how many deletions a resume can span.
const TOMBSTONES: usize = 8_192;
/// Maximum item bytes per delta. A larger item is sent alone.
const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum upserts and deletions per delta.
const CHUNK_ITEMS: usize = 1_000;

/// A position in the change order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Place {
    revision: Revision,
    n: u32,
}

impl Place {
    fn end_of(revision: Revision) -> Self {
        Place { revision, n: u32::MAX }
    }
}

#[derive(Debug)]
struct Slot {
    place: Place,
    /// The encoded view item; `None` is a tombstone.
    value: Option<Arc<Encoded>>,
}

/// The items of one cluster's view.
#[derive(Debug)]
pub struct Channel {
    slots: BTreeMap<ViewKey, Slot>,
    order: BTreeMap<Place, ViewKey>,
    /// The positions of the tombstones.
    dead: BTreeSet<Place>,
    floor: Revision,
    head: Revision,
}

impl Channel {
    /// Creates an empty channel at a revision.
    #[must_use]
    pub fn new(at: Revision) -> Self {
        let (slots, order, dead) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Channel { slots, order, dead, floor: at, head: at }
    }

    /// The revision up to which the channel is complete.
    #[must_use]
    pub fn head(&self) -> Revision {
        self.head
    }

    /// The keys of the items that exist.
    pub fn keys(&self) -> impl Iterator<Item = &ViewKey> {
        self.slots.iter().filter(|(_, slot)| slot.value.is_some()).map(|(key, _)| key)
    }

    /// Marks the channel as complete up to this revision.
    pub fn advance(&mut self, to: Revision) {
        self.head = self.head.max(to);
    }

    /// Sets or deletes an item at a revision. Returns whether it changed.
    pub fn put(&mut self, at: Revision, key: &ViewKey, value: Option<Arc<Encoded>>) -> bool {
        let known = self.slots.get(key);
        let same = match (known.and_then(|k| k.value.as_deref()), &value) {
            (None, None) => true,
            (Some(old), Some(new)) => old.digest == new.digest,
            _ => false,
        };
        if same {
            return false;
        }
        if let Some(old) = known {
            self.dead.remove(&old.place);
            self.order.remove(&old.place);
        }
        let n = self.order.range(..=Place::end_of(at)).next_back().filter(|(p, _)| p.revision == at);
        let place = Place { revision: at, n: n.map_or(0, |(p, _)| p.n + 1) };
        if value.is_none() {
            self.dead.insert(place);
        }
        self.order.insert(place, key.clone());
        self.slots.insert(key.clone(), Slot { place, value });
        self.forget();
        true
    }

    /// Prunes the oldest tombstones without scanning live items.
    fn forget(&mut self) {
        while self.dead.len() > TOMBSTONES
            && let Some(place) = self.dead.pop_first()
        {
            if let Some(key) = self.order.remove(&place) {
                self.slots.remove(&key);
            }
            self.floor = self.floor.max(place.revision);
        }
    }
}

/// Why a watcher cannot resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResumeError {
    /// Deletions since that revision were pruned, or this server started the view at a later revision.
    #[error("revision {asked} is older than {oldest}, the oldest that this server can resume from")]
    Compacted {
        /// The revision that the client asked to resume from.
        asked: Revision,
        /// The oldest resumable revision.
        oldest: Revision,
    },
    /// This server skipped that revision, or no longer remembers it.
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

/// One watcher's position in a channel.
#[derive(Debug)]
pub struct Cursor {
    sent: Place,
    /// The revision that the current series of deltas leads to.
    target: Option<Revision>,
    /// During a full sync: the sorted positions of the items whose digests matched. An item that changes later gets a later
    /// position.
    held: Option<Vec<Place>>,
    /// Deletions still to send, for items that the watcher holds but that no longer exist.
    deletes: Vec<types::ViewKey>,
    /// Set while the watcher awaits its `Synced`. True for a full sync.
    syncing: Option<bool>,
    told: Revision,
}

impl Cursor {
    /// Starts a full sync that skips the items whose digests match. The digests themselves are not kept.
    #[must_use]
    pub fn full(channel: &Channel, held: BTreeMap<ViewKey, Digest>) -> Self {
        let (mut same, mut deletes) = (Vec::new(), Vec::new());
        for (key, digest) in held {
            match channel.slots.get(&key).map(|slot| (slot.place, slot.value.as_deref())) {
                Some((place, Some(value))) if value.digest == digest => same.push(place),
                Some((_, Some(_))) => {}
                Some((_, None)) | None => deletes.push(key.to_wire()),
            }
        }
        same.sort_unstable();
        Cursor {
            sent: Place::default(),
            target: Some(channel.head),
            held: Some(same),
            deletes,
            syncing: Some(true),
            told: Revision::default(),
        }
    }

    /// Resumes after a revision.
    ///
    /// # Errors
    /// Fails if the revision is too old or too new for this channel.
    pub fn resume(channel: &Channel, after: Revision) -> Result<Self, ResumeError> {
        if after < channel.floor {
            return Err(ResumeError::Compacted { asked: after, oldest: channel.floor });
        }
        if after > channel.head {
            return Err(ResumeError::Ahead { asked: after, head: channel.head });
        }
        let sent = Place::end_of(after);
        Ok(Cursor { sent, target: None, held: None, deletes: Vec::new(), syncing: Some(false), told: after })
    }

    /// The next message for the watcher; `None` if the watcher is up to date.
    ///
    /// # Errors
    /// Fails if the watcher was so slow that unsent deletions were pruned.
    pub fn next(&mut self, channel: &Channel) -> Result<Option<pb::watch_reply::Kind>, ResumeError> {
        while self.target.is_some() || self.sent < Place::end_of(channel.head) {
            if self.held.is_none() && self.sent < Place::end_of(channel.floor) {
                return Err(ResumeError::Compacted { asked: self.sent.revision, oldest: channel.floor });
            }
            let target = *self.target.get_or_insert(channel.head);
            let mut delta = pb::ViewDelta { revision: Some(target.to_wire()), ..Default::default() };
            delta.more = !self.fill(channel, target, &mut delta);
            if !delta.more {
                self.target = None;
                self.held = None;
                self.deletes = Vec::new();
                self.sent = Place::end_of(target);
            }
            if !delta.upserts.is_empty() || !delta.deletes.is_empty() {
                if !delta.more {
                    self.told = target;
                }
                return Ok(Some(pb::watch_reply::Kind::Delta(delta)));
            }
        }
        Ok(self.syncing.take().map(|full| self.tell(full)))
    }

    /// A progress message for an idle watcher, if its revision advanced.
    pub fn progress(&mut self) -> Option<pb::watch_reply::Kind> {
        let news = self.target.is_none() && self.syncing.is_none() && self.told < self.sent.revision;
        news.then(|| self.tell(false))
    }

    fn tell(&mut self, full: bool) -> pb::watch_reply::Kind {
        self.told = self.sent.revision;
        pb::watch_reply::Kind::Synced(pb::Synced { revision: Some(self.told.to_wire()), full })
    }

    /// Fills a delta. Returns whether all changes up to `target` are in this delta or an earlier one.
    fn fill(&mut self, channel: &Channel, target: Revision, delta: &mut pb::ViewDelta) -> bool {
        let now = self.deletes.len().min(CHUNK_ITEMS);
        delta.deletes.extend(self.deletes.drain(..now));
        let mut bytes = 0;
        let range = (Bound::Excluded(self.sent), Bound::Included(Place::end_of(target)));
        for (place, key) in channel.order.range(range) {
            if delta.upserts.len() + delta.deletes.len() >= CHUNK_ITEMS {
                return false;
            }
            match channel.slots.get(key).and_then(|s| s.value.as_deref()) {
                Some(_) if self.holds(place) => {}
                Some(value) if bytes > 0 && bytes + value.bytes.len() > CHUNK_BYTES => return false,
                Some(value) => {
                    bytes += value.bytes.len();
                    delta.upserts.push(value.bytes.clone());
                }
                // In a full sync, `deletes` already has the deletions that the watcher needs.
                None if self.held.is_some() => {}
                None => delta.deletes.push(key.to_wire()),
            }
            self.sent = *place;
        }
        self.deletes.is_empty()
    }

    fn holds(&self, place: &Place) -> bool {
        self.held.as_ref().is_some_and(|held| held.binary_search(place).is_ok())
    }
}

#[cfg(test)]
mod tests;
