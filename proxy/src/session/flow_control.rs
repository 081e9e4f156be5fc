//! Adjusts the flow control window of a session's streams. It shrinks while the peer's streams buffer much unread data.
//!
//! The peer applies a new window size to open streams too. A stream with more data in flight than the new window sends
//! nothing until that data is read.

use super::memory_budget::{HeavyPeers, MemoryBudget};
use super::{REDUCED_WINDOW_SIZE, STREAM_WINDOW_SIZE};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The delay before retrying a window size change while the peer has not acknowledged the previous SETTINGS frame.
const SETTINGS_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Decides the stream window size of one session.
#[derive(Debug)]
pub(crate) struct WindowSizer {
    heavy: watch::Receiver<HeavyPeers>,
    peer: Arc<str>,
    /// The stream window size last announced to the peer.
    announced: u32,
    /// The earliest time to announce another stream window size.
    not_before: Instant,
}

impl WindowSizer {
    /// Creates the window sizer for a session with this peer, starting at the default stream window size.
    pub(crate) fn of(budget: &MemoryBudget, peer: Arc<str>) -> Self {
        WindowSizer { heavy: budget.heavy(), peer, announced: STREAM_WINDOW_SIZE, not_before: Instant::now() }
    }

    fn wanted(&mut self) -> u32 {
        let is_heavy = self.heavy.borrow_and_update().contains_key(&self.peer);
        if is_heavy { REDUCED_WINDOW_SIZE } else { STREAM_WINDOW_SIZE }
    }

    /// Waits until another stream window size should be announced, and returns it.
    pub(crate) async fn next_change(mut self) -> (Self, u32) {
        sleep_until(self.not_before).await;
        loop {
            let wanted = self.wanted();
            if wanted != self.announced {
                return (self, wanted);
            }
            if self.heavy.changed().await.is_err() {
                // The proxy is shutting down.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records whether h2 accepted the new window size. It accepts none until the peer has acknowledged the previous one.
    pub(crate) fn record_result(mut self, size: u32, result: Result<(), h2::Error>) -> Self {
        match result {
            Ok(()) => self.announced = size,
            Err(_) => self.not_before = Instant::now() + SETTINGS_RETRY_DELAY,
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn windows_are_small_while_their_peer_is_heavy() {
        let budget = MemoryBudget::default();
        let windows = WindowSizer::of(&budget, "a".into());
        budget.set_heavy_for_test(&["a", "b"]);
        let (windows, size) = windows.next_change().await;
        assert_eq!(size, REDUCED_WINDOW_SIZE);
        budget.set_heavy_for_test(&["b"]);
        let (windows, size) = windows.record_result(size, Ok(())).next_change().await;
        assert_eq!(size, STREAM_WINDOW_SIZE);
        let is_due =
            tokio::time::timeout(SETTINGS_RETRY_DELAY, windows.record_result(size, Ok(())).next_change())
                .await;
        assert!(is_due.is_err());
    }
}
