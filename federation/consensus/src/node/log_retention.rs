//! Tracks followers that were sent a snapshot, and how much of the log to retain until they catch up.
//!
//! Without this retention, a busy leader would compact the entries after a snapshot that is still in flight, and would send
//! snapshots forever. This module does no I/O: it takes ticks and follower progress, and returns a log index.

use std::collections::BTreeMap;

/// Ticks without progress after which a catching-up follower counts as lost: five minutes, because it may have to install a
/// large state.
const CATCH_UP_TIMEOUT_TICKS: u64 = 12_000;

/// A follower's replication progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FollowerProgress {
    /// The last log index that the follower is known to have.
    pub(super) matched: u64,
    /// Whether the snapshot sent to the follower is still in flight.
    pub(super) snapshot_in_flight: bool,
}

#[derive(Debug)]
struct CatchUpFollower {
    /// The index up to which the follower has the log, or will have it from its snapshot.
    index: u64,
    /// The tick at which the follower last made progress.
    since: u64,
}

/// The followers that catch up from a snapshot.
#[derive(Debug, Default)]
pub(super) struct CatchUpTracker(BTreeMap<u64, CatchUpFollower>);

impl CatchUpTracker {
    /// Records that a snapshot at `index` was sent to a follower.
    pub(super) fn sent(&mut self, to: u64, index: u64, now: u64) {
        self.0.insert(to, CatchUpFollower { index, since: now });
    }

    /// Stops retaining log entries for a follower whose snapshot transfer failed. Its next snapshot may have another index.
    pub(super) fn lost(&mut self, to: u64) {
        self.0.remove(&to);
    }

    /// Forgets all followers after losing leadership.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Updates each follower's progress. Drops those that have their snapshot and the log up to `enough`, left the group, or
    /// timed out. Returns whether any was dropped.
    pub(super) fn update(
        &mut self,
        now: u64,
        enough: u64,
        progress_of: impl Fn(u64) -> Option<FollowerProgress>,
    ) -> bool {
        let before = self.0.len();
        self.0.retain(|server, follower| {
            let Some(FollowerProgress { matched, snapshot_in_flight }) = progress_of(*server) else {
                return false;
            };
            let arrived = !snapshot_in_flight && matched >= follower.index;
            if snapshot_in_flight || matched > follower.index {
                follower.index = follower.index.max(matched);
                follower.since = now;
            }
            let done = arrived && matched >= enough;
            !done && now - follower.since < CATCH_UP_TIMEOUT_TICKS
        });
        self.0.len() < before
    }

    /// The log index after which entries must be retained for followers that are catching up.
    pub(super) fn needed_after(&self) -> Option<u64> {
        self.0.values().map(|follower| follower.index).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(matched: u64, snapshot_in_flight: bool) -> impl Fn(u64) -> Option<FollowerProgress> {
        move |_| Some(FollowerProgress { matched, snapshot_in_flight })
    }

    #[test]
    fn the_log_stays_from_the_snapshot_on_until_its_receiver_has_caught_up() {
        let mut all = CatchUpTracker::default();
        all.sent(2, 100, 1);
        assert!(!all.update(2, 0, at(0, true)), "however short the log still is");
        assert!(!all.update(CATCH_UP_TIMEOUT_TICKS * 3, 500, at(7, true)), "a large snapshot takes its time");
        assert_eq!(all.needed_after(), Some(100));
        assert!(!all.update(CATCH_UP_TIMEOUT_TICKS * 3 + 1, 600, at(300, false)));
        assert_eq!(all.needed_after(), Some(300));
        assert!(all.update(CATCH_UP_TIMEOUT_TICKS * 3 + 2, 600, at(600, false)));
        assert_eq!(all.needed_after(), None);
    }

    #[test]
    fn stalled_follower_times_out_and_removed_one_is_dropped() {
        let mut all = CatchUpTracker::default();
        all.sent(2, 100, 0);
        all.sent(3, 50, 0);
        assert_eq!(all.needed_after(), Some(50));
        all.lost(3);
        assert!(!all.update(CATCH_UP_TIMEOUT_TICKS - 1, 500, at(7, false)));
        assert!(all.update(CATCH_UP_TIMEOUT_TICKS, 500, at(7, false)));
        all.sent(2, 100, 0);
        assert!(all.update(1, 500, |_| None));
        assert_eq!(all.needed_after(), None);
    }
}
