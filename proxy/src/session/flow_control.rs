//! Adjusts the flow control window of a session's streams. It shrinks while the peer's streams buffer much unread data.
//!
//! The peer applies a new size to open streams too. Those with more in flight send nothing until that is read.

use super::memory_budget::{Heavy, Held};
use super::{NARROW, WINDOW};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The retry delay while the peer has not acknowledged the last size.
const AGAIN: Duration = Duration::from_millis(100);

/// Decides the stream window size of one session.
#[derive(Debug)]
pub(crate) struct Windows {
    heavy: watch::Receiver<Heavy>,
    peer: Arc<str>,
    /// The size last announced to the peer.
    told: u32,
    /// The earliest time to announce another size.
    from: Instant,
}

impl Windows {
    /// Starts with the default size for a session with this peer.
    pub(crate) fn of(held: &Held, peer: Arc<str>) -> Self {
        Windows { heavy: held.heavy(), peer, told: WINDOW, from: Instant::now() }
    }

    fn wanted(&mut self) -> u32 {
        let is_heavy = self.heavy.borrow_and_update().contains_key(&self.peer);
        if is_heavy { NARROW } else { WINDOW }
    }

    /// Waits until another size should be announced, and returns it.
    pub(crate) async fn due(mut self) -> (Self, u32) {
        sleep_until(self.from).await;
        loop {
            let wanted = self.wanted();
            if wanted != self.told {
                return (self, wanted);
            }
            if self.heavy.changed().await.is_err() {
                // The proxy is shutting down.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records whether h2 accepted the size. It accepts none until the peer has acknowledged the last one.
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
