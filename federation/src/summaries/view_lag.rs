//! Tracks which view revisions were sent to agents, and for how long they have been unapplied. Pure: the caller passes the
//! time.

use super::local_cache::AgentConnectionKey;
use sealane_core::identity::ClusterId;
use sealane_core::time::Revision;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// View revisions sent to an agent within this time of each other share one entry in the lag tracker.
const COALESCE_WINDOW: Duration = Duration::from_secs(1);
/// The maximum number of unapplied revisions tracked per agent connection. Beyond it, the oldest entries stay and the last
/// entry takes the newest revision.
const MAX_ENTRIES_PER_CONNECTION: usize = 60;

/// Sent revisions with their send times, by connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct SentRevisionTracker(BTreeMap<AgentConnectionKey, VecDeque<(Revision, Instant)>>);

impl SentRevisionTracker {
    /// Records that the view up to `revision` was sent over an agent's connection.
    pub(super) fn record(&mut self, now: Instant, key: AgentConnectionKey, revision: Revision) {
        let sent = self.0.entry(key).or_default();
        let is_full = sent.len() >= MAX_ENTRIES_PER_CONNECTION;
        if let Some((last, at)) = sent.back_mut()
            && (is_full || now.saturating_duration_since(*at) < COALESCE_WINDOW)
        {
            *last = revision;
            return;
        }
        sent.push_back((revision, now));
    }

    pub(super) fn remove_connection(&mut self, key: AgentConnectionKey) {
        self.0.remove(&key);
    }

    /// Returns since when each cluster has had unapplied revisions, given the revisions that the agents report as applied.
    /// Only one replica of an agent reports this, possibly to another server, and its report counts for all replicas.
    pub(super) fn lagging_since(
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
    fn lag_starts_when_the_first_unapplied_revision_was_sent() {
        let (start, mut sent) = (Instant::now(), SentRevisionTracker::default());
        let at = |s: u64| start + Duration::from_secs(s);
        for n in 0..10 {
            sent.record(at(n), (EAST, 1), revision(n));
        }
        assert_eq!(sent.lagging_since(|_| None), BTreeMap::new(), "no applied revision is reported");
        assert_eq!(sent.lagging_since(|_| Some(revision(4))), BTreeMap::from([(EAST, at(5))]));
        // A second agent replica connects later and receives the whole view.
        sent.record(at(20), (EAST, 2), revision(9));
        assert_eq!(sent.lagging_since(|_| Some(revision(4))), BTreeMap::from([(EAST, at(20))]));
        assert_eq!(sent.lagging_since(|_| Some(revision(9))), BTreeMap::new());
        sent.remove_connection((EAST, 1));
        sent.remove_connection((EAST, 2));
        assert!(sent.0.is_empty());
    }

    #[test]
    fn stuck_agent_uses_bounded_memory_and_keeps_oldest_send_time() {
        let (start, mut sent) = (Instant::now(), SentRevisionTracker::default());
        for n in 0..1_000 {
            sent.record(start + Duration::from_secs(n), (EAST, 1), revision(n + 1));
        }
        assert_eq!(sent.0[&(EAST, 1)].len(), MAX_ENTRIES_PER_CONNECTION);
        assert_eq!(sent.lagging_since(|_| Some(revision(0))), BTreeMap::from([(EAST, start)]));
        assert_eq!(sent.lagging_since(|_| Some(revision(1_000))), BTreeMap::new());
    }
}
