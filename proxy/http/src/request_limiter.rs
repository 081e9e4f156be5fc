//! Limits the requests in flight, in all and for each peer, across connections.

use crate::error::{ProxyError, ProxyErrorKind};
use crate::limits::PeerBucket;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the requests in flight.
#[derive(Debug)]
pub struct RequestLimiter {
    max_total: usize,
    max_per_peer: usize,
    total: AtomicUsize,
    by_peer: [AtomicUsize; 256],
}

/// Counts one request until dropped.
#[derive(Debug)]
pub struct RequestPermit<'a> {
    limiter: &'a RequestLimiter,
    peer: PeerBucket,
}

impl RequestLimiter {
    /// A limiter without requests.
    #[must_use]
    pub const fn new(max_total: usize, max_per_peer: usize) -> Self {
        let by_peer = [const { AtomicUsize::new(0) }; 256];
        RequestLimiter { max_total, max_per_peer, total: AtomicUsize::new(0), by_peer }
    }

    /// Admits a request of `peer`.
    ///
    /// # Errors
    /// Fails if the peer, or all peers together, are at their limit.
    pub fn try_acquire(&self, peer: PeerBucket) -> Result<RequestPermit<'_>, ProxyError> {
        let try_increment = |count: &AtomicUsize, limit: usize, scope: &str| {
            let increment = |count: usize| (count < limit).then_some(count + 1);
            count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).map_err(|_| {
                let details = format!("the called proxy has {limit} requests in flight from {scope}");
                ProxyError::new(ProxyErrorKind::ConnectionLimit, &details)
            })
        };
        try_increment(self.peer_count(peer), self.max_per_peer, "this caller")?;
        if let Err(error) = try_increment(&self.total, self.max_total, "all callers") {
            self.peer_count(peer).fetch_sub(1, Ordering::Relaxed);
            return Err(error);
        }
        Ok(RequestPermit { limiter: self, peer })
    }

    fn peer_count(&self, peer: PeerBucket) -> &AtomicUsize {
        &self.by_peer[usize::from(peer.0)]
    }
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.limiter.total.fetch_sub(1, Ordering::Relaxed);
        self.limiter.peer_count(self.peer).fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_limited_for_each_peer_and_in_all() {
        let limiter = RequestLimiter::new(3, 2);
        let acquire = |peer| limiter.try_acquire(PeerBucket(peer));
        let first_peer = [acquire(1).unwrap(), acquire(1).unwrap()];
        assert!(acquire(1).unwrap_err().proxy_status().contains("2 requests in flight from this caller"));
        let _second_peer = acquire(2).unwrap();
        assert!(acquire(2).unwrap_err().proxy_status().contains("3 requests in flight from all callers"));
        drop(first_peer);
        // The refused requests left no count behind.
        let _admitted = [acquire(1).unwrap(), acquire(2).unwrap()];
    }
}
