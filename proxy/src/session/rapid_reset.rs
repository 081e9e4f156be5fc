//! Rapid reset detection. A peer that cancels streams before they are answered, or continues after refusals, causes
//! unbounded work without ever reaching its stream limit. Pure.
//!
//! h2 itself ends a session on header floods, small frame floods and flow control violations.

use sealane_runtime::rate_limit::WindowCounter;
use std::time::Duration;

/// The window in which cancelled and refused streams are counted.
const WINDOW_MS: u64 = 10_000;
/// The limit per window. A caller whose applications disconnect at once causes some too.
const MOST: u32 = 128;
// Before a well-behaved caller receives GOAWAY, it may cancel all its open streams and have as many new ones refused.
const _: () = assert!(2 * super::STREAMS <= MOST);

/// The action for a session with too many resets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consequence {
    /// Accept no new streams. Open streams are unaffected, and a well-behaved caller leaves.
    Leaves,
    /// Close the session with all its streams: the peer kept opening streams after GOAWAY.
    Ends,
}

/// Counts a session's cancelled and refused streams.
#[derive(Debug)]
pub(crate) struct Conduct {
    taken_back: WindowCounter<u64>,
}

impl Default for Conduct {
    fn default() -> Self {
        Conduct { taken_back: WindowCounter::new(Duration::from_millis(WINDOW_MS), 0) }
    }
}

impl Conduct {
    /// Counts a stream that was cancelled before its response, or refused. Returns an action when a threshold is crossed.
    pub(crate) fn takes_back(&mut self, now: u64) -> Option<Consequence> {
        match self.taken_back.increment(now) {
            count if count == MOST + 1 => Some(Consequence::Leaves),
            count if count == 2 * MOST + 1 => Some(Consequence::Ends),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_told_from_callers_that_go_away_now_and_then() {
        let mut conduct = Conduct::default();
        let follows = (0..500u64).filter_map(|n| Some((n, conduct.takes_back(50_000 + n)?)));
        assert_eq!(follows.collect::<Vec<_>>(), [(128, Consequence::Leaves), (256, Consequence::Ends)]);
        let mut conduct = Conduct::default();
        assert!((0..5_000u64).all(|n| conduct.takes_back(50_000 + n * 150).is_none()));
    }
}
