//! An agent's summary of its proxies' connection stats and its pod CIDRs. It feeds diagnostics and never affects a view, so
//! a lying agent can mislead only about its own cluster and calls to or from it.

mod counters;
mod metrics;

pub use counters::{RecentFailures, TrafficTally};
pub use metrics::ConnectionMetrics;

use super::access_digest::AccessSummary;
use super::capabilities::CapabilityReport;
use super::data_path::DataPathReport;
use super::dependencies::ConnectionDependency;
use super::findings::ConfigFinding;
use super::foreign::ForeignReport;
use super::open_connections::OpenConnections;
use super::outside::OutsideTraffic;
use super::report::ObjectReport;
use super::requests::RequestSummary;
use super::route_coverage::RouteCoverage;
use crate::name::{ClusterName, ServiceKey};
use crate::net::cidr::Cidr;
use crate::time::{Millis, Revision};

/// The bucket bounds of [`TrafficStats::connect_latency`] in microseconds: 0.25 ms, doubling up to 16 s. A last bucket
/// counts everything slower.
pub const CONNECT_LATENCY_BUCKETS_US: [u64; 17] = [
    250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_024_000,
    2_048_000, 4_096_000, 8_192_000, 16_384_000,
];

/// Maximum encoded size of a summary, without its requests.
pub const MAX_SUMMARY_BYTES: usize = 64 * 1024;
/// Maximum size of one text in a summary.
pub const MAX_SUMMARY_TEXT_BYTES: usize = 500;

/// Truncates a text to the summary's limit.
#[must_use]
pub fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_SUMMARY_TEXT_BYTES)].to_owned()
}

/// A proxy's connection stats for its agent, counted since its previous report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProxyStatsReport {
    /// The failed connections.
    pub failures: Vec<CallFailure>,
    /// Connection stats by service and cluster.
    pub traffic: Vec<TrafficStats>,
    /// The expiry of the proxy's certificate.
    pub not_after: Millis,
    /// The proxy's build version.
    pub version: String,
    /// The completed HTTP requests.
    pub requests: RequestSummary,
    /// The limit at which the proxy refused connections. Empty if it refused none.
    pub limit: String,
    /// Whom the proxy last refused before a service was named, and why. Empty if it refused nobody.
    pub refusal: String,
    /// The connections that are open now. `None` if the proxy is too old to report them.
    pub open_connections: Option<OpenConnections>,
    /// The connection edges, links and load limits. `None` if the proxy is too old to report them.
    pub data_path: Option<DataPathReport>,
}

/// The health summary of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterHealthSummary {
    /// The time when the agent sent this summary, by its own clock.
    pub now: Millis,
    /// The version of the agent's build.
    pub version: String,
    /// The proxies, unhealthy ones first.
    pub proxies: Vec<ProxySummary>,
    /// The number of proxies omitted from `proxies`, all healthy.
    pub more_proxies: u32,
    /// The connection failures of the last minute.
    pub failures: Vec<CallFailure>,
    /// The connection stats of the last minute by service and cluster, busiest first.
    pub traffic: Vec<TrafficStats>,
    /// Manifests and objects that the agent cannot use.
    pub invalid_objects: Vec<ObjectReport>,
    /// The findings about routes and policies, the most harmful first.
    pub config_findings: Vec<ConfigFinding>,
    /// The number of findings that did not fit.
    pub more_config_findings: u32,
    /// Services that the cluster's clients request but that it does not import.
    pub unknown_services: Vec<UnknownServiceLookup>,
    /// The pod CIDRs in the cluster's own network. Empty if the agent does not know them.
    pub pod_ranges: Vec<Cidr>,
    /// Pods whose sidecar is missing, bypassed or disconnected.
    pub sidecar_faults: Vec<SidecarFault>,
    /// The undeclared ports to which the cluster's meshed pods sent HTTP in the last hour.
    pub undeclared_http: Vec<UndeclaredHttpPort>,
    /// The callers that the routes of other clusters miss. `None` if the agent is too old for routes.
    pub route_coverage: Option<Vec<RouteCoverage>>,
    /// The HTTP requests of the last minute.
    pub requests: RequestSummary,
    /// The [recent](RequestSummary::into_recent) part of `requests`. `None` if it is unknown.
    pub recent_requests: Option<RequestSummary>,
    /// Which of the cluster's services connect to which others without HTTP.
    pub connection_dependencies: Vec<ConnectionDependency>,
    /// The connections of the last minute that left the cluster. `None` if the agent is too old for EgressPolicies.
    pub outside: Option<OutsideTraffic>,
    /// The connections that are open now, and the latest requests. `None` if the agent is too old to report them.
    pub open_connections: Option<OpenConnections>,
    /// The connection edges, links and displaced traffic. `None` if the agent is too old to report them.
    pub data_path: Option<DataPathReport>,
    /// The agent's own lasting errors.
    pub agent_errors: Vec<String>,
    /// The disk of each agent replica. Empty if the agent is too old to report it.
    pub agent_disks: Vec<AgentDisk>,
    /// How the cluster's DNS server responds for `clusterset.local`, if it does not serve that zone.
    pub dns_zone_error: Option<String>,
    /// The objects that concern foreign meshes.
    pub foreign: Vec<ForeignReport>,
    /// The number of such objects that did not fit.
    pub more_foreign: u32,
    /// The digests of the exports' access rules. `None` if they are unknown: only the leading replica of an agent since 0.5 sends them.
    pub access: Option<AccessSummary>,
    /// The proxies that are too old for drains or identity grants. `None` if the agent itself is.
    pub capabilities: Option<CapabilityReport>,
}

/// The disk with the state directory of one agent replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AgentDisk {
    /// The replica's name; empty outside Kubernetes.
    pub replica: String,
    /// The space available to the agent, in bytes.
    pub free_bytes: u64,
    /// The size of the file system in bytes; 0 if it is unknown.
    pub size_bytes: u64,
    /// Why the agent cannot write to the directory; `None` while it can.
    pub write_error: Option<String>,
}

/// A port of a Service or an import that declares no protocol, but receives HTTP.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UndeclaredHttpPort {
    /// The called service.
    pub service: ServiceKey,
    /// The Service port.
    pub port: u16,
    /// Whether a client spoke HTTP/2.
    pub http2: bool,
    /// Whether the reporting cluster has a Service of this name on which the port is undeclared.
    pub local: bool,
}

/// The end of [`SidecarFault::pod`] for a fault of a whole namespace, as in `shop/*`.
pub const ALL_PODS_SUFFIX: &str = "/*";

/// A pod that requests a sidecar but is not protected by one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarFault {
    /// The pod as `namespace/name`.
    pub pod: String,
    /// The kind of sidecar fault.
    pub kind: SidecarFaultKind,
    /// The fault's cause. Empty if the agent does not know it.
    pub reason: String,
}

/// The kinds of sidecar faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SidecarFaultKind {
    /// The pod has no sidecar.
    Missing,
    /// Connections of the pod bypass its sidecar.
    Bypassed,
    /// The sidecar is not connected to the reporting agent replica. It is a fault only if every replica reports it.
    Disconnected,
    /// The pod requests node mode, but the node proxy cannot serve it.
    WorkerMissing,
    /// The pod's worker is not connected to the reporting agent replica.
    WorkerDisconnected,
    /// Pods of this namespace lack the init container of node mode. The reason lists them.
    StartsUncaptured,
    /// A pod in node mode has, or inherits, an invalid annotation.
    InvalidAnnotation,
    /// Pods of this namespace have workers, but their nodes lack a feature. The reason says what is lost, and lists them.
    WorkerDegraded,
}

impl SidecarFaultKind {
    /// Whether it is a fault only if every replica of the agent reports it.
    #[must_use]
    pub fn is_disconnection(self) -> bool {
        matches!(self, SidecarFaultKind::Disconnected | SidecarFaultKind::WorkerDisconnected)
    }
}

/// The status of one of the cluster's proxies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProxySummary {
    /// The proxy's role.
    pub role: ProxyRole,
    /// The proxy's pod as `namespace/name`, or its identity if it serves no pod.
    pub pod: String,
    /// The build version, if the proxy reports it.
    pub version: String,
    /// For how many milliseconds the proxy has been disconnected from the agent. `None` while connected.
    pub disconnected_ms: Option<u64>,
    /// The revision of the view that the proxy last applied.
    pub revision: Revision,
    /// Whether the proxy has not applied a configuration that the agent sent more than ten seconds ago.
    pub behind: bool,
    /// The expiry of the proxy's certificate.
    pub not_after: Millis,
    /// The proxy's last error. Empty if there is none.
    pub error: String,
    /// What keeps the proxy from serving calls.
    pub fault: Option<ProxyFault>,
    /// The port on which a gateway listens for other clusters; 0 if unknown.
    pub listen_port: u16,
    /// A recent [`ProxyStatsReport::refusal`]. It is no fault, because port scans cause it too.
    pub refusal: String,
}

impl ProxySummary {
    /// Whether the proxy is connected and current, and has no error or fault.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.disconnected_ms.is_none() && !self.behind && self.error.is_empty() && self.fault.is_none()
    }
}

/// A fault that a proxy reports of itself, or that its agent sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyFault {
    /// The kind of fault.
    pub kind: ProxyFaultKind,
    /// What was seen.
    pub message: String,
    /// The address of the proxy's inbound listener, which leads to the services of its pod.
    pub address: String,
}

/// The kinds of proxy faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProxyFaultKind {
    /// It stopped answering its agent's pings.
    Unresponsive,
    /// It refuses connections, because it has reached a limit.
    Limit,
    /// Its connection to the agent ends again and again.
    Restarting,
    /// It listens on another port than its pod declares.
    WrongPort,
    /// Connections of its pod bypass it, or reach it with a rewritten address.
    Bypassed,
}

/// The role of a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum ProxyRole {
    /// A sidecar, which serves one pod.
    #[default]
    Sidecar,
    /// A gateway, which serves a whole cluster.
    Gateway,
    /// A proxy that serves one node.
    Node,
    /// A proxy of a Gateway, which serves clients outside the mesh.
    Ingress,
}

/// Which side of a connection the reporting proxy is on: outbound (calling) or inbound (called).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnectionSide {
    /// The outbound side: the caller's end of the connection.
    Calling,
    /// The inbound side: the called application's end of the connection.
    Called,
}

/// Why a connection failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CallFailureReason {
    /// Nothing listens at the application's address.
    ApplicationRefused,
    /// The application does not accept in time, or accepts and never responds.
    ApplicationHangs,
    /// The caller's view has no endpoint or gateway for the service (Envoy's "no healthy upstream").
    NoHealthyUpstream,
    /// A gateway or pod of the target cluster is not responding.
    UpstreamUnreachable,
    /// The destination proxy refused the connection. Only the destination cluster knows why.
    PeerRefused,
    /// The caller is not authorized to call the service.
    NotAllowed,
    /// A certificate has expired, or is not trusted.
    Certificate,
    /// The connection broke after it was established.
    Broken,
    /// The proxy is out of memory, ports or file descriptors.
    OwnLimit,
}

/// Connections that failed in the last minute for one reason at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallFailure {
    /// The service whose calls failed.
    pub service: ServiceKey,
    /// Whether the calling or the called proxy reports the failure.
    pub side: ConnectionSide,
    /// The cluster at the other end of the connection, if known.
    pub cluster: Option<ClusterName>,
    /// The failure reason.
    pub reason: CallFailureReason,
    /// The address that was tried, with its pod if the called side's agent knows it. Empty if there was no address.
    pub address: String,
    /// The failure reason as a sentence.
    pub message: String,
    /// The number of failed connections.
    pub count: u64,
    /// Milliseconds since the last failure.
    pub last_ms: u64,
    /// Milliseconds since the first failure. May exceed the one-minute window.
    pub first_ms: u64,
}

/// Connection stats for the last minute.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TrafficStats {
    /// The service that these stats cover. `None` for the sum of all unlisted services.
    pub service: Option<ServiceKey>,
    /// Whether the calling or the called proxy reports these stats.
    pub side: ConnectionSide,
    /// The cluster at the other end of the connections, if known.
    pub cluster: Option<ClusterName>,
    /// The number of established connections.
    pub connections: u64,
    /// The number of failed connections.
    pub failures: u64,
    /// The number of bytes sent towards the application.
    pub sent: u64,
    /// The number of bytes received from the application.
    pub received: u64,
    /// A histogram of connect latency: one count per bound in [`CONNECT_LATENCY_BUCKETS_US`], and one for everything slower.
    pub connect_latency: [u64; CONNECT_LATENCY_BUCKETS_US.len() + 1],
}

/// A service that clients request but that their cluster does not import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownServiceLookup {
    /// The requested service.
    pub service: ServiceKey,
    /// The number of requests for the service in the last ten minutes.
    pub count: u64,
    /// Milliseconds since the last request.
    pub last_ms: u64,
}
