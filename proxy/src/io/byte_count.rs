//! Counts the bytes of one connection.

use prometheus_client::metrics::counter::Counter;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The bytes of one connection, as it moves them.
#[derive(Debug)]
pub(crate) struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
    /// When the other side had said all that it will say, in milliseconds.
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

    /// Bytes went from the side that is nearer to the application (in a gateway: that dialled) to the other.
    pub(crate) fn sent(&self, n: usize) {
        self.sent.fetch_add(n as u64, Ordering::Relaxed);
        self.all_sent.inc_by(n as u64);
    }

    /// Bytes came back.
    pub(crate) fn received(&self, n: usize) {
        self.received.fetch_add(n as u64, Ordering::Relaxed);
        self.all_received.inc_by(n as u64);
    }

    /// The other side ended its direction: it said all, or it gave up.
    pub(crate) fn heard_all(&self) {
        self.heard_all.get_or_init(now_ms);
    }

    /// Sent and received so far.
    pub(crate) fn so_far(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.received.load(Ordering::Relaxed))
    }
}
