//! Counts the bytes of one connection.

use prometheus_client::metrics::counter::Counter;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The live byte counters of one connection.
#[derive(Debug)]
pub(crate) struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
    /// When the peer sent EOF, in milliseconds.
    heard_all: OnceLock<u64>,
    all_sent: Counter,
    all_received: Counter,
}

impl Traffic {
    /// Starts at zero, and also adds every byte to these metrics.
    pub(crate) fn new(all_sent: Counter, all_received: Counter) -> Self {
        let (sent, received) = (AtomicU64::new(0), AtomicU64::new(0));
        Traffic { sent, received, heard_all: OnceLock::new(), all_sent, all_received }
    }

    /// When the other side ended its direction, in milliseconds.
    pub(crate) fn eof_at(&self) -> Option<u64> {
        self.heard_all.get().copied()
    }

    /// Counts bytes from the application's side (in a gateway: the client's side) to the other side.
    pub(crate) fn sent(&self, n: usize) {
        self.sent.fetch_add(n as u64, Ordering::Relaxed);
        self.all_sent.inc_by(n as u64);
    }

    /// Counts bytes in the opposite direction.
    pub(crate) fn received(&self, n: usize) {
        self.received.fetch_add(n as u64, Ordering::Relaxed);
        self.all_received.inc_by(n as u64);
    }

    /// Records that the peer closed its direction, because it finished or gave up.
    pub(crate) fn heard_all(&self) {
        self.heard_all.get_or_init(now_ms);
    }

    /// The bytes sent and received so far.
    pub(crate) fn so_far(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.received.load(Ordering::Relaxed))
    }
}
