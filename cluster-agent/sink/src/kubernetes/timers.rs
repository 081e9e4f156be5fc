//! Deadlines by key, ordered so that finding the next one needs no scan.

use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// One deadline per key.
#[derive(Debug)]
pub(super) struct Timers<K> {
    times: BTreeMap<K, Instant>,
    order: BTreeSet<(Instant, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Timers { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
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
    pub(super) fn first(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes and returns a key whose deadline has passed.
    pub(super) fn due(&mut self, now: Instant) -> Option<K> {
        self.first().filter(|at| *at <= now)?;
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
    fn each_key_comes_once_at_its_last_time() {
        let (mut timers, start) = (Timers::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (key, seconds) in [("a", 1), ("b", 2), ("c", 2), ("a", 3)] {
            timers.set(key, at(seconds));
        }
        assert_eq!((timers.first(), timers.due(at(1))), (Some(at(2)), None));
        let due: Vec<&str> = std::iter::from_fn(|| timers.due(at(2))).collect();
        assert_eq!((due, timers.contains(&"b"), timers.contains(&"a")), (vec!["b", "c"], false, true));
        assert_eq!((timers.due(at(9)), timers.due(at(9)), timers.first()), (Some("a"), None, None));
        assert_eq!((timers.times.len(), timers.order.len()), (0, 0));
    }
}
