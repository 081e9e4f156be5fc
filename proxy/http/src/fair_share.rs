//! Keeps the last quarter of a shared limit for the peers that use little of it.
//!
//! A fixed limit for each peer lets a few peers use up the total. Here a peer's limit shrinks with the room that is left, so that
//! takes hundreds of peers. Nothing that was admitted is ended.

const RESERVE_DIVISOR: usize = 4;
const FREE_SHARE_DIVISOR: usize = 64;

/// A limit on connections, requests or bytes that peers share.
#[derive(Debug, Clone, Copy)]
pub struct SharedLimit {
    /// The limit for all peers together.
    pub total: usize,
    /// The limit for one peer. If it is not below the total, nothing is reserved.
    pub per_peer: usize,
}

impl SharedLimit {
    /// The limit for one peer while all peers together hold `used`.
    #[must_use]
    pub fn fair_share(self, used: usize) -> usize {
        let free = self.total.saturating_sub(used);
        if free > self.total / RESERVE_DIVISOR || self.per_peer >= self.total {
            return self.per_peer;
        }
        (free / FREE_SHARE_DIVISOR).max(1).min(self.per_peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_hundreds_of_peers_to_use_up_the_total() {
        let (limit, mut used) = (SharedLimit { total: 10_000, per_peer: 1_000 }, 0);
        assert_eq!([0, 7_499, 7_500, 9_999].map(|used| limit.fair_share(used)), [1_000, 1_000, 39, 1]);
        for _ in 0..300 {
            used += (0..limit.total).take_while(|held| *held < limit.fair_share(used + held)).count();
        }
        assert!(used < limit.total, "{used}");
        assert_eq!(SharedLimit { per_peer: 10_000, ..limit }.fair_share(9_999), 10_000);
    }
}
