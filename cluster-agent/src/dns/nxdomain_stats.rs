//! Tracks queries for services that do not exist here: misspelled, or not imported.

use sealane_core::diagnostics::summary::Unknown;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Bounds the memory, since clients can query any name.
const MOST: usize = 100;
/// The width of one counting bucket.
const STEP: u64 = 60_000;
/// How long a query stays in the count.
const KEPT: u64 = 600_000;

/// Query counts per unknown service over the last ten minutes. Time is in monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Absent(Mutex<BTreeMap<ServiceKey, Asked>>);

#[derive(Debug, Default)]
struct Asked {
    last: u64,
    /// The start time and count of each bucket.
    steps: VecDeque<(u64, u64)>,
}

impl Absent {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceKey, Asked>> {
        // Ignore lock poisoning: after a panic, at most one count is missing.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a query. At the limit, evicts the least recently queried service.
    pub fn count(&self, service: ServiceKey, now: u64) {
        let mut all = self.lock();
        if all.len() >= MOST && !all.contains_key(&service) {
            let oldest = all.iter().min_by_key(|(_, asked)| asked.last).map(|(service, _)| service.clone());
            if let Some(oldest) = oldest {
                all.remove(&oldest);
            }
        }
        let asked = all.entry(service).or_default();
        asked.last = now;
        match asked.steps.back_mut() {
            Some((began, count)) if now.saturating_sub(*began) < STEP => *count += 1,
            _ => asked.steps.push_back((now, 1)),
        }
        asked.forget(now);
    }

    /// The unknown services queried in the last ten minutes.
    pub fn told(&self, now: u64) -> Vec<Unknown> {
        let mut all = self.lock();
        all.retain(|_, asked| {
            asked.forget(now);
            !asked.steps.is_empty()
        });
        let told = |(service, asked): (&ServiceKey, &Asked)| Unknown {
            service: service.clone(),
            count: asked.steps.iter().map(|(_, count)| count).sum(),
            last_ms: now.saturating_sub(asked.last),
        };
        all.iter().map(told).collect()
    }
}

impl Asked {
    fn forget(&mut self, now: u64) {
        self.steps.retain(|(began, _)| now.saturating_sub(*began) < KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{name}")).unwrap()
    }

    #[test]
    fn questions_are_counted_for_ten_minutes_and_of_few_services() {
        let absent = Absent::default();
        for at in 0..20 {
            absent.count(service("cart"), at * STEP);
        }
        let now = 19 * STEP + 7;
        assert_eq!(absent.told(now), [Unknown { service: service("cart"), count: 10, last_ms: 7 }]);
        for number in 0..2 * MOST {
            absent.count(service(&format!("s{number}")), now + 1);
        }
        let told = absent.told(now + 1);
        assert_eq!(told.len(), MOST);
        assert!(!told.iter().any(|asked| asked.service == service("cart")), "it was asked for longest ago");
        assert!(absent.told(now + 1 + KEPT).is_empty());
    }
}
