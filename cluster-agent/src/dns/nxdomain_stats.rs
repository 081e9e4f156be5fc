//! Tracks queries for services that do not exist here: misspelled, or not imported.

use sealane_core::diagnostics::summary::UnknownServiceLookup;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The maximum number of unknown services that are tracked. It bounds the memory, since clients can query any name.
const MAX_TRACKED_SERVICES: usize = 100;
/// The width of one counting bucket.
const BUCKET_PERIOD_MS: u64 = 60_000;
/// How long a query stays in the count.
const COUNT_WINDOW_MS: u64 = 600_000;

/// Query counts per unknown service over the last ten minutes. Time is in monotonic milliseconds.
#[derive(Debug, Default)]
pub struct NxdomainTracker(Mutex<BTreeMap<ServiceKey, QueryCounts>>);

#[derive(Debug, Default)]
struct QueryCounts {
    last: u64,
    /// The start time and count of each bucket.
    buckets: VecDeque<(u64, u64)>,
}

impl NxdomainTracker {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceKey, QueryCounts>> {
        // Ignore lock poisoning: after a panic, at most one count is missing.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a query. At the limit, evicts the least recently queried service.
    pub fn count(&self, service: ServiceKey, now: u64) {
        let mut all = self.lock();
        if all.len() >= MAX_TRACKED_SERVICES && !all.contains_key(&service) {
            let oldest = all.iter().min_by_key(|(_, counts)| counts.last).map(|(service, _)| service.clone());
            if let Some(oldest) = oldest {
                all.remove(&oldest);
            }
        }
        let counts = all.entry(service).or_default();
        counts.last = now;
        match counts.buckets.back_mut() {
            Some((began, count)) if now.saturating_sub(*began) < BUCKET_PERIOD_MS => *count += 1,
            _ => counts.buckets.push_back((now, 1)),
        }
        counts.expire(now);
    }

    /// The unknown services queried in the last ten minutes.
    pub fn report(&self, now: u64) -> Vec<UnknownServiceLookup> {
        let mut all = self.lock();
        all.retain(|_, counts| {
            counts.expire(now);
            !counts.buckets.is_empty()
        });
        let to_report = |(service, counts): (&ServiceKey, &QueryCounts)| UnknownServiceLookup {
            service: service.clone(),
            count: counts.buckets.iter().map(|(_, count)| count).sum(),
            last_ms: now.saturating_sub(counts.last),
        };
        all.iter().map(to_report).collect()
    }
}

impl QueryCounts {
    fn expire(&mut self, now: u64) {
        self.buckets.retain(|(began, _)| now.saturating_sub(*began) < COUNT_WINDOW_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{name}")).unwrap()
    }

    #[test]
    fn queries_are_counted_for_ten_minutes_with_bounded_services() {
        let absent = NxdomainTracker::default();
        for at in 0..20 {
            absent.count(service("cart"), at * BUCKET_PERIOD_MS);
        }
        let now = 19 * BUCKET_PERIOD_MS + 7;
        assert_eq!(
            absent.report(now),
            [UnknownServiceLookup { service: service("cart"), count: 10, last_ms: 7 }]
        );
        for number in 0..2 * MAX_TRACKED_SERVICES {
            absent.count(service(&format!("s{number}")), now + 1);
        }
        let to_report = absent.report(now + 1);
        assert_eq!(to_report.len(), MAX_TRACKED_SERVICES);
        assert!(
            !to_report.iter().any(|counts| counts.service == service("cart")),
            "it was asked for longest ago"
        );
        assert!(absent.report(now + 1 + COUNT_WINDOW_MS).is_empty());
    }
}
