//! Bounded counters of connections and failures, for any number of services and clusters.

use super::{Failure, Reason, Side, Traffic, WAITED_US, short};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of services counted individually.
const SERVICES: usize = 200;
/// Maximum number of (service, cluster) pairs.
const PAIRS: usize = 500;
/// Maximum number of distinct failures tracked.
const FAILURES: usize = 200;
/// The sliding window of failure counts.
const MINUTE: u64 = 60_000;
/// The width of one bucket in the sliding window.
const STEP: u64 = 5_000;

impl Traffic {
    /// Creates zeroed counters.
    #[must_use]
    pub fn none(service: Option<ServiceKey>, side: Side, cluster: Option<ClusterName>) -> Self {
        let waited = [0; WAITED_US.len() + 1];
        Traffic { service, side, cluster, connections: 0, failures: 0, sent: 0, received: 0, waited }
    }

    /// Records a connect latency in microseconds.
    pub fn waited(&mut self, us: u64) {
        let at = WAITED_US.partition_point(|bound| *bound < us);
        if let Some(count) = self.waited.get_mut(at) {
            *count = count.saturating_add(1);
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Traffic) {
        let ours = [&mut self.connections, &mut self.failures, &mut self.sent, &mut self.received];
        let theirs = [other.connections, other.failures, other.sent, other.received];
        let all = ours.into_iter().zip(theirs).chain(self.waited.iter_mut().zip(other.waited));
        for (sum, more) in all {
            *sum = sum.saturating_add(more);
        }
    }
}

/// Connection counts by service and cluster. Services beyond the limit share one sum.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    services: BTreeSet<ServiceKey>,
    pairs: BTreeMap<(ServiceKey, Side, Option<ClusterName>), Traffic>,
    rest: BTreeMap<Side, Traffic>,
}

impl Tally {
    /// Adds connection stats to the tally.
    pub fn add(&mut self, traffic: &Traffic) {
        let Traffic { service, side, cluster, .. } = traffic;
        if let Some(service) = service {
            let key = (service.clone(), *side, cluster.clone());
            if let Some(sum) = self.pairs.get_mut(&key) {
                return sum.add(traffic);
            }
            let is_named = self.services.len() < SERVICES || self.services.contains(service);
            if is_named && self.pairs.len() < PAIRS {
                self.services.insert(service.clone());
                self.pairs.insert(key, traffic.clone());
                return;
            }
        }
        self.rest.entry(*side).or_insert_with(|| Traffic::none(None, *side, None)).add(traffic);
    }

    /// All counts, with the overflow sums last.
    pub fn iter(&self) -> impl Iterator<Item = &Traffic> {
        self.pairs.values().chain(self.rest.values())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    service: ServiceKey,
    side: Side,
    cluster: Option<ClusterName>,
    reason: Reason,
    place: String,
}

#[derive(Debug, Clone)]
struct Going {
    said: String,
    first: u64,
    last: u64,
    /// The failure count of each bucket in the window, by start time.
    steps: VecDeque<(u64, u64)>,
}

/// Tracks recent failures and their start times. A failure ends after a minute without a recurrence. Times are monotonic
/// milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Failures(BTreeMap<Key, Going>);

impl Failures {
    /// Records a reported failure. Returns whether it is new.
    pub fn add(&mut self, failure: &Failure, now: u64) -> bool {
        self.forget(now);
        let key = Key {
            service: failure.service.clone(),
            side: failure.side,
            cluster: failure.cluster.clone(),
            reason: failure.reason,
            place: short(&failure.place),
        };
        let is_new = !self.0.contains_key(&key);
        if is_new && self.0.len() >= FAILURES {
            // Evict the least recently seen failure.
            let oldest = self.0.iter().min_by_key(|(_, going)| going.last).map(|(key, _)| key.clone());
            self.0.retain(|key, _| oldest.as_ref() != Some(key));
        }
        let (first, last) = (now.saturating_sub(failure.first_ms), now.saturating_sub(failure.last_ms));
        let begin = || Going { said: String::new(), first, last, steps: VecDeque::new() };
        let going = self.0.entry(key).or_insert_with(begin);
        going.said = short(&failure.said);
        (going.first, going.last) = (going.first.min(first), going.last.max(last));
        match going.steps.back_mut() {
            Some((began, count)) if now.saturating_sub(*began) < STEP => {
                *count = count.saturating_add(failure.count);
            }
            _ => going.steps.push_back((now, failure.count)),
        }
        is_new
    }

    /// The failures of the last minute.
    pub fn told(&mut self, now: u64) -> Vec<Failure> {
        self.forget(now);
        let told = |(key, going): (&Key, &Going)| Failure {
            service: key.service.clone(),
            side: key.side,
            cluster: key.cluster.clone(),
            reason: key.reason,
            place: key.place.clone(),
            said: going.said.clone(),
            count: going.steps.iter().fold(0, |sum: u64, (_, count)| sum.saturating_add(*count)),
            last_ms: now.saturating_sub(going.last),
            first_ms: now.saturating_sub(going.first),
        };
        self.0.iter().map(told).collect()
    }

    fn forget(&mut self, now: u64) {
        self.0.retain(|_, going| {
            going.steps.retain(|(began, _)| now.saturating_sub(*began) < MINUTE);
            !going.steps.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{name}")).unwrap()
    }

    fn failure(place: &str) -> Failure {
        Failure {
            service: service("cart"),
            side: Side::Called,
            cluster: None,
            reason: Reason::ApplicationRefused,
            place: place.to_owned(),
            said: format!("the application refused at {place}"),
            count: 1,
            last_ms: 0,
            first_ms: 0,
        }
    }

    #[test]
    fn a_failure_goes_on_until_it_has_not_happened_for_a_minute() {
        let mut failures = Failures::default();
        assert!(failures.add(&failure("a"), 1_000));
        for at in (11_000..=121_000).step_by(10_000) {
            assert!(!failures.add(&failure("a"), at), "{at}");
        }
        let told = failures.told(121_000);
        assert_eq!((told[0].count, told[0].last_ms, told[0].first_ms), (6, 0, 120_000));
        assert_eq!(failures.told(180_999)[0].last_ms, 59_999);
        assert!(failures.told(181_000).is_empty());
        assert!(failures.add(&failure("a"), 181_000), "it began anew");
    }

    #[test]
    fn of_too_many_failures_the_latest_are_kept() {
        let mut failures = Failures::default();
        for at in 0..300 {
            failures.add(&failure(&format!("{at:03}")), at);
        }
        let told = failures.told(300);
        assert_eq!((told.len(), told[0].place.as_str()), (FAILURES, "100"));
    }

    #[test]
    fn what_is_not_named_is_in_the_sum() {
        let mut tally = Tally::default();
        for number in 0..2 * SERVICES {
            let mut one = Traffic::none(Some(service(&format!("s{number}"))), Side::Calling, None);
            (one.connections, one.sent) = (1, 10);
            tally.add(&one);
            tally.add(&one);
        }
        let all: Vec<&Traffic> = tally.iter().collect();
        assert_eq!(all.len(), SERVICES + 1);
        let (named, rest) = (all[0], all[SERVICES]);
        assert_eq!((named.connections, named.sent), (2, 20));
        assert_eq!((rest.service.as_ref(), rest.connections, rest.sent), (None, 400, 4_000));
    }

    #[test]
    fn who_waited_is_counted_at_the_first_bound_that_holds_it() {
        let mut traffic = Traffic::none(None, Side::Calling, None);
        for us in [0, 250, 251, 16_384_000, 16_384_001, u64::MAX] {
            traffic.waited(us);
        }
        let mut expected = [0; WAITED_US.len() + 1];
        (expected[0], expected[1], expected[16], expected[17]) = (2, 1, 1, 2);
        assert_eq!(traffic.waited, expected);
    }
}
