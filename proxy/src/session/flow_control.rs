//! How much each stream of a session may send before it was read: less while the session's peer holds much.
//!
//! The far end applies a new size to open streams, too. Those with more on their way send nothing until that was read.

use super::memory_budget::{Heavy, Held};
use super::{NARROW, WINDOW};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How long a far end has time that did not confirm the last size yet.
const AGAIN: Duration = Duration::from_millis(100);

/// The windows of one session's streams.
#[derive(Debug)]
pub(crate) struct Windows {
    heavy: watch::Receiver<Heavy>,
    peer: Arc<str>,
    /// What the far end was told last.
    told: u32,
    /// When it may be told another size.
    from: Instant,
}

impl Windows {
    /// Of a session with this peer, which begins with the usual size.
    pub(crate) fn of(held: &Held, peer: Arc<str>) -> Self {
        Windows { heavy: held.heavy(), peer, told: WINDOW, from: Instant::now() }
    }

    fn wanted(&mut self) -> u32 {
        let is_heavy = self.heavy.borrow_and_update().contains_key(&self.peer);
        if is_heavy { NARROW } else { WINDOW }
    }

    /// Waits until the far end should be told another size, and says which.
    pub(crate) async fn due(mut self) -> (Self, u32) {
        sleep_until(self.from).await;
        loop {
            let wanted = self.wanted();
            if wanted != self.told {
                return (self, wanted);
            }
            if self.heavy.changed().await.is_err() {
                // The proxy ends.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Notes whether the HTTP/2 library took the size. It takes none before the far end confirmed the last one.
    pub(crate) fn tried(mut self, size: u32, result: Result<(), h2::Error>) -> Self {
        match result {
            Ok(()) => self.told = size,
            Err(_) => self.from = Instant::now() + AGAIN,
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn windows_are_small_for_as_long_as_their_peer_holds_much() {
        let held = Held::default();
        let windows = Windows::of(&held, "a".into());
        held.believe_heavy(&["a", "b"]);
        let (windows, size) = windows.due().await;
        assert_eq!(size, NARROW);
        held.believe_heavy(&["b"]);
        let (windows, size) = windows.tried(size, Ok(())).due().await;
        assert_eq!(size, WINDOW);
        let is_due = tokio::time::timeout(AGAIN, windows.tried(size, Ok(())).due()).await;
        assert!(is_due.is_err());
    }
}
