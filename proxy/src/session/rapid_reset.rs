//! Rapid reset detection. A peer that cancels streams before they are answered, or continues after refusals, causes
//! unbounded work without ever reaching its stream limit. Pure.
//!
//! h2 itself ends a session on header floods, small frame floods and flow control violations.

use sealane_runtime::rate_limit::WindowCounter;
use std::time::Duration;

/// The window in which cancelled and refused streams are counted.
const RESET_WINDOW_MS: u64 = 10_000;
/// The limit on a session's cancelled and refused streams per `RESET_WINDOW_MS`. A well-behaved caller causes some too, when
/// its applications disconnect at once.
const MAX_RESETS_PER_WINDOW: u32 = 128;
// The reset limit must cover a well-behaved caller: before it receives GOAWAY, it may cancel all its open streams and have
// as many new ones refused.
const _: () = assert!(2 * super::MAX_STREAMS <= MAX_RESETS_PER_WINDOW);

/// The action for a session with too many resets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RapidResetAction {
    /// Accept no new streams. Open streams are unaffected, and a well-behaved caller leaves.
    GoAway,
    /// Close the session with all its streams: the peer kept opening streams after GOAWAY.
    Abort,
}

/// Counts a session's cancelled and refused streams.
#[derive(Debug)]
pub(crate) struct RapidResetGuard {
    resets: WindowCounter<u64>,
}

impl Default for RapidResetGuard {
    fn default() -> Self {
        RapidResetGuard { resets: WindowCounter::new(Duration::from_millis(RESET_WINDOW_MS), 0) }
    }
}

impl RapidResetGuard {
    /// Counts a stream that was cancelled before its response, or refused. Returns an action when a threshold is crossed.
    pub(crate) fn record_reset(&mut self, now: u64) -> Option<RapidResetAction> {
        match self.resets.increment(now) {
            count if count == MAX_RESETS_PER_WINDOW + 1 => Some(RapidResetAction::GoAway),
            count if count == 2 * MAX_RESETS_PER_WINDOW + 1 => Some(RapidResetAction::Abort),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_flood_is_distinguished_from_occasional_cancellations() {
        let mut conduct = RapidResetGuard::default();
        let follows = (0..500u64).filter_map(|n| Some((n, conduct.record_reset(50_000 + n)?)));
        assert_eq!(
            follows.collect::<Vec<_>>(),
            [(128, RapidResetAction::GoAway), (256, RapidResetAction::Abort)]
        );
        let mut conduct = RapidResetGuard::default();
        assert!((0..5_000u64).all(|n| conduct.record_reset(50_000 + n * 150).is_none()));
    }
}
