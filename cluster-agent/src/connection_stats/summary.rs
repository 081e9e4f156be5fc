//! Builds the summary: problems first, then the busiest pairs of service and cluster, then one total for the rest. Pure.

use super::StatsWindow;
use prost::Message;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::foreign::ForeignReport;
use sealane_core::diagnostics::outside::OutsideTraffic;
use sealane_core::diagnostics::report::ObjectReport;
use sealane_core::diagnostics::requests::{RequestSummary, RoutingObjectSummary};
use sealane_core::diagnostics::route_coverage::RouteCoverage;
use sealane_core::diagnostics::summary::{
    AgentDisk, ClusterHealthSummary, MAX_SUMMARY_BYTES, ProxyRole, ProxySummary, SidecarFault, TrafficStats,
    UndeclaredHttpPort, UnknownServiceLookup,
};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;
use sealane_proto::Wire;
use sealane_route::redact::ConfigSharing;
use std::cmp::Reverse;

/// The bytes of a summary that are reserved for the traffic totals, the agent's and the DNS server's error, the version and the counts.
const RESERVED_BYTES: usize = 1_500;
/// The byte budget of each section of a summary. Unused bytes go to later sections.
const MAX_AGENT_DISK_BYTES: usize = 2 * 1024;
const MAX_UNHEALTHY_PROXIES_BYTES: usize = 16 * 1024;
const MAX_FAILURES_BYTES: usize = 20 * 1024;
const MAX_UNREAD_BYTES: usize = 8 * 1024;
const MAX_FINDINGS_BYTES: usize = 12 * 1024;
const MAX_UNKNOWN_BYTES: usize = 4 * 1024;
const MAX_SIDECAR_FAULTS_BYTES: usize = 5 * 1024;
const MAX_UNDECLARED_HTTP_BYTES: usize = 3 * 1024;
const MAX_ROUTE_COVERAGE_BYTES: usize = 16 * 1024;
const MAX_FOREIGN_BYTES: usize = 16 * 1024;
const MAX_DISCONNECTED_SIDECARS_BYTES: usize = 3 * 1024;
/// Bytes of a health summary that its traffic stats must leave free for the list of healthy proxies.
const HEALTHY_PROXIES_RESERVED_BYTES: usize = 6 * 1024;
/// The maximum number of pod CIDRs in a summary. Every cluster keeps its lowest ranges, so identical ranges in two clusters
/// are still detected.
const MAX_POD_RANGES: usize = 64;
const MAX_SECTION_ENTRIES: usize = 400;
/// The bytes for the protobuf tag and length before each entry of a health summary.
const ENTRY_OVERHEAD_BYTES: usize = 4;
/// Replaces a method and a path that must not leave the cluster. An empty text would mean that a whole connection was denied.
const REDACTED_REQUEST: &str = "HTTP requests";

/// The parts of a cluster health summary that do not come from proxy stats.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SummaryExtras {
    /// The current time on the agent's clock.
    pub clock: Millis,
    /// Whether the paths of refused requests may leave the cluster.
    pub sharing: ConfigSharing,
    /// The source objects that the agent cannot use.
    pub unread: Vec<ObjectReport>,
    /// The findings about routes and policies, the most important first.
    pub findings: Vec<ConfigFinding>,
    /// Queried DNS names that do not exist.
    pub unknown: Vec<UnknownServiceLookup>,
    /// The cluster's pod CIDRs, sorted.
    pub pod_ranges: Vec<Cidr>,
    /// Pods whose sidecar is missing, bypassed or disconnected, the most important first.
    pub sidecar_faults: Vec<SidecarFault>,
    /// The undeclared ports that received HTTP.
    pub undeclared_http: Vec<UndeclaredHttpPort>,
    /// The callers that the routes of other clusters miss.
    pub route_coverage: Vec<RouteCoverage>,
    /// The cluster's routes and policies.
    pub routing_objects: Vec<RoutingObjectSummary>,
    /// The agent's own lasting errors; at most one.
    pub agent_errors: Vec<String>,
    /// This replica's disk; `None` before its first check.
    pub agent_disk: Option<AgentDisk>,
    /// The reports on foreign meshes, the most important first.
    pub foreign: Vec<ForeignReport>,
    /// The connections that left the cluster.
    pub outside: OutsideTraffic,
}

/// Summarizes a stats window in at most [`MAX_SUMMARY_BYTES`] bytes.
#[must_use]
pub fn summarize(window: &mut StatsWindow, extras: SummaryExtras, now: u64) -> ClusterHealthSummary {
    let SummaryExtras {
        clock,
        sharing,
        unread: invalid_objects,
        findings,
        unknown: mut unknown_services,
        mut pod_ranges,
        sidecar_faults,
        undeclared_http,
        route_coverage,
        routing_objects,
        agent_errors,
        agent_disk,
        foreign,
        outside,
    } = extras;
    pod_ranges.truncate(MAX_POD_RANGES);
    let is_unhealthy = |proxy: &ProxySummary| {
        let has_expired = proxy.not_after != Millis(0) && proxy.not_after < clock;
        !proxy.is_healthy() || has_expired
    };
    let (unhealthy, mut healthy): (Vec<ProxySummary>, Vec<ProxySummary>) =
        window.proxies(now).into_iter().partition(is_unhealthy);
    // List gateways first, so that their health fits into the size-limited summary however many sidecars there are.
    healthy.sort_by_key(|proxy| proxy.role != ProxyRole::Gateway);
    let mut failures = window.failures.snapshot(now);
    failures.sort_by_key(|failure| Reverse(failure.count));
    unknown_services.sort_by_key(|lookup| Reverse(lookup.count));

    let ranges: usize = pod_ranges.iter().map(|range| range.to_string().len() + ENTRY_OVERHEAD_BYTES).sum();
    let mut left = MAX_SUMMARY_BYTES - RESERVED_BYTES - ranges;
    let (agent_disks, _) = take_within_budget(&mut left, MAX_AGENT_DISK_BYTES, Vec::from_iter(agent_disk));
    let (mut proxies, _) = take_within_budget(&mut left, MAX_UNHEALTHY_PROXIES_BYTES, unhealthy);
    let (failures, _) = take_within_budget(&mut left, MAX_FAILURES_BYTES, failures);
    let (invalid_objects, _) = take_within_budget(&mut left, MAX_UNREAD_BYTES, invalid_objects);
    let (unknown_services, _) = take_within_budget(&mut left, MAX_UNKNOWN_BYTES, unknown_services);
    // With several agent replicas, most sidecars are connected to another replica and look disconnected here. Their entries
    // get a separate byte budget in the summary, so that they do not displace other sidecar faults.
    let (disconnected, others): (Vec<_>, Vec<_>) =
        sidecar_faults.into_iter().partition(|fault| fault.kind.is_disconnection());
    let (mut sidecar_faults, _) = take_within_budget(&mut left, MAX_SIDECAR_FAULTS_BYTES, others);
    sidecar_faults.extend(take_within_budget(&mut left, MAX_DISCONNECTED_SIDECARS_BYTES, disconnected).0);
    let (undeclared_http, _) = take_within_budget(&mut left, MAX_UNDECLARED_HTTP_BYTES, undeclared_http);
    let (config_findings, more_config_findings) = take_findings(&mut left, findings);
    let budget = left.saturating_sub(HEALTHY_PROXIES_RESERVED_BYTES).min(MAX_FOREIGN_BYTES);
    let (foreign, more_foreign) = take_within_budget(&mut left, budget, foreign);
    let budget = left.saturating_sub(HEALTHY_PROXIES_RESERVED_BYTES).min(MAX_ROUTE_COVERAGE_BYTES);
    let (route_coverage, _) = take_within_budget(&mut left, budget, route_coverage);
    let budget = left.saturating_sub(HEALTHY_PROXIES_RESERVED_BYTES);
    let traffic = busiest(&mut left, budget, window.traffic(now).iter().cloned().collect());
    let budget = left;
    let (healthy, more) = take_within_budget(&mut left, budget, healthy);
    proxies.extend(healthy);
    let requests = shared_requests(window.requests.summary(now), sharing);
    ClusterHealthSummary {
        now: clock,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        proxies,
        more_proxies: u32::try_from(more.len()).unwrap_or(u32::MAX),
        more_foreign: u32::try_from(more_foreign.len()).unwrap_or(u32::MAX),
        failures,
        traffic,
        invalid_objects,
        config_findings,
        more_config_findings,
        unknown_services,
        pod_ranges,
        sidecar_faults,
        undeclared_http,
        route_coverage: Some(route_coverage),
        recent_requests: window.requests.recent(&requests, now),
        requests: RequestSummary { routing_objects, ..requests },
        connection_dependencies: window.dependencies.summary(now),
        outside: Some(outside),
        open_connections: Some(window.open_connections(now)),
        data_path: Some(window.data_path.summary(now)),
        agent_errors,
        agent_disks,
        foreign,
        ..ClusterHealthSummary::default()
    }
}

/// The findings that fit, and the number of the others that are certain to be problems.
fn take_findings(left: &mut usize, all: Vec<ConfigFinding>) -> (Vec<ConfigFinding>, u32) {
    let budget = left.saturating_sub(HEALTHY_PROXIES_RESERVED_BYTES).min(MAX_FINDINGS_BYTES);
    let (listed, mut rest) = take_within_budget(left, budget, all);
    rest.retain(|finding| !finding.kind.needs_confirmation() && finding.kind != FindingKind::Unused);
    (listed, u32::try_from(rest.len()).unwrap_or(u32::MAX))
}

fn shared_requests(mut requests: RequestSummary, sharing: ConfigSharing) -> RequestSummary {
    if sharing == ConfigSharing::NamesOnly {
        for error in requests.proxy_errors.iter_mut().filter(|error| !error.request.is_empty()) {
            REDACTED_REQUEST.clone_into(&mut error.request);
        }
    }
    requests
}

/// Keeps the traffic stats of the busiest (service, cluster) pairs that fit the byte budget. Sums all others into two
/// totals: one for the calling side and one for the called side.
fn busiest(left: &mut usize, budget: usize, all: Vec<TrafficStats>) -> Vec<TrafficStats> {
    let (mut named, mut rest): (Vec<_>, Vec<_>) = all.into_iter().partition(|t| t.service.is_some());
    named.sort_by_key(|t| {
        Reverse((t.connections.saturating_add(t.failures), t.sent.saturating_add(t.received)))
    });
    let (mut named, others) = take_within_budget(left, budget, named);
    for other in others {
        match rest.iter_mut().find(|sum| sum.side == other.side) {
            Some(sum) => sum.add(&other),
            None => rest.push(TrafficStats { service: None, cluster: None, ..other }),
        }
    }
    named.extend(rest);
    named
}

/// Splits `all` into the entries that fit the summary section's byte budget and the rest. Subtracts the used bytes from
/// `left`.
fn take_within_budget<T: Wire>(left: &mut usize, budget: usize, mut all: Vec<T>) -> (Vec<T>, Vec<T>) {
    let budget = budget.min(*left);
    let (mut used, mut count) = (0, 0);
    for one in all.iter().take(MAX_SECTION_ENTRIES) {
        let length = one.to_wire().encoded_len() + ENTRY_OVERHEAD_BYTES;
        if used + length > budget {
            break;
        }
        (used, count) = (used + length, count + 1);
    }
    *left -= used;
    let rest = all.split_off(count);
    (all, rest)
}
