//! The buffer budget: one limit for the large heads, HTTP/1 buffers and replay copies of all connections of the process.
//!
//! Each buffer has [`FREE_BYTES`] outside the budget. So an ordinary request touches no shared state, and passes even while
//! the budget is exhausted.

use crate::error::{ProxyError, ProxyErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size up to which a buffer needs no reservation.
pub(crate) const FREE_BYTES: usize = 16 * 1024;
/// The limit for all reservations.
const MAX_RESERVED_BYTES: usize = 64 * 1024 * 1024;
/// A reservation grows by doubling, but by no more than this.
const MAX_STEP_BYTES: usize = 32 * 1024;

/// The sum of all reservations.
#[cfg(not(test))]
fn reserved() -> &'static AtomicUsize {
    static RESERVED: AtomicUsize = AtomicUsize::new(0);
    &RESERVED
}

/// Each test runs on one thread, and has a budget of its own.
#[cfg(test)]
fn reserved() -> &'static AtomicUsize {
    thread_local!(static RESERVED: &'static AtomicUsize = Box::leak(Box::default()));
    RESERVED.with(|reserved| *reserved)
}

/// What a buffer is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A head. Without room for it, its request fails.
    Head,
    /// A replay copy or read-ahead, which a request can do without. These get only half of the budget.
    Optional,
}

/// One buffer's share of the budget, until dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation(usize);

impl Reservation {
    /// How many bytes the buffer may hold.
    pub(crate) fn capacity(&self) -> usize {
        FREE_BYTES + self.0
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
        };
        let add = |sum: usize| Some(sum + more).filter(|sum| *sum <= limit);
        let is_granted = reserved().fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.0 += if is_granted { more } else { 0 };
        is_granted
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.0 > 0 {
            reserved().fetch_sub(self.0, Ordering::Relaxed);
        }
    }
}

/// The error for a head that the budget has no room for.
pub(crate) fn exhausted() -> ProxyError {
    let (mib, kib) = (MAX_RESERVED_BYTES >> 20, FREE_BYTES >> 10);
    let details =
        format!("the proxy's buffer budget of {mib} MiB is exhausted, so it takes no head above {kib} KiB");
    ProxyError::new(ProxyErrorKind::MemoryLimit, &details)
}

/// For tests: reserves the free part of the budget, except for `left` bytes.
#[cfg(test)]
pub(crate) fn exhaust(left: usize) -> Reservation {
    let mut reservation = Reservation::default();
    assert!(
        reservation.try_grow(MAX_RESERVED_BYTES - reserved().load(Ordering::Relaxed) - left, Purpose::Head)
    );
    reservation
}

/// For tests: the sum of all reservations.
#[cfg(test)]
pub(crate) fn reserved_bytes() -> usize {
    reserved().load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_copies_leave_half_of_the_budget_to_heads() {
        let _others = exhaust(MAX_RESERVED_BYTES / 2);
        let mut reservation = Reservation::default();
        assert!(reservation.try_cover(FREE_BYTES, Purpose::Optional));
        assert!(!reservation.try_cover(FREE_BYTES + 1, Purpose::Optional));
        assert!(reservation.try_cover(FREE_BYTES + 1, Purpose::Head));
    }
}
