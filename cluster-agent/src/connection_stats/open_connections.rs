//! The proxies' open connections and latest requests. They are gauges, so each report replaces the proxy's previous one. Pure.

use super::buckets::BUCKET_PERIOD_MS;
use sealane_core::diagnostics::open_connections::{OpenConnectionKey, OpenConnections, OpenCounts};
use sealane_core::diagnostics::summary::ProxyStatsReport;
use std::collections::BTreeMap;

/// How long a report's requests count. An idle proxy sends no further report.
const REQUESTS_TTL_MS: u64 = BUCKET_PERIOD_MS + 1_500;

#[derive(Debug)]
struct LatestReport {
    received_ms: u64,
    /// `None` from an older proxy.
    open: Option<OpenConnections>,
    requests: OpenConnections,
}

#[derive(Debug, Default)]
pub(super) struct OpenConnectionGauges(BTreeMap<u64, LatestReport>);

impl OpenConnectionGauges {
    pub(super) fn record(&mut self, proxy: u64, stats: &ProxyStatsReport, now: u64) {
        let mut requests = OpenConnections::default();
        for (edge, counts) in &stats.requests.edges {
            let Some(cluster) = edge.peer_cluster.clone() else { continue };
            let key = OpenConnectionKey { service: edge.backend.clone(), side: edge.side, cluster };
            requests.record(key, OpenCounts { open: 0, recent_requests: counts.requests });
        }
        self.0
            .insert(proxy, LatestReport { received_ms: now, open: stats.open_connections.clone(), requests });
    }

    pub(super) fn disconnected(&mut self, proxy: u64) {
        self.0.remove(&proxy);
    }

    /// The entries of each proxy.
    pub(super) fn by_proxy(&self, now: u64) -> Vec<(u64, OpenConnectionKey, OpenCounts)> {
        let entries = self.0.iter().flat_map(|(proxy, report)| {
            let is_recent = now.saturating_sub(report.received_ms) < REQUESTS_TTL_MS;
            let reports = report.open.iter().chain(is_recent.then_some(&report.requests));
            reports.flat_map(|it| &it.entries).map(|(key, counts)| (*proxy, key.clone(), *counts))
        });
        entries.collect()
    }

    /// The sum of all reports. `connected` are the proxies that should have sent one.
    pub(super) fn summary(&self, connected: impl Iterator<Item = u64>, now: u64) -> OpenConnections {
        let open = self.0.values().filter_map(|report| report.open.as_ref());
        let recent =
            self.0.values().filter(|report| now.saturating_sub(report.received_ms) < REQUESTS_TTL_MS);
        let unreported =
            connected.filter(|proxy| self.0.get(proxy).is_none_or(|report| report.open.is_none()));
        OpenConnections {
            unreported_proxies: u32::try_from(unreported.count()).unwrap_or(u32::MAX),
            ..OpenConnections::sum(open.chain(recent.map(|report| &report.requests)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::key;
    use sealane_core::diagnostics::requests::{RequestCounts, RequestEdge};
    use sealane_core::diagnostics::summary::ConnectionSide;

    fn report(open: Option<u64>, requests: u64) -> ProxyStatsReport {
        let (side, cluster) = (ConnectionSide::Calling, "west".parse().unwrap());
        let entry = OpenConnectionKey { service: key(), side, cluster };
        let mut report = ProxyStatsReport::default();
        if let Some(open) = open {
            report
                .open_connections
                .insert(OpenConnections::default())
                .record(entry.clone(), OpenCounts { open, recent_requests: 0 });
        }
        let edge = RequestEdge {
            side,
            service: "shop/dialled".parse().unwrap(),
            backend: entry.service,
            route: String::new(),
            workload: String::new(),
            caller_service: None,
            peer_cluster: Some(entry.cluster),
            peer_workload: String::new(),
            is_encrypted: true,
        };
        report.requests.edges.push((edge, RequestCounts { requests, ..RequestCounts::default() }));
        report
    }

    fn counts(gauges: &OpenConnectionGauges, connected: &[u64], now: u64) -> (Vec<(u64, u64)>, u32) {
        let sum = gauges.summary(connected.iter().copied(), now);
        (
            sum.entries.values().map(|counts| (counts.open, counts.recent_requests)).collect(),
            sum.unreported_proxies,
        )
    }

    #[test]
    fn a_proxy_drops_out_when_it_reaches_zero_or_disconnects() {
        let mut gauges = OpenConnectionGauges::default();
        for (proxy, now) in [(1, 0), (2, 0), (1, 5_000), (2, 5_000)] {
            gauges.record(proxy, &report(Some(3), 10), now);
        }
        assert_eq!(counts(&gauges, &[1, 2], 6_000), (vec![(6, 20)], 0));
        assert_eq!(counts(&gauges, &[1, 2], 12_000), (vec![(6, 0)], 0), "the requests have ended");
        gauges.record(1, &report(Some(0), 0), 12_000);
        assert_eq!(counts(&gauges, &[1, 2], 12_000), (vec![(3, 0)], 0));
        gauges.disconnected(2);
        assert_eq!(counts(&gauges, &[1], 12_000), (vec![], 0));
    }

    #[test]
    fn the_connections_of_an_older_or_silent_proxy_are_unknown() {
        let mut gauges = OpenConnectionGauges::default();
        gauges.record(1, &report(None, 10), 0);
        assert_eq!(counts(&gauges, &[1, 2], 0), (vec![(0, 10)], 2));
    }
}
