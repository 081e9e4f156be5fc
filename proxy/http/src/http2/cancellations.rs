//! Finds the client connections that cancel many requests.
//!
//! Servers end a connection with too many resets (rapid reset), and all calls on it fail. So such a client gets upstream
//! connections that carry no other client's streams.

use crate::pool::http2::ConnectionOwner;
use std::sync::atomic::{AtomicU32, Ordering};

/// What a cancellation adds to the score. A completed request subtracts 1.
const CANCELLATION_SCORE: u32 = 16;
/// From this score on a client is isolated. The `h2` library ends a connection after 20 resets in a burst.
const ISOLATION_SCORE: u32 = 8 * CANCELLATION_SCORE;
const MAX_SCORE: u32 = 8 * ISOLATION_SCORE;

/// The recent cancellations of one client connection. Only that connection's task uses it.
#[derive(Default)]
pub(super) struct CancellationScore(AtomicU32);

impl CancellationScore {
    fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn record_cancelled(&self) {
        self.0.store((self.get() + CANCELLATION_SCORE).min(MAX_SCORE), Ordering::Relaxed);
    }

    pub(super) fn record_completed(&self) {
        self.0.store(self.get().saturating_sub(1), Ordering::Relaxed);
    }

    /// The owner of the upstream connections that the client may use. The score's address identifies the client.
    pub(super) fn owner(&self) -> ConnectionOwner {
        if self.get() < ISOLATION_SCORE {
            ConnectionOwner::SHARED
        } else {
            ConnectionOwner(std::ptr::from_ref(self).addr())
        }
    }
}
