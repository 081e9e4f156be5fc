//! The eviction order of the connection limiters: the oldest connection of the source address with the most connections goes
//! first.
//!
//! So a flood evicts its own connections, and other clients keep theirs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

/// Connections by source, and then by age. The caller gives ids in ascending order, so the lowest id is the oldest.
#[derive(Debug)]
pub struct EvictionQueue<T> {
    /// The connections of each source address, by id. A source without connections has no entry.
    by_source: HashMap<IpAddr, BTreeMap<u64, T>>,
    len: usize,
}

impl<T> Default for EvictionQueue<T> {
    fn default() -> Self {
        EvictionQueue { by_source: HashMap::new(), len: 0 }
    }
}

impl<T> EvictionQueue<T> {
    /// The number of connections.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the queue has no connections, and so no sources.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_source.is_empty()
    }

    /// The number of connections of one source.
    #[must_use]
    pub fn count_of(&self, source: IpAddr) -> usize {
        self.by_source.get(&source).map_or(0, BTreeMap::len)
    }

    /// Adds a connection.
    pub fn insert(&mut self, source: IpAddr, id: u64, value: T) {
        if self.by_source.entry(source).or_default().insert(id, value).is_none() {
            self.len += 1;
        }
    }

    /// Removes a connection, if it is there.
    pub fn remove(&mut self, source: IpAddr, id: u64) -> Option<T> {
        let connections = self.by_source.get_mut(&source)?;
        let value = connections.remove(&id)?;
        self.len -= 1;
        if connections.is_empty() {
            self.by_source.remove(&source);
        }
        Some(value)
    }

    /// The id of the oldest connection of one source.
    #[must_use]
    pub fn oldest_of(&self, source: IpAddr) -> Option<u64> {
        self.by_source.get(&source)?.keys().next().copied()
    }

    /// The connection to evict next. A source is skipped if its oldest connection is not evictable.
    pub fn victim(&self, is_evictable: impl Fn(&T) -> bool) -> Option<(IpAddr, u64)> {
        let candidates = self.by_source.iter().filter_map(|(source, connections)| {
            let (id, oldest) = connections.first_key_value()?;
            is_evictable(oldest).then_some((connections.len(), *source, *id))
        });
        candidates.max_by_key(|(count, _, id)| (*count, Reverse(*id))).map(|(_, source, id)| (source, id))
    }

    /// Removes the newest connection of the sources with the lowest `rank`, which is computed from their connection counts.
    pub(crate) fn pop_newest(&mut self, rank: impl Fn(usize) -> usize) -> Option<T> {
        let candidates = self.by_source.iter().filter_map(|(source, connections)| {
            Some((connections.len(), *source, *connections.last_key_value()?.0))
        });
        let (_, source, id) = candidates.min_by_key(|(count, _, id)| (rank(*count), Reverse(*id)))?;
        self.remove(source, id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_victim_is_the_oldest_evictable_connection_of_the_heaviest_source() {
        let (light, heavy) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut queue = EvictionQueue::default();
        let connections = [(light, 1), (heavy, 2), (heavy, 3)];
        for (source, id) in connections {
            queue.insert(source, id, id);
        }
        assert_eq!(queue.victim(|_| true), Some((heavy, 2)));
        assert_eq!(queue.victim(|id| *id < 2), Some((light, 1)));
        assert_eq!(queue.victim(|_| false), None);
        assert_eq!((queue.len(), queue.count_of(heavy), queue.oldest_of(heavy)), (3, 2, Some(2)));
        for (source, id) in connections {
            assert_eq!((queue.remove(source, id), queue.remove(source, id)), (Some(id), None));
        }
        assert!(queue.is_empty());
    }
}
