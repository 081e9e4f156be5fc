//! The timestamp source for commands: the median of the servers' clocks.
//!
//! Invariant: the replicated state's time never goes back, so one clock that is a day ahead would expire every join token
//! and keep fenced agents locked out for a day. The leader takes the median of all clocks, and followers take the time from
//! the leader. Between comparisons, time advances by the monotonic clock, so setting a running server's clock has no effect.
//! No command gets a timestamp before the first comparison, and the leader rejects commands far ahead of the median.

use sealane_core::time::Millis;
use sealane_trust::clock;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a write waits for the first clock comparison, which happens a few heartbeats after a leader is elected.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How far a command's timestamp may be ahead of the median of the servers' clocks. Clocks that were compared a second ago
/// differ by far less.
pub(crate) const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// A wall clock time, with the monotonic instant at which it was read.
pub(crate) type ClockReading = (Instant, Millis);

/// Advances a clock reading to now by the monotonic clock.
pub(crate) fn extrapolate_to_now((at, time): ClockReading) -> Millis {
    time.plus(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the median of the clocks. For an even count it returns the earlier middle value, because the state's time can
/// pause but not go back.
pub(crate) fn median_time(clocks: impl IntoIterator<Item = Millis>) -> Option<Millis> {
    let mut clocks: Vec<Millis> = clocks.into_iter().collect();
    clocks.sort_unstable();
    clocks.get(clocks.len().checked_sub(1)? / 2).copied()
}

/// The clock that the servers agree on.
#[derive(Debug, Default)]
pub struct AgreedClock {
    agreed: watch::Sender<Option<ClockReading>>,
}

impl AgreedClock {
    /// Returns the time that the servers agree on (the median of their clocks), or this server's own time before the clocks
    /// were first compared.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.agreed_now().unwrap_or_else(clock::now)
    }

    /// Returns the time that the servers agree on (the median of their clocks), or `None` before the clocks were first
    /// compared.
    pub(crate) fn agreed_now(&self) -> Option<Millis> {
        self.agreed.borrow().map(extrapolate_to_now)
    }

    /// Stores the time that the servers agree on, the median of their clocks.
    pub(crate) fn set_agreed_time(&self, time: Millis) {
        self.agreed.send_replace(Some((Instant::now(), time)));
    }

    /// Whether the servers' clocks have been compared, and a time agreed, since this server started.
    pub(crate) fn is_agreed(&self) -> bool {
        self.agreed.borrow().is_some()
    }

    /// Waits, with a timeout, until the servers' clocks are first compared. A timeout means that there is no leader either.
    pub(crate) async fn agreed(&self) {
        if !self.is_agreed() {
            let _ = timeout(FIRST_SYNC_TIMEOUT, self.agreed.subscribe().wait_for(Option::is_some)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_does_not_move_the_median() {
        let middle = |clocks: &[u64]| median_time(clocks.iter().copied().map(Millis)).map(|time| time.0);
        let (day, now) = (86_400_000, 1_000_000_000);
        assert_eq!(middle(&[now + day, now, now + 3]), Some(now + 3));
        assert_eq!(middle(&[now, now + 3, now - day]), Some(now));
        assert_eq!(middle(&[now + day, now]), Some(now), "time stands still at worst");
        assert_eq!(middle(&[now]), Some(now));
        assert_eq!(middle(&[]), None);
    }

    #[test]
    fn agreed_time_ignores_the_local_clock() {
        let clock = AgreedClock::default();
        assert!(clock::now().since(clock.now()) < 1_000);
        assert_eq!(clock.agreed_now(), None);
        clock.set_agreed_time(Millis(5_000));
        assert!((5_000..6_000).contains(&clock.now().0), "{:?}", clock.now());
    }
}
