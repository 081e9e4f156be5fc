//! The time that commands carry: what the servers' clocks say together.
//!
//! Law: the state's time never goes back, so one clock that is a day ahead would end every join token and hold every
//! fence for a day. The leader takes the middle of all clocks, the others take it from the leader, and between two
//! comparisons the monotonic clock counts: a clock that is set wrong while its server runs changes nothing. No command has a
//! time before the first comparison, and the leader takes none whose time is far ahead of the middle.

use sealane_core::time::Millis;
use sealane_trust::clock;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a write may wait for the first comparison, which comes some beats after there is a leader.
const FIRST: Duration = Duration::from_secs(5);
/// How far ahead of the middle the time of a command may be. Clocks that were compared a second ago differ by far less.
pub(crate) const FAR_MS: u64 = 60_000;

/// What a clock said, and when.
pub(crate) type Reading = (Instant, Millis);

/// What a clock that said that says by now.
pub(crate) fn by_now((at, time): Reading) -> Millis {
    time.plus(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// The middle of what clocks say. Of two in the middle it is the earlier: the state's time can wait, and not go back.
pub(crate) fn middle(clocks: impl IntoIterator<Item = Millis>) -> Option<Millis> {
    let mut clocks: Vec<Millis> = clocks.into_iter().collect();
    clocks.sort_unstable();
    clocks.get(clocks.len().checked_sub(1)? / 2).copied()
}

/// The servers' common time.
#[derive(Debug, Default)]
pub struct Clock {
    agreed: watch::Sender<Option<Reading>>,
}

impl Clock {
    /// Now. Before the first comparison that is what this server's own clock says.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.common().unwrap_or_else(clock::now)
    }

    /// Now, if the clocks were compared since the start.
    pub(crate) fn common(&self) -> Option<Millis> {
        self.agreed.borrow().map(by_now)
    }

    /// The clocks were compared, and this is the time.
    pub(crate) fn agree(&self, time: Millis) {
        self.agreed.send_replace(Some((Instant::now(), time)));
    }

    /// Whether the clocks were compared since the start.
    pub(crate) fn is_agreed(&self) -> bool {
        self.agreed.borrow().is_some()
    }

    /// Waits for the first comparison, for a while; without one there is no leader either.
    pub(crate) async fn agreed(&self) {
        if !self.is_agreed() {
            let _ = timeout(FIRST, self.agreed.subscribe().wait_for(Option::is_some)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_that_is_wrong_does_not_move_the_middle() {
        let middle = |clocks: &[u64]| middle(clocks.iter().copied().map(Millis)).map(|time| time.0);
        let (day, now) = (86_400_000, 1_000_000_000);
        assert_eq!(middle(&[now + day, now, now + 3]), Some(now + 3));
        assert_eq!(middle(&[now, now + 3, now - day]), Some(now));
        assert_eq!(middle(&[now + day, now]), Some(now), "time stands still at worst");
        assert_eq!(middle(&[now]), Some(now));
        assert_eq!(middle(&[]), None);
    }

    #[test]
    fn once_agreed_the_own_clock_does_not_matter() {
        let clock = Clock::default();
        assert!(clock::now().since(clock.now()) < 1_000);
        assert_eq!(clock.common(), None);
        clock.agree(Millis(5_000));
        assert!((5_000..6_000).contains(&clock.now().0), "{:?}", clock.now());
    }
}
