//! Items as they are sent: one copy for all views that have the same.
//!
//! Every cluster knows every other one by name, so most of what many views hold is what the others hold as well.

use bytes::Bytes;
use sealane_core::view::{ViewItem, ViewKey};
use sealane_proto::Wire;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

/// The SHA-256 of an item as it is sent.
pub type Digest = [u8; 32];

/// How many encodings are known before those that nobody holds any more are first looked for.
const SWEEP: usize = 1_024;

/// An item as it is sent.
#[derive(Debug)]
pub struct Encoded {
    pub(super) bytes: Bytes,
    pub(super) digest: Digest,
}

/// How many values of one item are compared with before another is encoded.
const VALUES: usize = 8;

/// What is encoded together: most importers of a service are told the same of it, which is encoded once.
#[derive(Debug)]
pub struct Round<'a> {
    encodings: &'a mut Encodings,
    made: BTreeMap<ViewKey, Vec<(ViewItem, Arc<Encoded>)>>,
}

impl<'a> Round<'a> {
    /// Nothing yet.
    pub fn new(encodings: &'a mut Encodings) -> Self {
        Round { encodings, made: BTreeMap::new() }
    }

    /// The one copy of the encoding of an item of some view.
    pub fn of(&mut self, key: &ViewKey, item: ViewItem) -> Arc<Encoded> {
        let made = self.made.entry(key.clone()).or_default();
        if let Some((_, encoded)) = made.iter().find(|(known, _)| *known == item) {
            return encoded.clone();
        }
        let encoded = self.encodings.of(&item);
        if made.len() < VALUES {
            made.push((item, encoded.clone()));
        }
        encoded
    }

    /// How many items were encoded.
    #[cfg(test)]
    pub(super) fn encoded(&self) -> usize {
        self.made.values().map(Vec::len).sum()
    }
}

/// The encodings that some view holds, by their digests.
#[derive(Debug)]
pub struct Encodings {
    known: HashMap<Digest, Weak<Encoded>>,
    sweep_at: usize,
}

impl Default for Encodings {
    fn default() -> Self {
        Encodings { known: HashMap::new(), sweep_at: SWEEP }
    }
}

impl Encodings {
    /// The one copy of an item's encoding.
    pub fn of(&mut self, item: &ViewItem) -> Arc<Encoded> {
        let bytes = Bytes::from(item.encode());
        let digest = sealane_proto::digest::encoded_view_item(&bytes);
        if let Some(known) = self.known.get(&digest).and_then(Weak::upgrade) {
            return known;
        }
        let new = Arc::new(Encoded { bytes, digest });
        if self.known.len() >= self.sweep_at {
            self.known.retain(|_, encoded| encoded.strong_count() > 0);
            self.sweep_at = SWEEP.max(2 * self.known.len());
        }
        self.known.insert(digest, Arc::downgrade(&new));
        new
    }

    /// How many there are, with those that nobody was found to have let go.
    #[cfg(test)]
    pub(super) fn known(&self) -> usize {
        self.known.len()
    }
}
