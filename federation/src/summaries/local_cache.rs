//! The latest summaries of the agents connected to this server. Pure: the caller passes the time.
//!
//! Invariant: summaries use bounded memory, whatever the number of agents and the size of their summaries.

use super::merge::ReplicaSummary;
use sealane_core::diagnostics::access_digest::{AccessDigest, AccessSummary};
use sealane_core::diagnostics::data_path::DataPathReport;
use sealane_core::diagnostics::outside::{OutsideEdge, OutsideTraffic};
use sealane_core::diagnostics::report::ObjectReport;
use sealane_core::diagnostics::requests::{RequestCounts, RequestEdge, RequestSummary};
use sealane_core::diagnostics::summary::{
    CallFailure, ClusterHealthSummary, ProxySummary, SidecarFault, TrafficStats, UnknownServiceLookup,
};
use sealane_core::identity::ClusterId;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of agent replicas per cluster whose summaries are kept.
const MAX_REPLICAS_PER_CLUSTER: usize = 8;
/// How long an agent's summary is kept after its connection ends. The agent may reconnect to this server or to another.
const DISCONNECTED_SUMMARY_TTL: Duration = Duration::from_secs(60);
/// Maximum memory for all summaries, enough for 500 clusters with 100 KiB and 100 edges each.
const MAX_TOTAL_BYTES: usize = 96 << 20;
/// The approximate heap size of the service and cluster names in one entry of a summary.
const NAME_OVERHEAD_BYTES: usize = 96;
/// An IP address or a class with a count, and its place in a map.
const COUNT_ENTRY_BYTES: usize = 64;
/// An entry of the open connections: its place in a map, and three names.
const OPEN_CONNECTION_ENTRY_BYTES: usize = 128 + 3 * NAME_OVERHEAD_BYTES;

/// One agent's connection: its cluster, and a number that no other connection to this server has.
pub(super) type AgentConnectionKey = (ClusterId, u64);

#[derive(Debug)]
struct StoredSummary {
    summary: Arc<ClusterHealthSummary>,
    number: u64,
    received_at: Instant,
    clock_ms: i64,
    disconnected_at: Option<Instant>,
    weight: usize,
    /// The part of the weight that the request aggregates and the connection edges have.
    request_weight: usize,
}

/// The latest health summary from each agent connection to this server.
#[derive(Debug, Default)]
pub(super) struct SummaryStore {
    held: BTreeMap<AgentConnectionKey, StoredSummary>,
    weight: usize,
    /// The sequence number that was assigned to the most recently stored agent summary.
    last: u64,
}

impl SummaryStore {
    /// Stores an agent's summary and its clock offset.
    pub(super) fn put(
        &mut self,
        now: Instant,
        key: AgentConnectionKey,
        summary: ClusterHealthSummary,
        clock_ms: i64,
    ) {
        self.expire(now);
        if !self.held.contains_key(&key) {
            self.evict_for_new_connection(key.0);
        }
        self.remove(key);
        let request_weight = estimate_request_bytes(&summary.requests)
            + summary.recent_requests.as_ref().map_or(0, estimate_request_bytes)
            + summary.data_path.as_ref().map_or(0, estimate_connection_edge_bytes)
            + summary.outside.as_ref().map_or(0, estimate_outside_bytes)
            + summary.access.as_ref().map_or(0, estimate_access_bytes)
            + summary
                .open_connections
                .as_ref()
                .map_or(0, |open| open.entries.len() * OPEN_CONNECTION_ENTRY_BYTES)
            + size_of_val(&summary.connection_dependencies[..])
            + summary.connection_dependencies.len() * 2 * NAME_OVERHEAD_BYTES;
        let weight = estimate_bytes(&summary) + request_weight;
        self.weight += weight;
        self.last += 1;
        let (summary, number) = (Arc::new(summary), self.last);
        self.held.insert(
            key,
            StoredSummary {
                summary,
                number,
                received_at: now,
                clock_ms,
                disconnected_at: None,
                weight,
                request_weight,
            },
        );
        while self.weight > MAX_TOTAL_BYTES && self.drop_largest_requests() {}
        while self.weight > MAX_TOTAL_BYTES
            && let Some(largest) = self.largest_but(key)
        {
            self.remove(largest);
        }
    }

    /// Records that an agent's connection ended.
    pub(super) fn on_disconnect(&mut self, now: Instant, key: AgentConnectionKey) {
        if let Some(stored) = self.held.get_mut(&key) {
            stored.disconnected_at = Some(now);
        }
        self.expire(now);
    }

    /// All stored summaries, by cluster and connection.
    pub(super) fn summaries(&mut self, now: Instant) -> Vec<(AgentConnectionKey, ReplicaSummary)> {
        self.expire(now);
        let piece = |stored: &StoredSummary| ReplicaSummary {
            summary: stored.summary.clone(),
            number: stored.number,
            age_ms: clock::millis(now.saturating_duration_since(stored.received_at)),
            clock_ms: stored.clock_ms,
        };
        self.held.iter().map(|(key, stored)| (*key, piece(stored))).collect()
    }

    /// Makes room for a cluster's new agent connection. Evicts the summary of a closed connection, which the reconnecting
    /// agent will resend, or else the cluster's oldest summary if the cluster is at its replica limit.
    fn evict_for_new_connection(&mut self, cluster: ClusterId) {
        let of_cluster = || self.held.range((cluster, 0)..=(cluster, u64::MAX));
        let lost = of_cluster()
            .filter(|(_, stored)| stored.disconnected_at.is_some())
            .min_by_key(|(_, stored)| stored.disconnected_at);
        let oldest = || {
            of_cluster()
                .min_by_key(|(_, stored)| stored.received_at)
                .filter(|_| of_cluster().count() >= MAX_REPLICAS_PER_CLUSTER)
        };
        let victim = lost.or_else(oldest).map(|(key, _)| *key);
        if let Some(key) = victim {
            self.remove(key);
        }
    }

    /// Drops the largest request aggregates, connection edges and access digests, which matter less than a cluster's health,
    /// its links and its displaced traffic. Returns whether there were any.
    fn drop_largest_requests(&mut self) -> bool {
        let largest = self.held.values_mut().max_by_key(|stored| stored.request_weight);
        let Some(stored) = largest.filter(|stored| stored.request_weight > 0) else { return false };
        let summary = Arc::make_mut(&mut stored.summary);
        (summary.recent_requests, summary.connection_dependencies) = (None, Vec::new());
        summary.open_connections = None;
        summary.data_path.iter_mut().for_each(drop_connection_edges);
        summary.outside.iter_mut().for_each(|outside| outside.truncate(0));
        if let Some(access) = summary.access.as_mut().filter(|access| !access.is_all_open) {
            let dropped = u32::try_from(std::mem::take(&mut access.exports).len()).unwrap_or(u32::MAX);
            access.omitted = access.omitted.saturating_add(dropped);
        }
        let requests = &mut summary.requests;
        let counts = requests.edges.iter().map(|(_, counts)| counts.requests);
        let omitted = counts.fold(requests.omitted, u64::saturating_add);
        *requests = RequestSummary { period_ms: requests.period_ms, omitted, ..RequestSummary::default() };
        stored.weight -= stored.request_weight;
        self.weight -= std::mem::take(&mut stored.request_weight);
        true
    }

    fn largest_but(&self, key: AgentConnectionKey) -> Option<AgentConnectionKey> {
        let others = self.held.iter().filter(|(other, _)| **other != key);
        others.max_by_key(|(_, stored)| stored.weight).map(|(key, _)| *key)
    }

    fn remove(&mut self, key: AgentConnectionKey) {
        if let Some(stored) = self.held.remove(&key) {
            self.weight -= stored.weight;
        }
    }

    fn expire(&mut self, now: Instant) {
        let over = |stored: &StoredSummary| {
            stored
                .disconnected_at
                .is_some_and(|at| now.saturating_duration_since(at) >= DISCONNECTED_SUMMARY_TTL)
        };
        let over: Vec<AgentConnectionKey> =
            self.held.iter().filter(|(_, stored)| over(stored)).map(|(key, _)| *key).collect();
        over.into_iter().for_each(|key| self.remove(key));
    }
}

/// Counts the edges of a report as omitted.
pub(super) fn drop_connection_edges(report: &mut DataPathReport) {
    report.omitted = report.omitted.saturating_add(report.edges.len() as u64);
    (report.edges, report.recent_edges) = Default::default();
}

fn estimate_label_bytes(edge: &RequestEdge) -> usize {
    2 * NAME_OVERHEAD_BYTES + edge.route.len() + edge.workload.len() + edge.peer_workload.len()
}

/// The maps are B-trees, whose nodes are about half full.
fn estimate_connection_edge_bytes(report: &DataPathReport) -> usize {
    let edges = report.edges.iter().chain(&report.recent_edges);
    edges
        .map(|(edge, counts)| {
            2 * (size_of_val(edge) + size_of_val(counts))
                + estimate_label_bytes(&edge.ends)
                + counts.error_replies.len() * COUNT_ENTRY_BYTES
        })
        .sum()
}

/// Estimates the memory use of a report without its edges.
fn estimate_data_path_bytes(report: &DataPathReport) -> usize {
    let all_links = || report.links.values().chain([&report.cluster_network]);
    let failing = all_links().flat_map(|link| link.failing_proxies.keys()).map(|(_, proxy)| proxy.len());
    let links = all_links().map(|link| 2 * size_of_val(link)).chain(failing);
    let refusals = report.refusals.iter().map(|one| size_of_val(one) + one.proxy.len() + one.gateway.len());
    let displacements = report.displacements.iter().map(|one| {
        let callers: usize = one.callers.iter().map(String::len).sum();
        size_of_val(one) + callers + (one.to.len() + one.callers.len()) * NAME_OVERHEAD_BYTES
    });
    let lags = report.lags.iter().map(|one| size_of_val(one) + one.proxy.len() + one.workload.len());
    let entries = links
        .chain(refusals)
        .chain(lags)
        .chain(displacements)
        .chain(report.load_limits.iter().map(size_of_val));
    let addresses = report.restarts.len() + all_links().map(|link| link.addresses.0.len()).sum::<usize>();
    entries.map(|bytes| bytes + NAME_OVERHEAD_BYTES).sum::<usize>() + addresses * COUNT_ENTRY_BYTES
}

fn estimate_request_bytes(requests: &RequestSummary) -> usize {
    let statuses = |counts: &RequestCounts| size_of_val(&counts.statuses[..]);
    let edges = requests
        .edges
        .iter()
        .map(|entry| size_of_val(entry) + estimate_label_bytes(&entry.0) + statuses(&entry.1));
    let pods = requests.pods.iter().map(|pod| size_of_val(pod) + pod.pod.len() + statuses(&pod.counts));
    let errors = requests.proxy_errors.iter().map(|error| {
        size_of_val(error)
            + estimate_label_bytes(&error.edge)
            + error.object.len()
            + error.message.len()
            + error.request.len()
            + error.denial.as_ref().map_or(0, |denial| denial.code.len())
    });
    let ejections = requests.ejections.iter().map(size_of_val);
    let objects =
        requests.routing_objects.iter().map(|one| size_of_val(one) + one.object.len() + one.summary.len());
    edges
        .chain(pods)
        .chain(errors)
        .chain(ejections)
        .chain(objects)
        .map(|bytes| bytes + NAME_OVERHEAD_BYTES)
        .sum()
}

/// Estimates a summary's memory use in bytes, without its request aggregates.
fn estimate_bytes(summary: &ClusterHealthSummary) -> usize {
    let proxies = summary.proxies.iter();
    let proxies = proxies.map(|p| size_of::<ProxySummary>() + p.pod.len() + p.version.len() + p.error.len());
    let failures = summary.failures.iter();
    let failures =
        failures.map(|f| size_of::<CallFailure>() + NAME_OVERHEAD_BYTES + f.address.len() + f.message.len());
    let unread = summary.invalid_objects.iter().map(|u| size_of::<ObjectReport>() + u.text_bytes());
    let faults =
        summary.sidecar_faults.iter().map(|f| size_of::<SidecarFault>() + f.pod.len() + f.reason.len());
    let faults = faults
        .chain(summary.proxies.iter().flat_map(|p| &p.fault).map(|f| f.message.len() + f.address.len()));
    let capabilities = summary.capabilities.iter().map(|report| {
        let examples = report.outdated.iter().flat_map(|group| &group.examples);
        examples.map(String::len).sum::<usize>()
            + (report.outdated.len() + report.partial_drains.len()) * NAME_OVERHEAD_BYTES
    });
    size_of::<ClusterHealthSummary>()
        + capabilities.sum::<usize>()
        + summary.data_path.as_ref().map_or(0, estimate_data_path_bytes)
        + summary.agent_errors.iter().map(|error| size_of::<String>() + error.len()).sum::<usize>()
        + summary
            .foreign
            .iter()
            .map(|one| size_of_val(one) + NAME_OVERHEAD_BYTES + one.message.len())
            .sum::<usize>()
        + summary.version.len()
        + summary.dns_zone_error.as_ref().map_or(0, String::len)
        + summary
            .agent_disks
            .iter()
            .map(|disk| {
                size_of_val(disk) + disk.replica.len() + disk.write_error.as_ref().map_or(0, String::len)
            })
            .sum::<usize>()
        + proxies.chain(failures).chain(unread).chain(faults).sum::<usize>()
        + summary
            .config_findings
            .iter()
            .map(|one| size_of_val(one) + NAME_OVERHEAD_BYTES + one.text_bytes())
            .sum::<usize>()
        + summary.traffic.len() * (size_of::<TrafficStats>() + NAME_OVERHEAD_BYTES)
        + summary.unknown_services.len() * (size_of::<UnknownServiceLookup>() + NAME_OVERHEAD_BYTES)
        + size_of_val(summary.undeclared_http.as_slice())
        + summary.undeclared_http.len() * NAME_OVERHEAD_BYTES
        + summary.route_coverage.as_ref().map_or(0, |all| all.len() * 2 * NAME_OVERHEAD_BYTES)
        + size_of_val(summary.pod_ranges.as_slice())
}

fn estimate_outside_bytes(outside: &OutsideTraffic) -> usize {
    let bytes = |edge: &OutsideEdge| {
        2 * (size_of_val(edge) + NAME_OVERHEAD_BYTES) + edge.workload.len() + edge.denied_by.len()
    };
    outside.edges.keys().map(bytes).sum()
}

/// The sets are B-trees, whose nodes are about half full.
fn estimate_access_bytes(access: &AccessSummary) -> usize {
    let digests = access.distinct_digests().into_iter();
    let digests =
        digests.map(|digest| size_of::<AccessDigest>() + 2 * size_of::<u64>() * digest.rule_count());
    digests.sum::<usize>() + access.exports.len() * 3 * NAME_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::data_path::{ConnectionEdge, EdgeProtocol};
    use sealane_core::diagnostics::requests::PodRequests;
    use sealane_core::diagnostics::summary::ConnectionSide;

    const EAST: ClusterId = ClusterId(1);
    const WEST: ClusterId = ClusterId(2);

    fn summary_with_version(version: &str) -> ClusterHealthSummary {
        ClusterHealthSummary { version: version.to_owned(), ..ClusterHealthSummary::default() }
    }

    fn versions(store: &mut SummaryStore, now: Instant) -> Vec<(ClusterId, String)> {
        store.summaries(now).into_iter().map(|((id, _), piece)| (id, piece.summary.version.clone())).collect()
    }

    #[test]
    fn summary_is_kept_for_a_minute_after_disconnect() {
        let (start, mut store) = (Instant::now(), SummaryStore::default());
        let at = |s: u64| start + Duration::from_secs(s);
        store.put(at(0), (EAST, 1), summary_with_version("old"), -3);
        store.put(at(10), (EAST, 1), summary_with_version("new"), 5);
        let [(_, piece)] = &store.summaries(at(14))[..] else { panic!("not one") };
        assert_eq!((piece.summary.version.as_str(), piece.age_ms, piece.clock_ms), ("new", 4_000, 5));
        store.on_disconnect(at(20), (EAST, 1));
        assert_eq!(versions(&mut store, at(79)), [(EAST, "new".to_owned())]);
        assert_eq!(versions(&mut store, at(80)), Vec::new());
        assert_eq!(store.weight, 0);
    }

    #[test]
    fn request_aggregates_are_dropped_before_any_health_summary() {
        let (now, mut store) = (Instant::now(), SummaryStore::default());
        for cluster in [EAST, WEST] {
            let (mut summary, pod) = (summary_with_version("a"), "p".repeat(MAX_TOTAL_BYTES / 2));
            let service = "shop/cart".parse().unwrap();
            summary.requests.pods.push(PodRequests {
                onset: None,
                service,
                pod,
                address: None,
                counts: Default::default(),
            });
            store.put(now, (cluster, 1), summary, 0);
        }
        let pods = store.summaries(now).into_iter().map(|(_, replica)| replica.summary.requests.pods.len());
        assert_eq!(pods.collect::<Vec<_>>(), [1, 0]);
    }

    #[test]
    fn connection_edges_are_dropped_and_links_stay() {
        let mut ends = RequestEdge::new(ConnectionSide::Calling, "shop/db".parse().unwrap());
        ends.workload = "w".repeat(MAX_TOTAL_BYTES);
        let report = DataPathReport {
            edges: [(ConnectionEdge { ends, protocol: EdgeProtocol::Tcp }, Default::default())].into(),
            links: [("west".parse().unwrap(), Default::default())].into(),
            ..DataPathReport::default()
        };
        let (now, mut store) = (Instant::now(), SummaryStore::default());
        store.put(now, (EAST, 1), ClusterHealthSummary { data_path: Some(report), ..Default::default() }, 0);
        let kept = store.summaries(now)[0].1.summary.data_path.clone().unwrap();
        assert_eq!((kept.edges.len(), kept.omitted, kept.links.len()), (0, 1, 1));
    }

    #[test]
    fn reconnecting_agent_replaces_its_previous_summary() {
        let (now, mut store) = (Instant::now(), SummaryStore::default());
        store.put(now, (EAST, 1), summary_with_version("a"), 0);
        store.put(now, (EAST, 2), summary_with_version("b"), 0);
        store.put(now, (WEST, 3), summary_with_version("c"), 0);
        store.on_disconnect(now, (EAST, 1));
        store.on_disconnect(now, (WEST, 3));
        store.put(now, (EAST, 4), summary_with_version("a again"), 0);
        let all = [(EAST, "b"), (EAST, "a again"), (WEST, "c")].map(|(id, text)| (id, text.to_owned()));
        assert_eq!(versions(&mut store, now), all);
    }

    #[test]
    fn neither_many_connections_nor_long_summaries_fill_the_memory() {
        let (start, mut store) = (Instant::now(), SummaryStore::default());
        for n in 0..20 {
            store.put(start + Duration::from_secs(n), (EAST, n), summary_with_version("x"), 0);
        }
        assert_eq!(store.held.keys().map(|(_, n)| *n).collect::<Vec<_>>(), (12..20).collect::<Vec<_>>());
        let long = "y".repeat(MAX_TOTAL_BYTES / 3);
        for n in 0..5 {
            store.put(start, (ClusterId(10 + n), 0), summary_with_version(&long), 0);
            assert!(store.weight <= MAX_TOTAL_BYTES);
        }
        assert!(store.held.contains_key(&(ClusterId(14), 0)), "the newest stays");
        assert!(store.held.contains_key(&(EAST, 19)), "and who says little");
        assert_eq!(store.weight, store.held.values().map(|held| held.weight).sum::<usize>());
    }
}
