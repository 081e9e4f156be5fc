//! Bounded counters of connections and failures, for any number of services and clusters.

use super::{
    CONNECT_LATENCY_BUCKETS_US, CallFailure, CallFailureReason, ConnectionSide, TrafficStats, truncate_text,
};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of services counted individually.
const MAX_SERVICES: usize = 200;
/// Maximum number of (service, cluster) pairs.
const MAX_SERVICE_CLUSTER_PAIRS: usize = 500;
/// Maximum number of distinct failures tracked.
const MAX_FAILURE_KEYS: usize = 200;
/// The sliding window of failure counts.
const FAILURE_WINDOW_MS: u64 = 60_000;
/// The width of one bucket in the sliding window.
const FAILURE_BUCKET_PERIOD_MS: u64 = 5_000;

impl TrafficStats {
    /// Creates zeroed counters.
    #[must_use]
    pub fn empty(service: Option<ServiceKey>, side: ConnectionSide, cluster: Option<ClusterName>) -> Self {
        let connect_latency = [0; CONNECT_LATENCY_BUCKETS_US.len() + 1];
        TrafficStats {
            service,
            side,
            cluster,
            connections: 0,
            failures: 0,
            sent: 0,
            received: 0,
            connect_latency,
        }
    }

    /// Records a connect latency in microseconds.
    pub fn waited(&mut self, us: u64) {
        let at = CONNECT_LATENCY_BUCKETS_US.partition_point(|bound| *bound < us);
        if let Some(count) = self.connect_latency.get_mut(at) {
            *count = count.saturating_add(1);
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &TrafficStats) {
        let ours = [&mut self.connections, &mut self.failures, &mut self.sent, &mut self.received];
        let theirs = [other.connections, other.failures, other.sent, other.received];
        let all =
            ours.into_iter().zip(theirs).chain(self.connect_latency.iter_mut().zip(other.connect_latency));
        for (sum, more) in all {
            *sum = sum.saturating_add(more);
        }
    }
}

/// Connection counts by service and cluster. Services beyond the limit on individually counted ones share one total.
#[derive(Debug, Clone, Default)]
pub struct TrafficTally {
    services: BTreeSet<ServiceKey>,
    pairs: BTreeMap<(ServiceKey, ConnectionSide, Option<ClusterName>), TrafficStats>,
    rest: BTreeMap<ConnectionSide, TrafficStats>,
}

impl TrafficTally {
    /// Adds connection stats to the tally.
    pub fn add(&mut self, traffic: &TrafficStats) {
        let TrafficStats { service, side, cluster, .. } = traffic;
        if let Some(service) = service {
            let key = (service.clone(), *side, cluster.clone());
            if let Some(sum) = self.pairs.get_mut(&key) {
                return sum.add(traffic);
            }
            let is_named = self.services.len() < MAX_SERVICES || self.services.contains(service);
            if is_named && self.pairs.len() < MAX_SERVICE_CLUSTER_PAIRS {
                self.services.insert(service.clone());
                self.pairs.insert(key, traffic.clone());
                return;
            }
        }
        self.rest.entry(*side).or_insert_with(|| TrafficStats::empty(None, *side, None)).add(traffic);
    }

    /// The counts of each service and cluster, followed by the totals for the services beyond the limit.
    pub fn iter(&self) -> impl Iterator<Item = &TrafficStats> {
        self.pairs.values().chain(self.rest.values())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CallFailureKey {
    service: ServiceKey,
    side: ConnectionSide,
    cluster: Option<ClusterName>,
    reason: CallFailureReason,
    address: String,
}

#[derive(Debug, Clone)]
struct OngoingFailure {
    message: String,
    first: u64,
    last: u64,
    /// The failure count of each bucket in the window, by start time.
    buckets: VecDeque<(u64, u64)>,
}

/// Tracks recent failures and their start times. A failure ends after a minute without a recurrence. Times are monotonic
/// milliseconds.
#[derive(Debug, Clone, Default)]
pub struct RecentFailures(BTreeMap<CallFailureKey, OngoingFailure>);

impl RecentFailures {
    /// Records a reported failure. Returns whether it is new.
    pub fn add(&mut self, failure: &CallFailure, now: u64) -> bool {
        self.expire(now);
        let key = CallFailureKey {
            service: failure.service.clone(),
            side: failure.side,
            cluster: failure.cluster.clone(),
            reason: failure.reason,
            address: truncate_text(&failure.address),
        };
        let is_new = !self.0.contains_key(&key);
        if is_new && self.0.len() >= MAX_FAILURE_KEYS {
            // Evict the least recently seen failure.
            let oldest = self.0.iter().min_by_key(|(_, ongoing)| ongoing.last).map(|(key, _)| key.clone());
            self.0.retain(|key, _| oldest.as_ref() != Some(key));
        }
        let (first, last) = (now.saturating_sub(failure.first_ms), now.saturating_sub(failure.last_ms));
        let begin = || OngoingFailure { message: String::new(), first, last, buckets: VecDeque::new() };
        let ongoing = self.0.entry(key).or_insert_with(begin);
        ongoing.message = truncate_text(&failure.message);
        (ongoing.first, ongoing.last) = (ongoing.first.min(first), ongoing.last.max(last));
        match ongoing.buckets.back_mut() {
            Some((began, count)) if now.saturating_sub(*began) < FAILURE_BUCKET_PERIOD_MS => {
                *count = count.saturating_add(failure.count);
            }
            _ => ongoing.buckets.push_back((now, failure.count)),
        }
        is_new
    }

    /// The failures of the last minute.
    pub fn snapshot(&mut self, now: u64) -> Vec<CallFailure> {
        self.expire(now);
        let to_failure = |(key, ongoing): (&CallFailureKey, &OngoingFailure)| CallFailure {
            service: key.service.clone(),
            side: key.side,
            cluster: key.cluster.clone(),
            reason: key.reason,
            address: key.address.clone(),
            message: ongoing.message.clone(),
            count: ongoing.buckets.iter().fold(0, |sum: u64, (_, count)| sum.saturating_add(*count)),
            last_ms: now.saturating_sub(ongoing.last),
            first_ms: now.saturating_sub(ongoing.first),
        };
        self.0.iter().map(to_failure).collect()
    }

    fn expire(&mut self, now: u64) {
        self.0.retain(|_, ongoing| {
            ongoing.buckets.retain(|(began, _)| now.saturating_sub(*began) < FAILURE_WINDOW_MS);
            !ongoing.buckets.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> ServiceKey {
        ServiceKey::parse(&format!("shop/{name}")).unwrap()
    }

    fn failure(address: &str) -> CallFailure {
        CallFailure {
            service: service("cart"),
            side: ConnectionSide::Called,
            cluster: None,
            reason: CallFailureReason::ApplicationRefused,
            address: address.to_owned(),
            message: format!("the application refused at {address}"),
            count: 1,
            last_ms: 0,
            first_ms: 0,
        }
    }

    #[test]
    fn a_failure_goes_on_until_it_has_not_happened_for_a_minute() {
        let mut failures = RecentFailures::default();
        assert!(failures.add(&failure("a"), 1_000));
        for at in (11_000..=121_000).step_by(10_000) {
            assert!(!failures.add(&failure("a"), at), "{at}");
        }
        let to_failure = failures.snapshot(121_000);
        assert_eq!((to_failure[0].count, to_failure[0].last_ms, to_failure[0].first_ms), (6, 0, 120_000));
        assert_eq!(failures.snapshot(180_999)[0].last_ms, 59_999);
        assert!(failures.snapshot(181_000).is_empty());
        assert!(failures.add(&failure("a"), 181_000), "it began anew");
    }

    #[test]
    fn failure_overflow_evicts_least_recent() {
        let mut failures = RecentFailures::default();
        for at in 0..300 {
            failures.add(&failure(&format!("{at:03}")), at);
        }
        let to_failure = failures.snapshot(300);
        assert_eq!((to_failure.len(), to_failure[0].address.as_str()), (MAX_FAILURE_KEYS, "100"));
    }

    #[test]
    fn services_beyond_limit_are_summed() {
        let mut tally = TrafficTally::default();
        for number in 0..2 * MAX_SERVICES {
            let mut one =
                TrafficStats::empty(Some(service(&format!("s{number}"))), ConnectionSide::Calling, None);
            (one.connections, one.sent) = (1, 10);
            tally.add(&one);
            tally.add(&one);
        }
        let all: Vec<&TrafficStats> = tally.iter().collect();
        assert_eq!(all.len(), MAX_SERVICES + 1);
        let (named, rest) = (all[0], all[MAX_SERVICES]);
        assert_eq!((named.connections, named.sent), (2, 20));
        assert_eq!((rest.service.as_ref(), rest.connections, rest.sent), (None, 400, 4_000));
    }

    #[test]
    fn latency_goes_into_first_matching_bucket() {
        let mut traffic = TrafficStats::empty(None, ConnectionSide::Calling, None);
        for us in [0, 250, 251, 16_384_000, 16_384_001, u64::MAX] {
            traffic.waited(us);
        }
        let mut expected = [0; CONNECT_LATENCY_BUCKETS_US.len() + 1];
        (expected[0], expected[1], expected[16], expected[17]) = (2, 1, 1, 2);
        assert_eq!(traffic.connect_latency, expected);
    }
}
