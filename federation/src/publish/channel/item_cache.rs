//! Interns encoded view items, so that all views with the same item share one copy.
//!
//! Every view lists every other cluster, so views have most items in common.

use bytes::Bytes;
use sealane_core::view::{ViewItem, ViewKey};
use sealane_proto::Wire;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

/// The SHA-256 of an encoded item.
pub type ViewItemDigest = [u8; 32];

/// The size of the interning table at which unreferenced encodings are first removed.
const MIN_SWEEP_SIZE: usize = 1_024;

/// An encoded view item with its digest.
#[derive(Debug)]
pub struct EncodedViewItem {
    pub(super) bytes: Bytes,
    pub(super) digest: ViewItemDigest,
}

/// Maximum number of distinct values of one view item whose encodings are cached during one view update.
const MAX_CACHED_VALUES_PER_KEY: usize = 8;

/// Caches encodings within one update. Most importers of a service get the same item, which is then encoded once.
#[derive(Debug)]
pub struct EncodingBatch<'a> {
    encodings: &'a mut EncodingInterner,
    made: BTreeMap<ViewKey, Vec<(ViewItem, Arc<EncodedViewItem>)>>,
}

impl<'a> EncodingBatch<'a> {
    /// Creates an empty encoding cache for one view update.
    pub fn new(encodings: &'a mut EncodingInterner) -> Self {
        EncodingBatch { encodings, made: BTreeMap::new() }
    }

    /// Returns the shared encoding of an item.
    pub fn of(&mut self, key: &ViewKey, item: ViewItem) -> Arc<EncodedViewItem> {
        let made = self.made.entry(key.clone()).or_default();
        if let Some((_, encoded)) = made.iter().find(|(cached, _)| *cached == item) {
            return encoded.clone();
        }
        let encoded = self.encodings.of(&item);
        if made.len() < MAX_CACHED_VALUES_PER_KEY {
            made.push((item, encoded.clone()));
        }
        encoded
    }

    /// The number of view items that were encoded.
    #[cfg(test)]
    pub(super) fn encoded(&self) -> usize {
        self.made.values().map(Vec::len).sum()
    }
}

/// The encoded view items in use, so that views share one copy of each, and it is hashed only once.
#[derive(Debug)]
pub struct EncodingInterner {
    /// Keyed by the CRC of the bytes. After a collision, only the newer item is shared.
    known: HashMap<u32, Weak<EncodedViewItem>>,
    sweep_at: usize,
}

impl Default for EncodingInterner {
    fn default() -> Self {
        EncodingInterner { known: HashMap::new(), sweep_at: MIN_SWEEP_SIZE }
    }
}

impl EncodingInterner {
    /// Returns the shared encoding of an item.
    pub fn of(&mut self, item: &ViewItem) -> Arc<EncodedViewItem> {
        let bytes = Bytes::from(item.encode());
        let crc = crc32c::crc32c(&bytes);
        if let Some(cached) =
            self.known.get(&crc).and_then(Weak::upgrade).filter(|cached| cached.bytes == bytes)
        {
            return cached;
        }
        let digest = sealane_proto::digest::encoded_view_item(&bytes);
        let new = Arc::new(EncodedViewItem { bytes, digest });
        if self.known.len() >= self.sweep_at {
            self.known.retain(|_, encoded| encoded.strong_count() > 0);
            self.sweep_at = MIN_SWEEP_SIZE.max(2 * self.known.len());
        }
        self.known.insert(crc, Arc::downgrade(&new));
        new
    }

    /// The number of interned encodings, including unreferenced ones that were not removed yet.
    #[cfg(test)]
    pub(super) fn known(&self) -> usize {
        self.known.len()
    }
}
