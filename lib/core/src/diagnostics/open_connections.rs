//! The application connections that are open now, and the latest requests, by service and peer cluster.
//!
//! These are gauges: each report replaces the reporter's previous one. An older proxy or agent sends none, which means unknown.

use super::summary::ConnectionSide;
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};

/// The most entries of one report.
pub const MAX_OPEN_CONNECTION_ENTRIES: usize = 2_000;

/// What an entry counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenConnectionKey {
    /// The backend, after routes.
    pub service: ServiceKey,
    /// The end that reports.
    pub side: ConnectionSide,
    /// The cluster at the other end.
    pub cluster: ClusterName,
}

/// The calls that go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct OpenCounts {
    /// The connections that carry a call: opaque TCP, an upgrade, or a long-lived stream.
    pub open: u64,
    /// The requests in each proxy's latest report, which covers five seconds. The agent counts them.
    pub recent_requests: u64,
}

impl OpenCounts {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: OpenCounts) {
        self.open = self.open.saturating_add(other.open);
        self.recent_requests = self.recent_requests.saturating_add(other.recent_requests);
    }
}

/// The report of one proxy, or the sum of a cluster's.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OpenConnections {
    /// At most [`MAX_OPEN_CONNECTION_ENTRIES`].
    pub entries: BTreeMap<OpenConnectionKey, OpenCounts>,
    /// The connections and requests of the entries beyond the limit.
    pub omitted: u64,
    /// The proxies whose connections are unknown, because they are too old or have only just connected.
    pub unreported_proxies: u32,
}

impl OpenConnections {
    /// Adds to one entry.
    pub fn record(&mut self, key: OpenConnectionKey, counts: OpenCounts) {
        if counts == OpenCounts::default() {
            return;
        }
        if self.entries.len() < MAX_OPEN_CONNECTION_ENTRIES || self.entries.contains_key(&key) {
            self.entries.entry(key).or_default().add(counts);
        } else {
            self.omitted = self.omitted.saturating_add(counts.open).saturating_add(counts.recent_requests);
        }
    }

    /// Sums the reports of several proxies or agent replicas.
    #[must_use]
    pub fn sum<'a>(all: impl IntoIterator<Item = &'a OpenConnections>) -> Self {
        let mut sum = OpenConnections::default();
        for one in all {
            one.entries.iter().for_each(|(key, counts)| sum.record(key.clone(), *counts));
            sum.omitted = sum.omitted.saturating_add(one.omitted);
            sum.unreported_proxies = sum.unreported_proxies.saturating_add(one.unreported_proxies);
        }
        sum
    }

    /// Whether the entries have all connections of the cluster's proxies.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.omitted == 0 && self.unreported_proxies == 0
    }
}

/// The calls from one cluster to a service in another, or in the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionFlow<'a> {
    /// The backend.
    pub service: &'a ServiceKey,
    /// The calling cluster, or a foreign mesh.
    pub from: &'a ClusterName,
    /// The called cluster, or a foreign mesh.
    pub to: &'a ClusterName,
}

/// Joins the reports of both ends, so that each call counts once. The called end counts only for callers without a complete report.
#[must_use]
pub fn connection_flows<'a>(
    reports: &[(&'a ClusterName, &'a OpenConnections)],
) -> BTreeMap<ConnectionFlow<'a>, OpenCounts> {
    let complete = reports.iter().filter(|(_, report)| report.is_complete());
    let complete: BTreeSet<&ClusterName> = complete.map(|(cluster, _)| *cluster).collect();
    let mut flows: BTreeMap<ConnectionFlow<'a>, OpenCounts> = BTreeMap::new();
    for &(reporter, report) in reports {
        for (OpenConnectionKey { service, side, cluster }, counts) in &report.entries {
            let (from, to) = match side {
                ConnectionSide::Calling => (reporter, cluster),
                ConnectionSide::Called if complete.contains(cluster) => continue,
                ConnectionSide::Called => (cluster, reporter),
            };
            let flow = flows.entry(ConnectionFlow { service, from, to }).or_default();
            flow.open = flow.open.max(counts.open);
            flow.recent_requests = flow.recent_requests.max(counts.recent_requests);
        }
    }
    flows
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConnectionSide::{Called, Calling};

    fn report(entries: &[(&str, ConnectionSide, &str, u64)]) -> OpenConnections {
        let mut report = OpenConnections::default();
        for &(service, side, cluster, open) in entries {
            let (service, cluster) = (service.parse().unwrap(), cluster.parse().unwrap());
            report.record(
                OpenConnectionKey { service, side, cluster },
                OpenCounts { open, recent_requests: 0 },
            );
        }
        report
    }

    #[test]
    fn the_called_end_counts_only_for_callers_without_a_complete_report() {
        let [east, north, west] = ["east", "north", "west"].map(|name| ClusterName::parse(name).unwrap());
        let complete = report(&[("shop/db", Calling, "west", 3)]);
        let partial = OpenConnections { unreported_proxies: 1, ..report(&[("shop/db", Calling, "west", 1)]) };
        let called = report(&[
            ("shop/db", Called, "east", 4),
            ("shop/db", Called, "north", 5),
            ("shop/db", Called, "old", 2),
        ]);
        let flows = connection_flows(&[(&east, &complete), (&north, &partial), (&west, &called)]);
        let open = Vec::from_iter(
            flows.iter().map(|(flow, counts)| (flow.from.as_str(), flow.to.as_str(), counts.open)),
        );
        assert_eq!(open, [("east", "west", 3), ("north", "west", 5), ("old", "west", 2)]);
    }

    #[test]
    fn entries_beyond_the_limit_make_a_sum_incomplete() {
        let services = (0..=MAX_OPEN_CONNECTION_ENTRIES).map(|number| format!("shop/s{number}"));
        let reports = Vec::from_iter(services.map(|service| report(&[(&service, Calling, "west", 2)])));
        let sum = OpenConnections::sum(reports.iter().chain(&reports));
        assert_eq!(
            (sum.entries.len(), sum.omitted, sum.is_complete()),
            (MAX_OPEN_CONNECTION_ENTRIES, 4, false)
        );
        assert!(sum.entries.values().all(|counts| counts.open == 4));
        assert_eq!(report(&[("shop/db", Calling, "west", 0)]), OpenConnections::default());
    }
}
