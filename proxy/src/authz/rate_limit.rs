//! The rate limits of a TrafficPolicy at the called side: token buckets for one port of one pod. The caller passes the time.
//!
//! A bucket holds the requests of one second. So a bucket that has rested for a second equals a new one, and can be dropped.

use sealane_proto::agent::v1 as wire;
use sealane_runtime::rate_limit::TokenBucket;
use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The most callers with their own bucket in one limiter. Further callers share one bucket until others have rested.
const MAX_CALLERS: usize = 4_096;
/// The same for the client addresses of a Gateway. A full table takes about 10 MiB.
const MAX_GATEWAY_CLIENTS: usize = 50_000;
/// The time in which an empty bucket fills, and the least time between two sweeps.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// The requests a second that one port of a pod accepts. 0 means no limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RateLimit {
    /// The TrafficPolicy's namespace and name.
    pub(crate) policy: String,
    /// The limit for all callers together.
    pub(crate) requests_per_second: u32,
    /// The limit for each caller identity.
    pub(crate) per_caller: u32,
}

impl RateLimit {
    /// Converts from the wire form; `None` if nothing is limited.
    pub(crate) fn from_wire(message: Option<wire::RateLimit>) -> Option<Arc<Self>> {
        let wire::RateLimit { policy, requests_per_second, per_caller } = message?;
        (requests_per_second > 0 || per_caller > 0)
            .then(|| Arc::new(RateLimit { policy, requests_per_second, per_caller }))
    }
}

/// Which limit a request exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitExceeded {
    /// The limit for all callers together.
    Total,
    /// The caller's own limit.
    PerCaller,
}

/// The buckets of one limit at one port of a pod.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The configured rates.
    pub(crate) limit: Arc<RateLimit>,
    buckets: Mutex<Buckets>,
}

#[derive(Debug)]
struct Buckets {
    total: TokenBucket,
    callers: HashMap<Arc<str>, TokenBucket>,
    max_callers: usize,
    /// The bucket of the callers that do not fit into the table.
    overflow: TokenBucket,
    swept: Instant,
    used: Instant,
}

fn full_bucket(rate: u32, now: Instant) -> TokenBucket {
    TokenBucket::new(rate.into(), rate.into(), now)
}

impl RateLimiter {
    fn new(limit: Arc<RateLimit>, now: Instant) -> Self {
        let (total, overflow) =
            (full_bucket(limit.requests_per_second, now), full_bucket(limit.per_caller, now));
        let buckets = Buckets {
            total,
            callers: HashMap::new(),
            max_callers: MAX_CALLERS,
            overflow,
            swept: now,
            used: now,
        };
        RateLimiter { limit, buckets: Mutex::new(buckets) }
    }

    fn buckets(&self) -> std::sync::MutexGuard<'_, Buckets> {
        // Ignore poisoning: after a panic at most one token is wrong.
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one request. A refused request takes no token, so a caller above its own limit does not drain the total.
    ///
    /// # Errors
    /// Fails if a bucket is empty.
    pub(crate) fn try_acquire(&self, caller: &Arc<str>, now: Instant) -> Result<(), LimitExceeded> {
        let RateLimit { requests_per_second, per_caller, .. } = *self.limit;
        let buckets = &mut *self.buckets();
        // Another thread may have passed a later time first. A bucket whose time went back would refill twice.
        let now = now.max(buckets.used);
        buckets.used = now;
        if requests_per_second > 0 && buckets.total.available(now) < 1.0 {
            return Err(LimitExceeded::Total);
        }
        if per_caller > 0 && !buckets.of_caller(caller, per_caller, now).try_acquire(now) {
            return Err(LimitExceeded::PerCaller);
        }
        buckets.total.try_acquire(now);
        Ok(())
    }
}

impl Buckets {
    fn of_caller(&mut self, caller: &Arc<str>, rate: u32, now: Instant) -> &mut TokenBucket {
        if !self.callers.contains_key(caller) {
            if now.duration_since(self.swept) >= REFILL_INTERVAL {
                self.swept = now;
                self.callers.retain(|_, bucket| bucket.available(now) < f64::from(rate));
            }
            if self.callers.len() < self.max_callers {
                self.callers.insert(Arc::clone(caller), full_bucket(rate, now));
            }
        }
        self.callers.get_mut(caller).unwrap_or(&mut self.overflow)
    }
}

/// All limiters of a proxy. They outlive connections and configuration changes, so neither refills a bucket.
#[derive(Debug, Default)]
pub(crate) struct RateLimiterRegistry(Mutex<RegistryState>);

#[derive(Debug, Default)]
struct RegistryState {
    limiters: BTreeMap<(SocketAddr, Arc<RateLimit>), Arc<RateLimiter>>,
    swept: Option<Instant>,
}

impl RateLimiterRegistry {
    /// The limiter that all listeners of a Gateway share.
    pub(crate) fn of_gateway(&self, limit: &Arc<RateLimit>, now: Instant) -> Arc<RateLimiter> {
        let limiter = self.get((Ipv4Addr::UNSPECIFIED, 0).into(), limit, now);
        limiter.buckets().max_callers = MAX_GATEWAY_CLIENTS;
        limiter
    }

    /// The limiter for this limit at an application's port.
    pub(crate) fn get(
        &self,
        application: SocketAddr,
        limit: &Arc<RateLimit>,
        now: Instant,
    ) -> Arc<RateLimiter> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let has_rested = |since: Instant| now.duration_since(since) >= REFILL_INTERVAL;
        if state.swept.is_none_or(has_rested) {
            state.swept = Some(now);
            state
                .limiters
                .retain(|_, limiter| Arc::strong_count(limiter) > 1 || !has_rested(limiter.buckets().used));
        }
        let entry = state.limiters.entry((application, Arc::clone(limit)));
        Arc::clone(entry.or_insert_with(|| Arc::new(RateLimiter::new(Arc::clone(limit), now))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(requests_per_second: u32, per_caller: u32) -> Arc<RateLimit> {
        Arc::new(RateLimit { policy: "shop/cart".to_owned(), requests_per_second, per_caller })
    }

    /// How many of 100 requests pass.
    fn passing(limiter: &RateLimiter, caller: &str, now: Instant) -> usize {
        (0..100).filter(|_| limiter.try_acquire(&caller.into(), now).is_ok()).count()
    }

    #[test]
    fn caller_above_its_limit_leaves_the_rest_to_others() {
        let start = Instant::now();
        let limiter = RateLimiter::new(limit(10, 4), start);
        assert_eq!(passing(&limiter, "a", start), 4);
        assert_eq!(limiter.try_acquire(&"a".into(), start), Err(LimitExceeded::PerCaller));
        assert_eq!(["b", "c", "d"].map(|caller| passing(&limiter, caller, start)), [4, 2, 0]);
        assert_eq!(limiter.try_acquire(&"d".into(), start), Err(LimitExceeded::Total));
        let later = start + Duration::from_millis(500);
        assert_eq!(["a", "d"].map(|caller| passing(&limiter, caller, later)), [2, 3]);
    }

    #[test]
    fn either_limit_works_alone() {
        let now = Instant::now();
        for (limit, expected) in [(limit(5, 0), [5, 0]), (limit(0, 5), [5, 5])] {
            let limiter = RateLimiter::new(limit, now);
            assert_eq!(["a", "b"].map(|caller| passing(&limiter, caller, now)), expected);
        }
    }

    #[test]
    fn callers_beyond_the_table_share_one_bucket_until_others_rest() {
        let start = Instant::now();
        let limiter = RateLimiter::new(limit(0, 2), start);
        (0..MAX_CALLERS).for_each(|n| limiter.try_acquire(&n.to_string().into(), start).unwrap());
        assert_eq!(["a", "b", "0"].map(|caller| passing(&limiter, caller, start)), [2, 0, 1]);
        assert_eq!(limiter.buckets().callers.len(), MAX_CALLERS);
        assert_eq!(["a", "b"].map(|caller| passing(&limiter, caller, start + REFILL_INTERVAL)), [2, 2]);
        assert_eq!(limiter.buckets().callers.len(), 2);
    }

    #[test]
    fn registry_keeps_a_limiter_while_it_is_held_or_not_full() {
        let (registry, start) = (RateLimiterRegistry::default(), Instant::now());
        let get = |port, ms| {
            registry.get(([127, 0, 0, 1], port).into(), &limit(3, 0), start + Duration::from_millis(ms))
        };
        assert_eq!([80, 80, 81].map(|port| passing(&get(port, 0), "a", start)), [3, 0, 3]);
        let _held = get(82, 0);
        assert_eq!(passing(&get(81, 900), "a", start + Duration::from_millis(900)), 2);
        get(83, 1_000);
        let ports: Vec<u16> = registry.0.lock().unwrap().limiters.keys().map(|(at, _)| at.port()).collect();
        assert_eq!(ports, [81, 82, 83]);
    }
}
