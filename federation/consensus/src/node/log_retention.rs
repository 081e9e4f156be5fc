//! Followers that were sent a snapshot: how much of the log must stay until they have caught up.
//!
//! A busy leader would otherwise forget the entries after a snapshot while that is still on its way, and would have to
//! send the next one, and so on for ever. Pure: ticks and what raft knows of the followers come in, an index comes out.

use std::collections::BTreeMap;

/// Ticks without progress after which a follower counts as lost: five minutes, for it may have to install a large state.
const PATIENCE_TICKS: u64 = 12_000;

/// How far a follower has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reached {
    /// The last entry that it is known to have.
    pub(super) matched: u64,
    /// Whether its snapshot is still on its way.
    pub(super) under_way: bool,
}

#[derive(Debug)]
struct Follower {
    /// It has the log up to here, or will have it by its snapshot.
    has: u64,
    /// The tick of its last progress.
    since: u64,
}

/// The followers that catch up from a snapshot.
#[derive(Debug, Default)]
pub(super) struct CatchingUp(BTreeMap<u64, Follower>);

impl CatchingUp {
    /// A snapshot of this index leaves for a follower.
    pub(super) fn sent(&mut self, to: u64, index: u64, now: u64) {
        self.0.insert(to, Follower { has: index, since: now });
    }

    /// The snapshot did not arrive: the next one will be another.
    pub(super) fn lost(&mut self, to: u64) {
        self.0.remove(&to);
    }

    /// This server does not lead any more.
    pub(super) fn forget(&mut self) {
        self.0.clear();
    }

    /// Takes up how far everybody has come; who has its snapshot and the log up to `enough`, or is no member any more, needs
    /// no care. Says whether somebody left.
    pub(super) fn look(&mut self, now: u64, enough: u64, reached: impl Fn(u64) -> Option<Reached>) -> bool {
        let before = self.0.len();
        self.0.retain(|server, follower| {
            let Some(Reached { matched, under_way }) = reached(*server) else { return false };
            let arrived = !under_way && matched >= follower.has;
            if under_way || matched > follower.has {
                follower.has = follower.has.max(matched);
                follower.since = now;
            }
            let done = arrived && matched >= enough;
            !done && now - follower.since < PATIENCE_TICKS
        });
        self.0.len() < before
    }

    /// The entries after this index are still needed.
    pub(super) fn needed_after(&self) -> Option<u64> {
        self.0.values().map(|follower| follower.has).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(matched: u64, under_way: bool) -> impl Fn(u64) -> Option<Reached> {
        move |_| Some(Reached { matched, under_way })
    }

    #[test]
    fn the_log_stays_from_the_snapshot_on_until_its_receiver_has_caught_up() {
        let mut all = CatchingUp::default();
        all.sent(2, 100, 1);
        assert!(!all.look(2, 0, at(0, true)), "however short the log still is");
        assert!(!all.look(PATIENCE_TICKS * 3, 500, at(7, true)), "a large snapshot takes its time");
        assert_eq!(all.needed_after(), Some(100));
        assert!(!all.look(PATIENCE_TICKS * 3 + 1, 600, at(300, false)));
        assert_eq!(all.needed_after(), Some(300));
        assert!(all.look(PATIENCE_TICKS * 3 + 2, 600, at(600, false)));
        assert_eq!(all.needed_after(), None);
    }

    #[test]
    fn who_makes_no_progress_is_given_up_and_who_left_at_once() {
        let mut all = CatchingUp::default();
        all.sent(2, 100, 0);
        all.sent(3, 50, 0);
        assert_eq!(all.needed_after(), Some(50));
        all.lost(3);
        assert!(!all.look(PATIENCE_TICKS - 1, 500, at(7, false)));
        assert!(all.look(PATIENCE_TICKS, 500, at(7, false)));
        all.sent(2, 100, 0);
        assert!(all.look(1, 500, |_| None));
        assert_eq!(all.needed_after(), None);
    }
}
