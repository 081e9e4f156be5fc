//! Merges the summaries of an agent's replicas into one for the cluster. Pure.
//!
//! Each replica reports its own proxies, so most data is simply concatenated. A proxy that moved between replicas appears in
//! both summaries for a while, and the connected entry wins. If one replica's proxy list is truncated, sidecars that other
//! replicas report as disconnected are omitted, because they may have moved to that replica.

use sealane_core::diagnostics::capabilities::CapabilityReport;
use sealane_core::diagnostics::data_path::DataPathReport;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::foreign::ForeignReport;
use sealane_core::diagnostics::open_connections::OpenConnections;
use sealane_core::diagnostics::outside::OutsideTraffic;
use sealane_core::diagnostics::report::ObjectReport;
use sealane_core::diagnostics::requests::{RequestSummary, RequestTally};
use sealane_core::diagnostics::summary::{
    AgentDisk, CallFailure, CallFailureReason, ClusterHealthSummary, ConnectionSide, ProxyRole, ProxySummary,
    SidecarFault, TrafficStats, UnknownServiceLookup,
};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::cidr::{self, Cidr};
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How much older than a cluster's newest summary another replica's summary may be and still be merged. Replicas report
/// every ten seconds; one that is silent for longer is gone, and its proxies have moved to the other replicas.
pub(super) const MAX_REPLICA_SUMMARY_AGE_MS: u64 = 15_000;

/// The summary of one agent replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReplicaSummary {
    /// The agent replica's summary.
    pub(super) summary: Arc<ClusterHealthSummary>,
    /// The sequence number that the receiving server assigned to this agent summary, unique on that server.
    pub(super) number: u64,
    /// Milliseconds since the summary was received.
    pub(super) age_ms: u64,
    /// How far the replica's clock was ahead of the servers' agreed time when the summary was received.
    pub(super) clock_ms: i64,
}

/// Merges the summaries, keeping the age and clock offset of the newest. `None` if there are none.
pub(super) fn merge(mut pieces: Vec<ReplicaSummary>) -> Option<ReplicaSummary> {
    pieces.sort_by_key(|piece| piece.age_ms);
    let newest = pieces.first()?.clone();
    pieces.retain(|piece| piece.age_ms <= newest.age_ms.saturating_add(MAX_REPLICA_SUMMARY_AGE_MS));
    if pieces.len() == 1 {
        return Some(newest);
    }
    let mut merged = SummaryMerger::default();
    let names_all = |piece: &ReplicaSummary| piece.summary.more_proxies == 0;
    for (index, piece) in pieces.iter().enumerate() {
        let are_known = pieces.iter().enumerate().all(|(other, piece)| other == index || names_all(piece));
        merged.add(&piece.summary, piece.age_ms - newest.age_ms, are_known);
    }
    let undeclared_http: BTreeSet<_> =
        pieces.iter().flat_map(|piece| &piece.summary.undeclared_http).collect();
    let coverage = pieces.iter().flat_map(|piece| piece.summary.route_coverage.iter().flatten());
    let coverage: BTreeSet<_> = coverage.collect();
    let supports_routes = pieces.iter().all(|piece| piece.summary.route_coverage.is_some());
    let outside: Option<Vec<_>> = pieces.iter().map(|piece| piece.summary.outside.as_ref()).collect();
    let open: Option<Vec<_>> = pieces.iter().map(|piece| piece.summary.open_connections.as_ref()).collect();
    let data_paths = Vec::from_iter(pieces.iter().filter_map(|piece| piece.summary.data_path.as_ref()));
    let summary = ClusterHealthSummary {
        open_connections: open.map(OpenConnections::sum),
        data_path: (!data_paths.is_empty()).then(|| DataPathReport::sum(data_paths)),
        config_findings: findings(&pieces),
        more_config_findings: pieces
            .iter()
            .map(|piece| piece.summary.more_config_findings)
            .max()
            .unwrap_or(0),
        route_coverage: supports_routes.then(|| coverage.into_iter().cloned().collect()),
        requests: requests(&pieces),
        recent_requests: recent_requests(&pieces),
        outside: outside.map(OutsideTraffic::sum),
        connection_dependencies: pieces
            .iter()
            .flat_map(|piece| piece.summary.connection_dependencies.clone())
            .collect(),
        agent_errors: pieces.iter().flat_map(|piece| piece.summary.agent_errors.clone()).collect(),
        agent_disks: agent_disks(&pieces),
        dns_zone_error: pieces.iter().find_map(|piece| piece.summary.dns_zone_error.clone()),
        // Only the leader reports it. While leadership moves, the newest report counts.
        access: pieces.iter().find_map(|piece| piece.summary.access.clone()),
        capabilities: capabilities(&pieces),
        foreign: foreign(&pieces),
        more_foreign: pieces.iter().map(|piece| piece.summary.more_foreign).max().unwrap_or(0),
        now: newest.summary.now,
        version: newest.summary.version.clone(),
        sidecar_faults: sidecar_faults(&pieces),
        undeclared_http: undeclared_http.into_iter().cloned().collect(),
        ..merged.into_summary()
    };
    Some(ReplicaSummary { summary: Arc::new(summary), ..newest })
}

/// `None` unless every replica reports them, because a released replica serves its proxies without drains and grants.
fn capabilities(pieces: &[ReplicaSummary]) -> Option<CapabilityReport> {
    let mut sum = CapabilityReport::default();
    for piece in pieces {
        sum.add(piece.summary.capabilities.as_ref()?);
    }
    Some(sum)
}

/// A restarted replica has two summaries for a while, and the newer one counts. `pieces` are sorted by age.
fn agent_disks(pieces: &[ReplicaSummary]) -> Vec<AgentDisk> {
    let mut all: Vec<&AgentDisk> = pieces.iter().flat_map(|piece| &piece.summary.agent_disks).collect();
    all.sort_by_key(|disk| &disk.replica);
    all.dedup_by_key(|disk| &disk.replica);
    all.into_iter().cloned().collect()
}

/// A proxy connects to one replica, so a Gateway has none only if every replica reports that.
fn findings(pieces: &[ReplicaSummary]) -> Vec<ConfigFinding> {
    let all = || pieces.iter().map(|piece| &piece.summary.config_findings);
    let mut findings: BTreeSet<&ConfigFinding> = all().flatten().collect();
    findings.retain(|finding| finding.kind != FindingKind::NoProxy || all().all(|own| own.contains(finding)));
    findings.into_iter().cloned().collect()
}

/// Only the leader reports. While leadership moves, the worst report on an object counts.
fn foreign(pieces: &[ReplicaSummary]) -> Vec<ForeignReport> {
    let mut all: Vec<&ForeignReport> = pieces.iter().flat_map(|piece| &piece.summary.foreign).collect();
    all.sort_by_key(|report| (report.kind, &report.object, &report.mesh, Reverse(report.health)));
    all.dedup_by_key(|report| (report.kind, &report.object, &report.mesh));
    all.into_iter().cloned().collect()
}

fn requests(pieces: &[ReplicaSummary]) -> RequestSummary {
    let (mut sum, all) = (RequestTally::default(), || pieces.iter().map(|piece| &piece.summary.requests));
    all().for_each(|requests| sum.add(requests));
    // Only the leading replica reports the objects.
    let routing_objects = all().map(|requests| &requests.routing_objects).max_by_key(|objects| objects.len());
    let period_ms = all().map(|requests| requests.period_ms).max().unwrap_or_default();
    RequestSummary {
        routing_objects: routing_objects.cloned().unwrap_or_default(),
        ..sum.into_summary(period_ms)
    }
}

/// `None` unless every replica reports them.
fn recent_requests(pieces: &[ReplicaSummary]) -> Option<RequestSummary> {
    let replicas =
        pieces.iter().map(|piece| Some([&piece.summary.requests, piece.summary.recent_requests.as_ref()?]));
    Some(RequestSummary::sum_recent(&replicas.collect::<Option<Vec<_>>>()?))
}

/// Merges and deduplicates sidecar faults. A sidecar connects to one replica, so it is disconnected only if every replica
/// reports that.
fn sidecar_faults(pieces: &[ReplicaSummary]) -> Vec<SidecarFault> {
    let mut reports: BTreeMap<_, (&SidecarFault, BTreeSet<usize>)> = BTreeMap::new();
    for (replica, piece) in pieces.iter().enumerate() {
        for fault in &piece.summary.sidecar_faults {
            reports.entry((fault.kind, &fault.pod)).or_insert((fault, BTreeSet::new())).1.insert(replica);
        }
    }
    let confirmed = reports
        .into_values()
        .filter(|(fault, replicas)| !fault.kind.is_disconnection() || replicas.len() == pieces.len());
    confirmed.map(|(fault, _)| fault.clone()).collect()
}

type FailureKey = (ServiceKey, ConnectionSide, Option<ClusterName>, CallFailureReason, String);
type TrafficKey = (Option<ServiceKey>, ConnectionSide, Option<ClusterName>);

#[derive(Default)]
struct SummaryMerger {
    proxies: BTreeMap<String, ProxySummary>,
    more_proxies: u32,
    failures: BTreeMap<FailureKey, CallFailure>,
    traffic: BTreeMap<TrafficKey, TrafficStats>,
    unread: BTreeMap<String, ObjectReport>,
    unknown: BTreeMap<ServiceKey, UnknownServiceLookup>,
    pod_ranges: Vec<Cidr>,
}

impl SummaryMerger {
    /// Merges in one agent replica's summary, which is `earlier` milliseconds older than the newest summary. The newest must
    /// be added first. `are_known` is true if the other replicas' proxy lists are complete.
    fn add(&mut self, summary: &ClusterHealthSummary, earlier: u64, are_known: bool) {
        let counts = |proxy: &&ProxySummary| {
            are_known || proxy.disconnected_ms.is_none() || proxy.role == ProxyRole::Gateway
        };
        for proxy in summary.proxies.iter().filter(counts) {
            let disconnected_ms = proxy.disconnected_ms.map(|ms| ms.saturating_add(earlier));
            // If several agent replicas report the same proxy, prefer a connected entry to a disconnected one, and a recent
            // disconnect to an older one.
            if self.proxies.get(&proxy.pod).is_none_or(|existing| disconnected_ms < existing.disconnected_ms)
            {
                self.proxies.insert(proxy.pod.clone(), ProxySummary { disconnected_ms, ..proxy.clone() });
            }
        }
        self.more_proxies = self.more_proxies.saturating_add(summary.more_proxies);
        summary.failures.iter().for_each(|failure| self.add_failure(failure, earlier));
        for traffic in &summary.traffic {
            let key = (traffic.service.clone(), traffic.side, traffic.cluster.clone());
            match self.traffic.get_mut(&key) {
                Some(existing) => existing.add(traffic),
                None => drop(self.traffic.insert(key, traffic.clone())),
            }
        }
        for unread in &summary.invalid_objects {
            self.unread.entry(unread.object.clone()).or_insert_with(|| unread.clone());
        }
        for unknown in &summary.unknown_services {
            let last_ms = unknown.last_ms.saturating_add(earlier);
            let existing = self.unknown.entry(unknown.service.clone());
            let existing =
                existing.or_insert_with(|| UnknownServiceLookup { count: 0, last_ms, ..unknown.clone() });
            existing.count = existing.count.saturating_add(unknown.count);
            existing.last_ms = existing.last_ms.min(last_ms);
        }
        self.pod_ranges.extend(&summary.pod_ranges);
    }

    fn add_failure(&mut self, failure: &CallFailure, earlier: u64) {
        let last_ms = failure.last_ms.saturating_add(earlier);
        let first_ms = failure.first_ms.saturating_add(earlier);
        let CallFailure { service, side, cluster, reason, address, .. } = failure.clone();
        match self.failures.entry((service, side, cluster, reason, address)) {
            Entry::Occupied(mut existing) => {
                let existing = existing.get_mut();
                existing.count = existing.count.saturating_add(failure.count);
                existing.last_ms = existing.last_ms.min(last_ms);
                existing.first_ms = existing.first_ms.max(first_ms);
            }
            Entry::Vacant(address) => {
                address.insert(CallFailure { last_ms, first_ms, ..failure.clone() });
            }
        }
    }

    /// Builds the cluster's merged summary, with its lists sorted as in a single agent replica's summary.
    fn into_summary(self) -> ClusterHealthSummary {
        let mut proxies: Vec<ProxySummary> = self.proxies.into_values().collect();
        proxies.sort_by_key(ProxySummary::is_healthy);
        let mut failures: Vec<CallFailure> = self.failures.into_values().collect();
        failures.sort_by_key(|failure| Reverse(failure.count));
        let mut traffic: Vec<TrafficStats> = self.traffic.into_values().collect();
        traffic.sort_by_key(|traffic| (traffic.service.is_none(), Reverse(traffic.connections)));
        ClusterHealthSummary {
            proxies,
            more_proxies: self.more_proxies,
            failures,
            traffic,
            invalid_objects: self.unread.into_values().collect(),
            unknown_services: self.unknown.into_values().collect(),
            pod_ranges: cidr::merge(self.pod_ranges),
            ..ClusterHealthSummary::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::report::ReportText;
    use sealane_core::diagnostics::summary::CONNECT_LATENCY_BUCKETS_US;
    use sealane_core::diagnostics::summary::SidecarFaultKind;

    fn proxy(pod: &str, disconnected_ms: Option<u64>) -> ProxySummary {
        ProxySummary { pod: pod.to_owned(), disconnected_ms, ..ProxySummary::default() }
    }

    #[test]
    fn access_digests_come_from_the_leader_and_capabilities_from_all_replicas() {
        let (access, capabilities) = (Some(Default::default()), Some(CapabilityReport::default()));
        let follower = ClusterHealthSummary { capabilities, ..ClusterHealthSummary::default() };
        let leader = ClusterHealthSummary { access, ..follower.clone() };
        let known = |newest: ClusterHealthSummary| {
            let merged = merge(vec![piece(0, newest), piece(9, leader.clone())]).unwrap().summary;
            (merged.access.is_some(), merged.capabilities.is_some())
        };
        assert_eq!([known(follower), known(ClusterHealthSummary::default())], [(true, true), (true, false)]);
    }

    fn failure(address: &str, count: u64, last_ms: u64) -> CallFailure {
        CallFailure {
            service: ServiceKey::parse("shop/cart").unwrap(),
            side: ConnectionSide::Called,
            cluster: None,
            reason: CallFailureReason::ApplicationRefused,
            address: address.to_owned(),
            message: String::new(),
            count,
            last_ms,
            first_ms: last_ms + 1_000,
        }
    }

    fn traffic(service: Option<&str>, connections: u64) -> TrafficStats {
        let mut connect_latency = [0; CONNECT_LATENCY_BUCKETS_US.len() + 1];
        connect_latency[3] = connections;
        let service = service.map(|service| ServiceKey::parse(service).unwrap());
        let (side, sent) = (ConnectionSide::Calling, connections * 10);
        TrafficStats {
            service,
            side,
            cluster: None,
            connections,
            failures: 0,
            sent,
            received: 1,
            connect_latency,
        }
    }

    fn piece(age_ms: u64, summary: ClusterHealthSummary) -> ReplicaSummary {
        ReplicaSummary {
            summary: Arc::new(summary),
            number: 1,
            age_ms,
            clock_ms: i64::try_from(age_ms).unwrap(),
        }
    }

    #[test]
    fn a_single_one_stays_as_it_is() {
        let one = piece(9, ClusterHealthSummary { more_proxies: 7, ..ClusterHealthSummary::default() });
        assert_eq!(merge(vec![one.clone()]), Some(one));
        assert_eq!(merge(Vec::new()), None);
    }

    #[test]
    fn the_data_path_is_the_sum_of_the_replicas_that_report_it() {
        let omitted = |replicas: [Option<u64>; 3]| {
            let pieces = replicas.map(|omitted| {
                let data_path =
                    omitted.map(|omitted| DataPathReport { omitted, ..DataPathReport::default() });
                piece(0, ClusterHealthSummary { data_path, ..ClusterHealthSummary::default() })
            });
            merge(pieces.into()).unwrap().summary.data_path.as_ref().map(|report| report.omitted)
        };
        assert_eq!([omitted([Some(1), None, Some(2)]), omitted([None; 3])], [Some(3), None]);
    }

    #[test]
    fn open_connections_are_known_only_if_every_replica_reports_them() {
        let replica = |omitted: Option<u64>| {
            let open_connections =
                omitted.map(|omitted| OpenConnections { omitted, ..OpenConnections::default() });
            piece(0, ClusterHealthSummary { open_connections, ..ClusterHealthSummary::default() })
        };
        let omitted = |other| {
            let merged = merge(vec![replica(Some(1)), replica(other)]).unwrap();
            merged.summary.open_connections.as_ref().map(|open| open.omitted)
        };
        assert_eq!([omitted(Some(2)), omitted(None)], [Some(3), None]);
    }

    #[test]
    fn a_sidecar_is_disconnected_only_if_every_replica_says_so() {
        let fault = |pod: &str, kind| SidecarFault { pod: pod.to_owned(), kind, reason: String::new() };
        let missing = fault("shop/bare", SidecarFaultKind::Missing);
        let [stale, elsewhere] =
            ["shop/stale", "shop/web"].map(|pod| fault(pod, SidecarFaultKind::Disconnected));
        let replica = |sidecar_faults| {
            piece(0, ClusterHealthSummary { sidecar_faults, ..ClusterHealthSummary::default() })
        };
        let pieces =
            vec![replica(vec![missing.clone(), stale.clone(), elsewhere]), replica(vec![stale.clone()])];
        assert_eq!(merge(pieces).unwrap().summary.sidecar_faults, [missing, stale]);
    }

    #[test]
    fn a_gateway_has_no_proxy_only_if_every_replica_says_so() {
        let [down, served] =
            ["down", "served"].map(|name| ConfigFinding::new(FindingKind::NoProxy, &name, "", "", ""));
        let expired = ConfigFinding { kind: FindingKind::CertificateExpired, ..served.clone() };
        let replica = |config_findings| {
            piece(0, ClusterHealthSummary { config_findings, ..ClusterHealthSummary::default() })
        };
        let pieces = vec![replica(vec![down.clone(), served, expired.clone()]), replica(vec![down.clone()])];
        assert_eq!(merge(pieces).unwrap().summary.config_findings, [down, expired]);
    }

    #[test]
    fn replica_summaries_are_merged_without_double_counting() {
        let unread = ObjectReport::from_text(ReportText {
            is_superseded: false,
            subject: "a.yaml".to_owned(),
            why: "is cut off".to_owned(),
        });
        let ranges = |range: &str| vec![range.parse::<Cidr>().unwrap()];
        let older = ClusterHealthSummary {
            version: "0.1.0".to_owned(),
            proxies: vec![proxy("shop/moved", Some(500)), proxy("shop/lost", Some(70_000))],
            more_proxies: 2,
            failures: vec![failure("10.0.0.1:80", 3, 100), failure("10.0.0.2:80", 9, 0)],
            traffic: vec![traffic(Some("shop/cart"), 5), traffic(None, 100)],
            invalid_objects: vec![unread.clone()],
            pod_ranges: ranges("10.244.0.0/24"),
            ..ClusterHealthSummary::default()
        };
        let newer = ClusterHealthSummary {
            version: "0.2.0".to_owned(),
            proxies: vec![proxy("shop/moved", None)],
            failures: vec![failure("10.0.0.1:80", 4, 700)],
            traffic: vec![traffic(Some("shop/pay"), 6), traffic(Some("shop/cart"), 2)],
            invalid_objects: vec![unread.clone()],
            pod_ranges: ranges("10.244.1.0/24"),
            ..ClusterHealthSummary::default()
        };
        for pieces in [
            [piece(4_000, older.clone()), piece(1_000, newer.clone())],
            [piece(1_000, newer), piece(4_000, older)],
        ] {
            let merged = merge(pieces.to_vec()).unwrap();
            assert_eq!((merged.age_ms, merged.clock_ms), (1_000, 1_000));
            let both = CallFailure { count: 7, first_ms: 4_100, ..failure("10.0.0.1:80", 0, 700) };
            let expected = ClusterHealthSummary {
                version: "0.2.0".to_owned(),
                proxies: vec![proxy("shop/lost", Some(73_000)), proxy("shop/moved", None)],
                more_proxies: 2,
                failures: vec![
                    CallFailure { last_ms: 3_000, first_ms: 4_000, ..failure("10.0.0.2:80", 9, 0) },
                    both,
                ],
                traffic: vec![
                    TrafficStats { received: 2, ..traffic(Some("shop/cart"), 7) },
                    traffic(Some("shop/pay"), 6),
                    traffic(None, 100),
                ],
                invalid_objects: vec![unread.clone()],
                pod_ranges: ranges("10.244.0.0/23"),
                ..ClusterHealthSummary::default()
            };
            assert_eq!(*merged.summary, expected);
        }
    }

    #[test]
    fn sidecar_possibly_on_another_replica_is_not_reported_lost() {
        let lost = ClusterHealthSummary {
            proxies: vec![proxy("shop/web", Some(70_000))],
            ..ClusterHealthSummary::default()
        };
        let missed = |more_proxies| {
            let other = ClusterHealthSummary { more_proxies, ..ClusterHealthSummary::default() };
            merge(vec![piece(0, lost.clone()), piece(0, other)]).unwrap().summary.proxies.len()
        };
        assert_eq!([missed(0), missed(1)], [1, 0]);
    }

    #[test]
    fn a_replica_that_fell_silent_does_not_count_beside_another() {
        let summary = |n| ClusterHealthSummary { more_proxies: n, ..ClusterHealthSummary::default() };
        let merged =
            merge(vec![piece(30_000, summary(5)), piece(2_000, summary(1)), piece(12_000, summary(2))]);
        assert_eq!(merged.unwrap().summary.more_proxies, 3);
        let alone = merge(vec![piece(30_000, summary(5))]);
        assert_eq!(alone.unwrap().summary.more_proxies, 5, "it is the last that is known");
    }
}
