//! Deadlines by key, ordered so that finding the next one needs no scan.

use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// One deadline per key.
#[derive(Debug)]
pub(super) struct KeyedTimers<K> {
    times: BTreeMap<K, Instant>,
    order: BTreeSet<(Instant, K)>,
}

impl<K> Default for KeyedTimers<K> {
    fn default() -> Self {
        KeyedTimers { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> KeyedTimers<K> {
    /// Sets or replaces a key's deadline.
    pub(super) fn set(&mut self, key: K, at: Instant) {
        if let Some(before) = self.times.insert(key.clone(), at) {
            self.order.remove(&(before, key.clone()));
        }
        self.order.insert((at, key));
    }

    /// Whether a key has a pending deadline.
    pub(super) fn contains(&self, key: &K) -> bool {
        self.times.contains_key(key)
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes and returns a key whose deadline has passed.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<K> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, key) = self.order.pop_first()?;
        self.times.remove(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn each_key_fires_once_at_its_latest_deadline() {
        let (mut timers, start) = (KeyedTimers::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (key, seconds) in [("a", 1), ("b", 2), ("c", 2), ("a", 3)] {
            timers.set(key, at(seconds));
        }
        assert_eq!((timers.next_deadline(), timers.pop_due(at(1))), (Some(at(2)), None));
        let due: Vec<&str> = std::iter::from_fn(|| timers.pop_due(at(2))).collect();
        assert_eq!((due, timers.contains(&"b"), timers.contains(&"a")), (vec!["b", "c"], false, true));
        assert_eq!(
            (timers.pop_due(at(9)), timers.pop_due(at(9)), timers.next_deadline()),
            (Some("a"), None, None)
        );
        assert_eq!((timers.times.len(), timers.order.len()), (0, 0));
    }
}
