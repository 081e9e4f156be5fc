//! The latest changes of the cluster's routes and policies, for `sealane history`.
//!
//! Every replica keeps a journal. Each entry has a digest of all objects after the change, which is equal on all replicas. The
//! servers' cursor names their last entry, so any replica can continue from there, or knows that it cannot.
//!
//! Invariant: neither an entry nor its digest depends on a secret value.

#[cfg(test)]
mod tests;
mod version;

use crate::index::{ClusterIndex, IndexedObjectKey};
use sealane_core::time::Millis;
use sealane_proto::federation::v1::{ConfigAction, ConfigChange, ConfigCursor};
use sealane_route::redact::ConfigSharing;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use version::{ObjectChange, ObjectVersion};

/// How many changes the agent can report after an outage of the servers.
const MAX_ENTRIES: usize = 1_000;
/// How much later than another replica this one may see a change, including the offset of their clocks.
const REPLICA_SKEW_WINDOW_MS: u64 = 30_000;

/// The current version of each object, and the latest changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigJournal {
    objects: BTreeMap<String, ObjectVersion>,
    /// Oldest first. Empty until the cluster has been read once.
    entries: VecDeque<JournalEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct JournalEntry {
    /// Strictly increasing, so that it identifies the entry.
    time_ms: u64,
    digest: u64,
    /// `None` for the first reading of the cluster, and if only a generation changed.
    change: Option<ObjectChange>,
}

impl ConfigJournal {
    /// Compares all objects after the agent's start. Without an earlier journal, they do not count as added.
    pub fn resync(&mut self, index: &ClusterIndex, now: Millis) {
        let routes = index.routing.all().map(|object| &object.meta.key).chain(index.ingress.routes.keys());
        let routes = routes.cloned().map(IndexedObjectKey::Route);
        let keys = routes.chain(index.policies.keys().cloned().map(IndexedObjectKey::Policy));
        let keys = keys.chain(index.egress_policies.keys().cloned().map(IndexedObjectKey::EgressPolicy));
        let current: BTreeMap<_, _> =
            keys.filter_map(|key| Some((key.to_string(), ObjectVersion::of(index, &key)?))).collect();
        let Some(stopped_ms) = self.entries.back().map(|last| last.time_ms) else {
            let digest = current.values().fold(0, |sum, version| sum ^ version.digest());
            self.entries.push_back(JournalEntry { time_ms: now.0, digest, change: None });
            self.objects = current;
            return;
        };
        let removed = self.objects.keys().filter(|key| !current.contains_key(*key));
        for key in removed.cloned().collect::<Vec<_>>() {
            self.set(index, key, None, now);
        }
        for (key, version) in current {
            self.set(index, key, Some(version), now);
        }
        let found = self.entries.iter_mut().filter(|entry| entry.time_ms > stopped_ms);
        found.filter_map(|entry| entry.change.as_mut()).for_each(|change| change.found_at_start = true);
    }

    /// Compares one object after the index has changed. Returns whether that added an entry.
    pub fn observe(&mut self, index: &ClusterIndex, key: &IndexedObjectKey, now: Millis) -> bool {
        (matches!(key, IndexedObjectKey::Route(_)) || key.is_policy())
            && self.set(index, key.to_string(), ObjectVersion::of(index, key), now)
    }

    fn set(&mut self, index: &ClusterIndex, key: String, new: Option<ObjectVersion>, now: Millis) -> bool {
        let old = self.objects.get(&key);
        let Some(last) = self.entries.back().filter(|_| old != new.as_ref()) else { return false };
        let entry = JournalEntry {
            time_ms: now.0.max(last.time_ms + 1),
            digest: old.into_iter().chain(&new).fold(last.digest, |sum, version| sum ^ version.digest()),
            change: ObjectChange::between(index, old, new.as_ref()),
        };
        if self.entries.len() > MAX_ENTRIES {
            self.entries.pop_front();
        }
        self.entries.push_back(entry);
        match new {
            Some(new) => self.objects.insert(key, new),
            None => self.objects.remove(&key),
        };
        true
    }

    /// What servers at `cursor` lack. It starts with a gap if the journal has no entry with the cursor's digest.
    #[must_use]
    pub fn changes_after(&self, cursor: Option<ConfigCursor>, sharing: ConfigSharing) -> Vec<ConfigChange> {
        let from = |first: usize| self.entries.iter().skip(first).map(|entry| entry.to_wire(sharing));
        let Some(cursor) = cursor else { return from(0).collect() };
        // A reverted change repeats a digest, and another replica has seen the same change at a slightly different time.
        // A much later change only returned to that digest, so it does not count.
        let is_later = |entry: &JournalEntry| {
            let was_watched = entry.change.as_ref().is_some_and(|change| !change.found_at_start);
            was_watched && entry.time_ms.saturating_sub(cursor.time_ms) > REPLICA_SKEW_WINDOW_MS
        };
        let same = self
            .entries
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.digest == cursor.digest && !is_later(entry));
        if let Some((index, _)) = same.min_by_key(|(_, entry)| entry.time_ms.abs_diff(cursor.time_ms)) {
            return from(index + 1).collect();
        }
        let base = self.entries.partition_point(|entry| entry.time_ms <= cursor.time_ms).saturating_sub(1);
        let gap = self.entries.get(base).map(|entry| ConfigChange {
            cursor: Some(ConfigCursor {
                time_ms: entry.time_ms.max(cursor.time_ms.saturating_add(1)),
                digest: entry.digest,
            }),
            action: ConfigAction::Gap.into(),
            ..ConfigChange::default()
        });
        gap.into_iter().chain(from(base + 1)).collect()
    }
}

impl JournalEntry {
    fn to_wire(&self, sharing: ConfigSharing) -> ConfigChange {
        ConfigChange {
            cursor: Some(ConfigCursor { time_ms: self.time_ms, digest: self.digest }),
            ..self.change.as_ref().map(|change| change.to_wire(sharing)).unwrap_or_default()
        }
    }
}
