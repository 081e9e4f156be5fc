//! Whether a peer plays with its session: it opens streams and takes them back before anybody could answer, or goes on after refusals, so that it has work
//! done for it without end and is never at its limit of streams. Pure.
//!
//! Of headers without end, of small frames without end and of broken windows the HTTP/2 library ends the session.

use sealane_runtime::rate_limit::WindowCounter;
use std::time::Duration;

/// The time in which such streams are counted, in milliseconds.
const WINDOW_MS: u64 = 10_000;
/// The most of them in that time. A caller whose applications go away at once has some, too.
const MOST: u32 = 128;
// Before a caller that means well hears that it must leave, it may take back all open streams, and be refused as many new ones.
const _: () = assert!(2 * super::STREAMS <= MOST);

/// What follows for a session in which too many were taken back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consequence {
    /// It takes no new streams. Applications that gave up at once lose nothing else, and a caller that means well goes away.
    Leaves,
    /// It ends, with all that is open: its peer opens more after it was told that there are none.
    Ends,
}

/// What is remembered of a peer's streams.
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
    /// The peer took a stream back that was not answered yet, or was refused one. Says what follows, once each time.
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
