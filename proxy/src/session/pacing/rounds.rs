//! Delay-based congestion control for pacing: how much one stream may send per round, given the last round-trip times. Pure.

use crate::session::WINDOW;
use std::time::Duration;

/// A link with at least this round-trip time is slow. On a faster one, head-of-line delay is too small to justify pacing.
const SLOW: Duration = Duration::from_millis(10);
/// Queueing delay is compared with the round-trip time, but at least with this: busy machines delay some replies by half of
/// it.
const JITTER: Duration = Duration::from_millis(20);
/// The initial and minimum share: about TCP's initial congestion window.
pub(super) const FIRST: usize = 16 * 1024;
/// The maximum share.
const MOST: usize = WINDOW as usize;
/// After this many idle round trips, slow start begins again, as in TCP.
const PAUSE: u32 = 4;

/// A session's estimate of its link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rounds {
    /// The round-trip time of a ping that is not queued behind our data.
    pub(super) trip: Duration,
    share: usize,
    /// The share doubles up to this threshold. Above it, it grows slowly, as in TCP congestion avoidance.
    safe: usize,
}

impl Rounds {
    /// Creates an estimate from the first ping's round-trip time.
    pub(super) fn new(trip: Duration) -> Self {
        Rounds { trip, share: FIRST, safe: MOST }
    }

    /// Whether streams are paced.
    pub(super) fn is_slow(self) -> bool {
        self.trip >= SLOW
    }

    /// The estimate after an idle period.
    pub(super) fn rested(self, pause: Duration) -> Self {
        if pause > PAUSE * self.trip { Rounds { share: FIRST, ..self } } else { self }
    }

    /// The bytes that a stream may send before it waits for the next pacing round.
    pub(super) fn share(self) -> usize {
        self.share
    }

    /// The estimate after a round whose ping took this long. Any time above the round trip is queueing delay behind the
    /// streams' data.
    pub(super) fn after(self, took: Duration) -> Self {
        let Rounds { trip, share, safe } = self;
        let (waited, unit) = (took.saturating_sub(trip), trip.max(JITTER));
        if waited < unit / 2 {
            let share = (2 * share).min(safe).max(share + share / 8).min(MOST);
            return Rounds { trip: trip.min(took), share, safe: safe.max(share) };
        }
        if share == FIRST {
            // Even the minimum share is delayed: other traffic fills the link, or the route has become longer.
            return Rounds { trip: trip + waited / 8, ..self };
        }
        if waited < unit * 3 / 4 {
            return self;
        }
        let share = (share / 2).max(FIRST);
        Rounds { trip, share, safe: share }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn the_share_doubles_until_a_ping_waits_and_grows_slowly_after_that() {
        let mut rounds = Rounds::new(ms(50));
        for (took, kibibytes) in
            [(50, 32), (74, 64), (75, 64), (50, 128), (87, 128), (88, 64), (50, 72), (50, 81)]
        {
            rounds = rounds.after(ms(took));
            assert_eq!(rounds.share(), kibibytes * 1024, "after {took} ms");
        }
        assert_eq!(rounds.rested(ms(200)), rounds);
        let mut rested = rounds.rested(ms(201));
        for kibibytes in [16, 32, 64, 81] {
            assert_eq!(rested.share(), kibibytes * 1024);
            rested = rested.after(ms(50));
        }
    }

    #[test]
    fn the_share_stays_within_its_bounds_and_recovers_on_a_way_that_became_longer() {
        let mut rounds = Rounds::new(ms(20));
        for _ in 0..50 {
            rounds = rounds.after(ms(100));
            assert!((FIRST..=MOST).contains(&rounds.share()), "{rounds:?}");
        }
        assert_eq!(rounds.share(), MOST);
    }

    #[test]
    fn neither_jitter_nor_a_late_first_answer_keeps_the_share_small() {
        let rounds =
            [40, 19, 10, 19].into_iter().fold(Rounds::new(ms(10)), |rounds, took| rounds.after(ms(took)));
        assert_eq!(rounds.share(), 8 * FIRST);
    }

    #[test]
    fn one_quick_answer_shows_that_the_link_is_not_slow() {
        let rounds = Rounds::new(ms(30));
        assert!(rounds.is_slow() && !rounds.after(ms(1)).is_slow());
        assert!(!rounds.after(ms(1)).after(ms(30)).is_slow());
    }
}
