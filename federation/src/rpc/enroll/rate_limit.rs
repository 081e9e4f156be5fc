//! Rate limits join attempts per source address, so that one abusive source starves no other.

use sealane_runtime::rate_limit::TokenBucket;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

/// The burst size of each source address's token bucket for join attempts. The bucket refills at `JOINS_PER_SECOND`.
const JOIN_BURST: f64 = 50.0;
const JOINS_PER_SECOND: f64 = 20.0;
/// Maximum number of source addresses that the join rate limiter tracks. A source that is idle for a few seconds has a full
/// bucket and needs no entry.
const MAX_TRACKED_SOURCES: usize = 4_096;

/// A token bucket per source.
#[derive(Debug, Default)]
pub(super) struct JoinRateLimiter(BTreeMap<IpAddr, TokenBucket>);

impl JoinRateLimiter {
    /// Takes a token from the source's bucket. Returns whether there was one.
    pub(super) fn admit(&mut self, source: IpAddr, now: Instant) -> bool {
        if !self.0.contains_key(&source) {
            self.evict(now);
        }
        self.0.entry(source).or_insert(TokenBucket::new(JOIN_BURST, JOINS_PER_SECOND, now)).try_acquire(now)
    }

    /// If the number of tracked sources is at its limit, evicts all full buckets, then the fullest remaining ones.
    fn evict(&mut self, now: Instant) {
        if self.0.len() < MAX_TRACKED_SOURCES {
            return;
        }
        self.0.retain(|_, bucket| bucket.available(now) < JOIN_BURST);
        while self.0.len() >= MAX_TRACKED_SOURCES {
            let left = |bucket: &TokenBucket| bucket.available(now);
            let fullest = self.0.iter().max_by(|(_, a), (_, b)| left(a).total_cmp(&left(b)));
            let Some(fullest) = fullest.map(|(source, _)| *source) else { return };
            self.0.remove(&fullest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use std::time::Duration;

    fn source(n: u32) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + n).into()
    }

    #[test]
    fn rate_limit_is_per_source() {
        let (mut rates, now) = (JoinRateLimiter::default(), Instant::now());
        let admitted = (0..1_000).filter(|_| rates.admit(source(1), now)).count();
        assert_eq!(admitted, 50);
        assert!(rates.admit(source(2), now));
        let later = now + Duration::from_secs(1);
        assert_eq!((0..1_000).filter(|_| rates.admit(source(1), later)).count(), 20);
        let rested = now + Duration::from_secs(60);
        assert_eq!((0..1_000).filter(|_| rates.admit(source(1), rested)).count(), 50);
    }

    #[test]
    fn tracked_sources_are_bounded_and_busiest_is_kept() {
        let (mut rates, now) = (JoinRateLimiter::default(), Instant::now());
        while rates.admit(source(0), now) {}
        for n in 1..MAX_TRACKED_SOURCES as u32 + 1_000 {
            assert!(rates.admit(source(n), now));
        }
        assert_eq!(rates.0.len(), MAX_TRACKED_SOURCES);
        assert!(!rates.admit(source(0), now));
    }
}
