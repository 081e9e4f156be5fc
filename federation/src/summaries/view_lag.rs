//! Tracks which view revisions were sent to agents, and for how long they have been unapplied. Pure: the caller passes the
//! time.

use super::local_cache::Key;
use sealane_core::identity::ClusterId;
use sealane_core::time::Revision;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// Revisions sent within this window share one entry.
const TOGETHER: Duration = Duration::from_secs(1);
/// The maximum number of entries per connection. Beyond it, the oldest entries stay and the last entry takes the newest
/// revision.
const MOST: usize = 60;

/// Sent revisions with their send times, by connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Sent(BTreeMap<Key, VecDeque<(Revision, Instant)>>);

impl Sent {
    /// Records that everything up to `revision` was sent over a connection.
    pub(super) fn put(&mut self, now: Instant, key: Key, revision: Revision) {
        let sent = self.0.entry(key).or_default();
        let is_full = sent.len() >= MOST;
        if let Some((last, at)) = sent.back_mut()
            && (is_full || now.saturating_duration_since(*at) < TOGETHER)
        {
            *last = revision;
            return;
        }
        sent.push_back((revision, now));
    }

    pub(super) fn gone(&mut self, key: Key) {
        self.0.remove(&key);
    }

    /// Returns since when each cluster has had unapplied revisions, given the revisions that the agents report as applied.
    /// Only one replica of an agent reports this, possibly to another server, and its report counts for all replicas.
    pub(super) fn behind(
        &mut self,
        applied: impl Fn(ClusterId) -> Option<Revision>,
    ) -> BTreeMap<ClusterId, Instant> {
        let mut behind = BTreeMap::new();
        for ((cluster, _), sent) in &mut self.0 {
            let Some(applied) = applied(*cluster) else { continue };
            while sent.front().is_some_and(|(revision, _)| *revision <= applied) {
                sent.pop_front();
            }
            if let Some((_, at)) = sent.front() {
                let since = behind.entry(*cluster).or_insert(*at);
                *since = (*since).max(*at);
            }
        }
        behind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: ClusterId = ClusterId(1);

    fn revision(index: u64) -> Revision {
        Revision { generation: 1, index }
    }

    #[test]
    fn an_agent_is_behind_since_it_was_sent_what_it_has_not_applied() {
        let (start, mut sent) = (Instant::now(), Sent::default());
        let at = |s: u64| start + Duration::from_secs(s);
        for n in 0..10 {
            sent.put(at(n), (EAST, 1), revision(n));
        }
        assert_eq!(sent.behind(|_| None), BTreeMap::new(), "nobody says what it applied");
        assert_eq!(sent.behind(|_| Some(revision(4))), BTreeMap::from([(EAST, at(5))]));
        // A second replica connects later and receives the whole view.
        sent.put(at(20), (EAST, 2), revision(9));
        assert_eq!(sent.behind(|_| Some(revision(4))), BTreeMap::from([(EAST, at(20))]));
        assert_eq!(sent.behind(|_| Some(revision(9))), BTreeMap::new());
        sent.gone((EAST, 1));
        sent.gone((EAST, 2));
        assert!(sent.0.is_empty());
    }

    #[test]
    fn who_never_applies_anything_takes_little_memory_and_keeps_its_oldest_time() {
        let (start, mut sent) = (Instant::now(), Sent::default());
        for n in 0..1_000 {
            sent.put(start + Duration::from_secs(n), (EAST, 1), revision(n + 1));
        }
        assert_eq!(sent.0[&(EAST, 1)].len(), MOST);
        assert_eq!(sent.behind(|_| Some(revision(0))), BTreeMap::from([(EAST, start)]));
        assert_eq!(sent.behind(|_| Some(revision(1_000))), BTreeMap::new());
    }
}
