//! Connection stats of this replica's proxies. Each proxy reports its counters every five seconds, and the agent summarizes
//! them for the server it is connected to.
//!
//! [`StatsWindow`] and [`summarize`] are pure. Invariant: stats never influence the proxy configuration.

mod buckets;
mod callers;
mod capabilities;
mod data_path;
mod dependencies;
mod faults;
mod new_calls;
mod observed_calls;
mod open_connections;
mod reporting_proxy;
mod requests;
mod summary;
mod undeclared_http;
mod window;

pub(crate) use buckets::BUCKET_PERIOD_MS;
pub(crate) use capabilities::partial_drains;
pub(crate) use new_calls::{BackendHealth, CallCounts, CallReports};
pub(crate) use reporting_proxy::ReportingProxy;
pub use summary::{SummaryExtras, summarize};
pub use window::StatsWindow;

use crate::dns::DnsMetrics;
use crate::{config_findings, ingress_findings};
use callers::RecentCallers;
use observed_calls::CallStore;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::CachedView;
use sealane_agent_source::SourceSyncState;
use sealane_core::diagnostics::access_digest::AccessSummary;
use sealane_core::diagnostics::capabilities::CapabilityReport;
use sealane_core::diagnostics::data_path::{ContainerRestarts, Displacement};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::foreign::ForeignReport;
use sealane_core::diagnostics::open_connections::{OpenConnectionKey, OpenCounts};
use sealane_core::diagnostics::outside::OutsideTraffic;
use sealane_core::diagnostics::route_coverage::RouteCoverage;
use sealane_core::diagnostics::summary::{
    AgentDisk, CallFailure, ClusterHealthSummary, ConnectionMetrics, ConnectionSide, ProxyStatsReport,
    SidecarFault, UndeclaredHttpPort, truncate_text,
};
use sealane_core::name::{ClusterName, Namespace, NetworkName, PodKey, ServiceKey};
use sealane_proto::Wire;
use sealane_proto::summary::v1 as wire;
use sealane_route::redact::ConfigSharing;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};
use undeclared_http::UndeclaredHttpPorts;

/// How often a summary is sent.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);
/// How often it is sent while calls to a drained cluster remain, so that `sealane cluster drain --wait` sees their end soon.
const DRAIN_SUMMARY_INTERVAL: Duration = Duration::from_secs(3);
/// How soon a summary is sent after a new connection failure. Manifest errors are reported with the same delay, because a
/// half-written file has transient errors.
const URGENT_SUMMARY_DELAY: Duration = Duration::from_secs(1);

/// The protocol's limit on undeclared ports in one proxy report.
const MAX_REPORTED_PORTS: usize = 64;

/// Collects the proxies' recent stats. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct ProxyStatsCollector {
    window: Arc<Mutex<StatsWindow>>,
    callers: Arc<Mutex<RecentCallers>>,
    calls: Arc<Mutex<CallStore>>,
    /// The proxies' connection totals since the agent started, for metrics.
    totals: Arc<Mutex<ConnectionMetrics>>,
    /// Incremented when the next summary should not wait, as after a new connection failure.
    urgent_changes: watch::Sender<u64>,
    /// The result of the last sidecar audit.
    sidecar_faults: watch::Sender<Vec<SidecarFault>>,
    route_coverage: watch::Sender<Vec<RouteCoverage>>,
    route_findings: watch::Sender<Vec<ConfigFinding>>,
    access_findings: watch::Sender<Vec<ConfigFinding>>,
    /// The digests of all exports; `None` until the catalog is known.
    access_digests: watch::Sender<Option<AccessSummary>>,
    partial_drains: watch::Sender<BTreeSet<ClusterName>>,
    ingress_findings: watch::Sender<Vec<ConfigFinding>>,
    foreign_reports: watch::Sender<Vec<ForeignReport>>,
    agent_disk: watch::Sender<Option<AgentDisk>>,
    dns_zone_error: watch::Sender<Option<String>>,
    undeclared_http: Arc<Mutex<UndeclaredHttpPorts>>,
}

impl ProxyStatsCollector {
    fn window(&self) -> MutexGuard<'_, StatsWindow> {
        // Ignore lock poisoning: after a panic, at most one report is missing.
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records which pod a proxy runs in, for a proxy that does not report its pod.
    pub(crate) fn set_pod(&self, proxy: u64, pod: String) {
        self.window().set_pod(proxy, pod);
    }

    /// Records that a proxy has connected. `process` stays the same when it restarts.
    pub(crate) fn connected(&self, proxy: u64, process: &str) {
        self.window().faults.connected(proxy, process, now_ms());
    }

    /// The proxies whose last report with requests had some of this service.
    pub(crate) fn proxies_of(&self, service: &ServiceKey) -> BTreeSet<u64> {
        self.window().requests.proxies_of(service)
    }

    /// The open connections and the latest requests of each proxy.
    pub(crate) fn open_connections_by_proxy(&self) -> Vec<(u64, OpenConnectionKey, OpenCounts)> {
        self.window().open_connections.by_proxy(now_ms())
    }

    fn callers(&self) -> MutexGuard<'_, RecentCallers> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The proxies whose applications have called this service lately.
    pub(crate) fn callers_of(&self, service: &ServiceKey) -> BTreeSet<u64> {
        self.callers().of(service, now_ms())
    }

    /// Records that a proxy has disconnected.
    pub(crate) fn disconnected(&self, proxy: u64) {
        self.callers().remove(proxy);
        self.window().disconnected(proxy, now_ms());
    }

    /// Records that a proxy stopped responding, and schedules a summary for when its time to reconnect
    /// (`PROXY_GRACE_PERIOD_MS`) ends.
    pub(crate) fn timed_out(&self, proxy: u64, status: ProxyStatus) {
        self.callers().remove(proxy);
        self.window().timed_out(proxy, status, now_ms());
        let urgent_changes = self.urgent_changes.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(window::PROXY_GRACE_PERIOD_MS)).await;
            urgent_changes.send_modify(|count| *count += 1);
        });
    }

    /// Takes the calls that proxies have reported since the last time, with the present state of their load balancers.
    pub(crate) fn take_call_reports(&self) -> CallReports {
        let window = &mut *self.window();
        window.new_calls.take(&window.requests, &window.data_path)
    }

    /// Sets the displacements, with their ages at `now`. A start or an end is reported soon.
    pub(crate) fn set_displacements(&self, displacements: Vec<Displacement>, now: u64) {
        if self.window().data_path.set_displacements(displacements, now) {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets the restarts that the next summaries report.
    pub(crate) fn set_restarts(&self, restarts: BTreeMap<IpAddr, ContainerRestarts>) {
        self.window().data_path.restarts = restarts;
    }

    /// Sets the sidecar faults that the next summaries report.
    pub(crate) fn set_sidecar_faults(&self, faults: Vec<SidecarFault>) {
        self.sidecar_faults.send_replace(faults);
    }

    /// Sets which callers the routes of other clusters miss. A change is reported soon.
    pub(crate) fn set_route_coverage(&self, coverage: Vec<RouteCoverage>) {
        if self.route_coverage.send_replace(coverage) != *self.route_coverage.borrow() {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets the findings about routes and TrafficPolicies. A change is reported soon.
    pub(crate) fn set_route_findings(&self, findings: Vec<ConfigFinding>) {
        if watch_ext::send_if_changed(&self.route_findings, findings) {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets the result of a check of the policies. A change of its findings or drains is reported soon.
    pub(crate) fn set_policy_check(&self, check: config_findings::PolicyCheck) {
        self.access_digests.send_replace(check.access);
        let have_drains_changed = watch_ext::send_if_changed(&self.partial_drains, check.partial_drains);
        if watch_ext::send_if_changed(&self.access_findings, check.findings) || have_drains_changed {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets the findings about Gateways. A change is reported soon.
    pub(crate) fn set_ingress_findings(&self, findings: Vec<ConfigFinding>) {
        if watch_ext::send_if_changed(&self.ingress_findings, findings) {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Only the leader reports the findings that all replicas share.
    fn findings(&self, is_leader: bool) -> Vec<ConfigFinding> {
        let mut all = self.route_findings.borrow().clone();
        all.extend_from_slice(&self.access_findings.borrow());
        ingress_findings::merge(&mut all, self.ingress_findings.borrow().clone());
        all.retain(|finding| is_leader || finding.kind == FindingKind::NoProxy);
        all
    }

    /// Sets the reports on foreign meshes. A change is reported soon.
    pub(crate) fn set_foreign_reports(&self, reports: Vec<ForeignReport>) {
        if watch_ext::send_if_changed(&self.foreign_reports, reports) {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets the state of this replica's disk. It is reported soon when writes begin or cease to fail.
    pub(crate) fn set_agent_disk(&self, disk: AgentDisk) {
        let is_failing = disk.write_error.is_some();
        let previous = self.agent_disk.send_replace(Some(disk));
        if previous.is_some_and(|disk| disk.write_error.is_some()) != is_failing {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// Sets why the cluster's DNS server does not serve `clusterset.local`. A change is reported soon.
    pub(crate) fn set_dns_zone_error(&self, error: Option<String>) {
        if watch_ext::send_if_changed(&self.dns_zone_error, error) {
            self.urgent_changes.send_modify(|count| *count += 1);
        }
    }

    /// The proxies' connection totals since the agent started.
    pub(crate) fn totals(&self) -> Arc<Mutex<ConnectionMetrics>> {
        Arc::clone(&self.totals)
    }

    fn add_to_totals(&self, stats: &ProxyStatsReport) {
        let mut totals = self.totals.lock().unwrap_or_else(PoisonError::into_inner);
        stats.traffic.iter().for_each(|traffic| totals.add(traffic));
        stats.failures.iter().for_each(|failure| totals.failed(failure));
    }

    fn undeclared_http(&self) -> MutexGuard<'_, UndeclaredHttpPorts> {
        self.undeclared_http.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the undeclared ports on which a proxy saw HTTP.
    pub(crate) fn record_undeclared_http(&self, proxy: u64, report: wire::UndeclaredHttpReport) {
        for port in report.ports.into_iter().take(MAX_REPORTED_PORTS) {
            match UndeclaredHttpPort::from_wire(port) {
                Ok(port) => self.undeclared_http().record(port, now_ms()),
                Err(error) => tracing::debug!(proxy, %error, "ignoring an invalid port from a proxy"),
            }
        }
    }

    /// Records a proxy's stats. `index` resolves addresses to pods.
    pub(crate) fn record(
        &self,
        reporter: ReportingProxy<'_>,
        stats: wire::Experience,
        index: &RwLock<ClusterIndex>,
    ) {
        let proxy = reporter.id;
        match ProxyStatsReport::from_wire(stats) {
            Ok(mut stats) => {
                self.add_to_totals(&stats);
                self.callers().record(proxy, &stats, now_ms());
                let index = index.read().unwrap_or_else(PoisonError::into_inner);
                name_pods(&mut stats.failures, &index);
                reporter.add_names(&mut stats, &index);
                drop(index);
                if reporter.workload.is_some() {
                    self.window().dependencies.record(&stats, now_ms());
                }
                if self.window().record(proxy, &stats, now_ms()) {
                    self.urgent_changes.send_modify(|count| *count += 1);
                }
            }
            Err(error) => tracing::debug!(proxy, %error, "ignoring invalid stats from a proxy"),
        }
    }
}

/// Adds the pod name to the address of each failure at a pod of this cluster, since a proxy knows only the address.
fn name_pods(failures: &mut [CallFailure], index: &ClusterIndex) {
    for failure in failures {
        let Ok(address) = failure.address.parse::<SocketAddr>() else { continue };
        // A caller may have dialled another cluster, so only an endpoint of the service names its pod.
        let called = index
            .pod_at(&failure.service.namespace, address.ip())
            .filter(|_| failure.side == ConnectionSide::Called);
        let pod = called.map(|(pod, _)| pod.clone()).or_else(|| {
            let mut endpoints = index.slices_of(&failure.service).flat_map(|(_, slice)| &slice.endpoints);
            Some(endpoints.find(|endpoint| endpoint.address == address.ip())?.pod.as_ref()?.key.clone())
        });
        if let Some(pod) = pod {
            failure.address = truncate_text(&format!("{address} (pod {pod})"));
        }
    }
}

/// The inputs of the cluster health summary that the agent sends to a federation server.
#[derive(Debug, Clone)]
pub struct SummarySources {
    /// Whether the rules and settings of routes and policies may leave the cluster.
    pub sharing: ConfigSharing,
    /// The connection stats that the proxies reported.
    pub connection_stats: ProxyStatsCollector,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The source's read errors.
    pub sync_state: watch::Receiver<SourceSyncState>,
    /// The DNS metrics, with the queried unknown names.
    pub dns: Arc<DnsMetrics>,
    /// The cluster index, for looking up pods.
    pub index: Arc<RwLock<ClusterIndex>>,
    /// The name of the network that this cluster's pods are in by default.
    pub network: NetworkName,
}

impl SummarySources {
    /// Builds the current health summary. Only the leader includes the errors from reading the cluster's objects, since all
    /// replicas see the same ones.
    #[must_use]
    pub fn summary(
        &self,
        cached_view: &CachedView,
        is_leader: bool,
        session_error: Option<&str>,
    ) -> ClusterHealthSummary {
        let now = now_ms();
        let proxies = self.proxies.borrow().clone();
        let unread = if is_leader { self.sync_state.borrow().unread() } else { Vec::new() };
        let findings = self.connection_stats.findings(is_leader);
        let mut unknown = self.dns.unknown_services.report(now);
        // Do not report lookups of services that are imported: the import may have appeared since the query, and a headless
        // import without endpoints has no DNS name.
        unknown.retain(|lookup| cached_view.import(&lookup.service).is_none());
        let is_undeclared_import = |service: &ServiceKey, number: u16| {
            let mut ports = cached_view.import(service).into_iter().flat_map(|import| &import.ports);
            ports.any(|port| port.port == number && port.is_undeclared())
        };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let pod_ranges = index.pod_ranges(&self.network);
        let undeclared_http =
            self.connection_stats.undeclared_http().report(&index, is_undeclared_import, now);
        let mut routing_objects = if is_leader { index.routing.summaries() } else { Vec::new() };
        if self.sharing == ConfigSharing::NamesOnly {
            routing_objects.iter_mut().for_each(|object| object.summary.clear());
        }
        let policies = u32::try_from(index.egress_policies.len()).unwrap_or(u32::MAX);
        drop(index);
        let outside = OutsideTraffic { policies, ..self.connection_stats.outside_traffic(now) };
        let sidecar_faults = self.connection_stats.sidecar_faults.borrow().clone();
        let mut window = self.connection_stats.window();
        window.sync_proxies(&proxies, |proxy| self.is_pod_deleted(proxy), now);
        let summary = summarize(
            &mut window,
            SummaryExtras {
                clock: clock::now(),
                sharing: self.sharing,
                unread,
                findings: config_findings::for_summary(findings, self.sharing),
                unknown,
                pod_ranges,
                sidecar_faults,
                undeclared_http,
                route_coverage: self.connection_stats.route_coverage.borrow().clone(),
                routing_objects,
                outside,
                foreign: if is_leader {
                    self.connection_stats.foreign_reports.borrow().clone()
                } else {
                    Vec::new()
                },
                agent_disk: self.connection_stats.agent_disk.borrow().clone(),
                agent_errors: session_error.filter(|_| is_leader).map(truncate_text).into_iter().collect(),
            },
            now,
        );
        drop(window);
        let capabilities = CapabilityReport {
            outdated: capabilities::outdated_proxies(proxies.values()),
            partial_drains: if is_leader {
                self.connection_stats.partial_drains.borrow().clone()
            } else {
                BTreeSet::new()
            },
        };
        let access = is_leader.then(|| self.access_summary(cached_view)).flatten();
        let dns_zone_error = self.connection_stats.dns_zone_error.borrow().clone();
        ClusterHealthSummary { access, dns_zone_error, capabilities: Some(capabilities), ..summary }
    }

    /// The view may not show another exporter, so the exports that seem to be alone are listed too, while there is room.
    fn access_summary(&self, cached_view: &CachedView) -> Option<AccessSummary> {
        let is_shared = |service: &ServiceKey| {
            cached_view.import(service).is_some_and(|import| import.clusters.len() > 1)
        };
        self.connection_stats.access_digests.borrow().as_ref().map(|all| all.bounded(is_shared))
    }

    /// Whether a proxy's pod was deleted, in which case the proxy is not reported as lost.
    fn is_pod_deleted(&self, proxy: &ProxyStatus) -> bool {
        let Some((namespace, name)) = proxy.pod.as_deref().and_then(|pod| pod.split_once('/')) else {
            return false;
        };
        let Ok(namespace) = Namespace::parse(namespace) else { return true };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        !index.pods.contains_key(&PodKey { namespace, name: name.into() })
    }

    /// The summary schedule for a newly connected server.
    pub(crate) fn schedule(&self) -> SummarySchedule {
        SummarySchedule::new(&self.connection_stats, self.sync_state.clone())
    }
}

/// Schedules summaries to one server: immediately, then periodically, and early after a new failure or changed source
/// errors.
#[derive(Debug)]
pub(crate) struct SummarySchedule {
    /// When the last health summary was sent to the server, and when the next one is due.
    times: Option<(tokio::time::Instant, tokio::time::Instant)>,
    urgent_changes: watch::Receiver<u64>,
    sync_state: watch::Receiver<SourceSyncState>,
}

impl SummarySchedule {
    fn new(connection_stats: &ProxyStatsCollector, sync_state: watch::Receiver<SourceSyncState>) -> Self {
        SummarySchedule {
            times: None,
            urgent_changes: connection_stats.urgent_changes.subscribe(),
            sync_state,
        }
    }

    /// Waits until the next summary is due. Cancel-safe.
    pub(crate) async fn due(&mut self) {
        let Some((last, next)) = &mut self.times else { return };
        loop {
            let soon = tokio::select! {
                () = sleep_until(*next) => return,
                () = watch_ext::next_change(&mut self.urgent_changes) => *last + URGENT_SUMMARY_DELAY,
                () = watch_ext::next_change(&mut self.sync_state) => tokio::time::Instant::now() + URGENT_SUMMARY_DELAY,
            };
            *next = soon.min(*next);
        }
    }

    /// Records that a summary is being sent now.
    pub(crate) fn mark_sent(&mut self) {
        let now = tokio::time::Instant::now();
        self.times = Some((now, now + SUMMARY_INTERVAL));
        self.urgent_changes.mark_unchanged();
        self.sync_state.mark_unchanged();
    }

    /// Makes the next summary due sooner, if the one that was just sent has calls to a drained cluster.
    pub(crate) fn follow_drains(&mut self, sent: &ClusterHealthSummary, cached_view: &CachedView) {
        let mut keys = sent.open_connections.iter().flat_map(|open| open.entries.keys());
        let is_drained = |cluster| cached_view.peer(cluster).is_some_and(|peer| peer.drain.is_some());
        let has_calls = keys.any(|key| key.side == ConnectionSide::Calling && is_drained(&key.cluster));
        if let Some((last, next)) = self.times.as_mut().filter(|_| has_calls) {
            *next = *last + DRAIN_SUMMARY_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests;
