//! How much one stream may send in a round, judged by how long the last rounds took. Pure.

use crate::session::WINDOW;
use std::time::Duration;

/// From this round trip on, a link is slow. On a quicker one, streams that wait for each other lose too little to pay for rounds.
const SLOW: Duration = Duration::from_millis(10);
/// Waits are judged against a round trip, but at least against this: busy machines delay some answers by half of it.
const JITTER: Duration = Duration::from_millis(20);
/// The first and smallest share, in bytes: about what TCP sends at once after a pause.
pub(super) const FIRST: usize = 16 * 1024;
/// The largest share.
const MOST: usize = WINDOW as usize;
/// After a pause of so many round trips, TCP begins slowly again, and so do we.
const PAUSE: u32 = 4;

/// What a session has learnt about its link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rounds {
    /// How long a ping takes that waits behind nothing of ours.
    pub(super) trip: Duration,
    share: usize,
    /// Up to here the share doubles. Beyond it, it grows slowly, as TCP does after it lost a packet.
    safe: usize,
}

impl Rounds {
    /// After the first ping, which took so long.
    pub(super) fn new(trip: Duration) -> Self {
        Rounds { trip, share: FIRST, safe: MOST }
    }

    /// Whether streams send in rounds.
    pub(super) fn is_slow(self) -> bool {
        self.trip >= SLOW
    }

    /// What holds after nothing was sent for so long.
    pub(super) fn rested(self, pause: Duration) -> Self {
        if pause > PAUSE * self.trip { Rounds { share: FIRST, ..self } } else { self }
    }

    /// What a stream may send before it waits for the next round, in bytes.
    pub(super) fn share(self) -> usize {
        self.share
    }

    /// After a round whose ping took so long. What it took beyond a round trip, it waited behind the streams' bytes.
    pub(super) fn after(self, took: Duration) -> Self {
        let Rounds { trip, share, safe } = self;
        let (waited, unit) = (took.saturating_sub(trip), trip.max(JITTER));
        if waited < unit / 2 {
            let share = (2 * share).min(safe).max(share + share / 8).min(MOST);
            return Rounds { trip: trip.min(took), share, safe: safe.max(share) };
        }
        if share == FIRST {
            // Even the smallest share waits: others fill the link, or the way has become longer.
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
