//! The grace period after the agent's start, in which a missing proxy may still be waiting to reconnect.
//!
//! An agent with little CPU needs longer to admit its proxies. So the period is extended while their number rises.

use std::time::Duration;
use tokio::time::Instant;

/// Covers one failed connection attempt and a proxy's longest backoff.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(8);
/// The number of proxies also rises while a cluster scales up, so the extension needs a limit.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct ReconnectGracePeriod {
    started: Instant,
    deadline: Instant,
    peak_connected: usize,
}

impl ReconnectGracePeriod {
    pub(super) fn new(now: Instant, minimum: Duration) -> Self {
        ReconnectGracePeriod { started: now, deadline: now + minimum, peak_connected: 0 }
    }

    /// Records the number of connected proxies. A period that has ended does not start again.
    pub(super) fn observe(&mut self, now: Instant, connected: usize) {
        if connected > self.peak_connected && !self.has_ended(now) {
            self.peak_connected = connected;
            self.deadline = self.deadline.max(now + PROGRESS_TIMEOUT).min(self.started + MAX_GRACE_PERIOD);
        }
    }

    pub(super) fn has_ended(&self, now: Instant) -> bool {
        now >= self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in the grace period, given the number of connected proxies at each second.
    fn length(connected: impl Fn(u16) -> u16) -> usize {
        let start = Instant::now();
        let mut period = ReconnectGracePeriod::new(start, Duration::from_secs(15));
        let is_in_period = |second: &u16| {
            let now = start + Duration::from_secs((*second).into());
            period.observe(now, connected(*second).into());
            !period.has_ended(now)
        };
        (0..1_000).filter(is_in_period).count()
    }

    #[test]
    fn the_period_lasts_while_more_proxies_connect() {
        assert_eq!(length(|second| second.min(5)), 15, "a fast recovery");
        assert_eq!(length(|second| second.min(100)), 108, "a slow recovery");
        assert_eq!(length(|second| second % 2), 15, "a proxy in a restart loop");
        assert_eq!(length(|second| second.saturating_sub(60)), 15, "a later scale-up");
        assert_eq!(length(|second| second), 300, "endless growth");
    }
}
