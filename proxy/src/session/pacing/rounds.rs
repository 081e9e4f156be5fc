//! Delay-based congestion control for pacing: how much one stream may send per round, given the last round-trip times. Pure.

use crate::session::STREAM_WINDOW_SIZE;
use std::time::Duration;

/// A link with at least this round-trip time is slow. On a faster one, head-of-line delay is too small to justify pacing.
const SLOW_LINK_MIN_DELAY: Duration = Duration::from_millis(10);
/// Queueing delay is judged relative to the round-trip time, or to this value if that is larger: busy machines delay some
/// ping replies by half this value.
const MIN_REFERENCE_DELAY: Duration = Duration::from_millis(20);
/// The initial and minimum bytes that a stream may send per pacing round: about TCP's initial congestion window.
pub(super) const INITIAL_SHARE_BYTES: usize = 16 * 1024;
/// The maximum bytes that a stream may send per pacing round.
const MAX_SHARE_BYTES: usize = STREAM_WINDOW_SIZE as usize;
/// After this many idle round trips, slow start begins again, as in TCP.
const IDLE_RESTART_RTTS: u32 = 4;

/// A session's estimate of its network link, for pacing: the round-trip time, and the bytes that a stream may send per
/// round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LinkEstimate {
    /// The round-trip time of a ping that is not queued behind our data.
    pub(super) rtt: Duration,
    share: usize,
    /// The bytes allowed per round double up to this threshold. Above it they grow slowly, as in TCP congestion avoidance.
    slow_start_threshold: usize,
}

impl LinkEstimate {
    /// Creates an estimate from the first ping's round-trip time.
    pub(super) fn new(rtt: Duration) -> Self {
        LinkEstimate { rtt, share: INITIAL_SHARE_BYTES, slow_start_threshold: MAX_SHARE_BYTES }
    }

    /// Whether streams are paced.
    pub(super) fn is_slow(self) -> bool {
        self.rtt >= SLOW_LINK_MIN_DELAY
    }

    /// The link estimate after an idle period. After a long one, the bytes allowed per pacing round return to their initial
    /// value.
    pub(super) fn after_idle(self, idle: Duration) -> Self {
        if idle > IDLE_RESTART_RTTS * self.rtt {
            LinkEstimate { share: INITIAL_SHARE_BYTES, ..self }
        } else {
            self
        }
    }

    /// The bytes that a stream may send before it waits for the next pacing round.
    pub(super) fn share(self) -> usize {
        self.share
    }

    /// The link estimate after a pacing round whose ping took this long. Any time above the round-trip time is queueing
    /// delay behind the streams' data.
    pub(super) fn after_round(self, took: Duration) -> Self {
        let LinkEstimate { rtt, share, slow_start_threshold } = self;
        let (queue_delay, unit) = (took.saturating_sub(rtt), rtt.max(MIN_REFERENCE_DELAY));
        if queue_delay < unit / 2 {
            let share = (2 * share).min(slow_start_threshold).max(share + share / 8).min(MAX_SHARE_BYTES);
            return LinkEstimate {
                rtt: rtt.min(took),
                share,
                slow_start_threshold: slow_start_threshold.max(share),
            };
        }
        if share == INITIAL_SHARE_BYTES {
            // The ping is delayed even at the minimum bytes per pacing round: other traffic fills the link, or the route has
            // become longer. Raise the round-trip estimate.
            return LinkEstimate { rtt: rtt + queue_delay / 8, ..self };
        }
        if queue_delay < unit * 3 / 4 {
            return self;
        }
        let share = (share / 2).max(INITIAL_SHARE_BYTES);
        LinkEstimate { rtt, share, slow_start_threshold: share }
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
        let mut rounds = LinkEstimate::new(ms(50));
        for (took, kibibytes) in
            [(50, 32), (74, 64), (75, 64), (50, 128), (87, 128), (88, 64), (50, 72), (50, 81)]
        {
            rounds = rounds.after_round(ms(took));
            assert_eq!(rounds.share(), kibibytes * 1024, "after {took} ms");
        }
        assert_eq!(rounds.after_idle(ms(200)), rounds);
        let mut rested = rounds.after_idle(ms(201));
        for kibibytes in [16, 32, 64, 81] {
            assert_eq!(rested.share(), kibibytes * 1024);
            rested = rested.after_round(ms(50));
        }
    }

    #[test]
    fn share_stays_in_bounds_and_recovers_on_a_longer_route() {
        let mut rounds = LinkEstimate::new(ms(20));
        for _ in 0..50 {
            rounds = rounds.after_round(ms(100));
            assert!((INITIAL_SHARE_BYTES..=MAX_SHARE_BYTES).contains(&rounds.share()), "{rounds:?}");
        }
        assert_eq!(rounds.share(), MAX_SHARE_BYTES);
    }

    #[test]
    fn neither_jitter_nor_a_late_first_answer_keeps_the_share_small() {
        let rounds = [40, 19, 10, 19]
            .into_iter()
            .fold(LinkEstimate::new(ms(10)), |rounds, took| rounds.after_round(ms(took)));
        assert_eq!(rounds.share(), 8 * INITIAL_SHARE_BYTES);
    }

    #[test]
    fn one_quick_answer_shows_that_the_link_is_not_slow() {
        let rounds = LinkEstimate::new(ms(30));
        assert!(rounds.is_slow() && !rounds.after_round(ms(1)).is_slow());
        assert!(!rounds.after_round(ms(1)).after_round(ms(30)).is_slow());
    }
}
