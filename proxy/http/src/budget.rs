//! The buffer budget: one limit for the large heads, HTTP/1 buffers and replay copies of all connections of the process.
//!
//! Each buffer has [`FREE_BYTES`] outside the budget. So an ordinary request touches no shared state, and passes even while
//! the budget is exhausted. A remote peer gets only a share of the budget.

use crate::error::{ProxyError, ProxyErrorKind};
use crate::fair_share::SharedLimit;
use crate::limits::PeerBucket;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size up to which a buffer needs no reservation.
pub(crate) const FREE_BYTES: usize = 16 * 1024;
/// The limit for all reservations.
const MAX_RESERVED_BYTES: usize = 64 * 1024 * 1024;
/// A reservation grows by doubling, but by no more than this.
const MAX_STEP_BYTES: usize = 32 * 1024;

/// The limit for the reservations of one [`PeerBucket`].
const MAX_PEER_BYTES: usize = MAX_RESERVED_BYTES / 4;

/// The sums of all reservations, and of those of each peer bucket.
struct Reserved {
    total: AtomicUsize,
    by_peer: [AtomicUsize; 256],
}

impl Reserved {
    const fn new() -> Self {
        Reserved { total: AtomicUsize::new(0), by_peer: [const { AtomicUsize::new(0) }; 256] }
    }
}

#[cfg(not(test))]
fn reserved() -> &'static Reserved {
    static RESERVED: Reserved = Reserved::new();
    &RESERVED
}

/// Each test runs on one thread, and has a budget of its own.
#[cfg(test)]
fn reserved() -> &'static Reserved {
    thread_local!(static RESERVED: &'static Reserved = Box::leak(Box::new(Reserved::new())));
    RESERVED.with(|reserved| *reserved)
}

fn peer_sum(peer: PeerBucket) -> &'static AtomicUsize {
    &reserved().by_peer[peer.index()]
}

fn try_add(sum: &AtomicUsize, more: usize, limit: usize) -> bool {
    let add = |sum: usize| Some(sum + more).filter(|sum| *sum <= limit);
    sum.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
}

/// Counts bytes that are already in the total against a peer's share.
fn try_charge(peer: Option<PeerBucket>, bytes: usize) -> bool {
    let limit = SharedLimit { total: MAX_RESERVED_BYTES, per_peer: MAX_PEER_BYTES };
    let share = limit.fair_share(reserved().total.load(Ordering::Relaxed));
    peer.is_none_or(|peer| try_add(peer_sum(peer), bytes, share))
}

/// What a buffer is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A head. Without room for it, its request fails.
    Head,
    /// A replay copy or read-ahead, which a request can do without. These get only half of the budget.
    Optional,
    /// An incomplete gRPC message that is held back. These get only a quarter, so that they displace no replay copy.
    GrpcMessage,
}

/// One buffer's share of the budget, until dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    bytes: usize,
    peer: Option<PeerBucket>,
}

impl Reservation {
    /// An empty reservation that also counts against a peer's share.
    pub(crate) fn new(peer: Option<PeerBucket>) -> Self {
        Reservation { bytes: 0, peer }
    }

    /// How many bytes the buffer may hold.
    pub(crate) fn capacity(&self) -> usize {
        FREE_BYTES + self.bytes
    }

    /// Grows until the buffer may hold `bytes`; false if the budget is exhausted.
    pub(crate) fn try_cover(&mut self, bytes: usize, purpose: Purpose) -> bool {
        let mut capacity = self.capacity();
        while capacity < bytes {
            capacity += capacity.min(MAX_STEP_BYTES);
        }
        capacity == self.capacity() || self.try_grow(capacity - self.capacity(), purpose)
    }

    fn try_grow(&mut self, more: usize, purpose: Purpose) -> bool {
        let limit = match purpose {
            Purpose::Head => MAX_RESERVED_BYTES,
            Purpose::Optional => MAX_RESERVED_BYTES / 2,
            Purpose::GrpcMessage => MAX_RESERVED_BYTES / 4,
        };
        if !try_add(&reserved().total, more, limit) {
            return false;
        }
        if !try_charge(self.peer, more) {
            reserved().total.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.bytes += more;
        true
    }

    /// Moves the reservation to another peer's share; false if that has no room. An empty one always moves.
    pub(crate) fn try_transfer(&mut self, to: Option<PeerBucket>) -> bool {
        if self.bytes > 0 && to != self.peer {
            if !try_charge(to, self.bytes) {
                return false;
            }
            if let Some(from) = self.peer {
                peer_sum(from).fetch_sub(self.bytes, Ordering::Relaxed);
            }
        }
        self.peer = to;
        true
    }

    /// Returns the reserved bytes to the budget.
    pub(crate) fn release(&mut self) {
        if self.bytes > 0 {
            for sum in self.peer.map(peer_sum).into_iter().chain([&reserved().total]) {
                sum.fetch_sub(self.bytes, Ordering::Relaxed);
            }
            self.bytes = 0;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

/// The error for a head that the budget has no room for.
pub(crate) fn exhausted() -> ProxyError {
    let (mib, share, kib) = (MAX_RESERVED_BYTES >> 20, MAX_PEER_BYTES >> 20, FREE_BYTES >> 10);
    let details = format!(
        "the proxy's buffer budget ({mib} MiB, {share} MiB for each peer) is exhausted, so it takes no head or buffered body above {kib} KiB"
    );
    ProxyError::new(ProxyErrorKind::MemoryLimit, &details)
}

/// For tests: reserves the free part of the budget, except for `left` bytes.
#[cfg(test)]
pub(crate) fn exhaust(left: usize) -> Reservation {
    let mut reservation = Reservation::default();
    assert!(
        reservation
            .try_grow(MAX_RESERVED_BYTES - reserved().total.load(Ordering::Relaxed) - left, Purpose::Head)
    );
    reservation
}

/// For tests: the sum of all reservations.
#[cfg(test)]
pub(crate) fn reserved_bytes() -> usize {
    reserved().total.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_peers_leave_room_for_the_head_of_another() {
        let head = |peer| {
            let mut reservation = Reservation::new(Some(PeerBucket(peer)));
            reservation.try_cover(2 * FREE_BYTES, Purpose::Head).then_some(reservation)
        };
        let _flood: Vec<_> = (0..10_000).map(|n| head(n % 10)).collect();
        assert!(head(0).is_none() && head(10).is_some());
    }

    #[test]
    fn replay_copies_leave_half_of_the_budget_to_heads() {
        let _others = exhaust(MAX_RESERVED_BYTES / 2);
        let mut reservation = Reservation::default();
        assert!(reservation.try_cover(FREE_BYTES, Purpose::Optional));
        assert!(!reservation.try_cover(FREE_BYTES + 1, Purpose::Optional));
        assert!(reservation.try_cover(FREE_BYTES + 1, Purpose::Head));
    }
}
