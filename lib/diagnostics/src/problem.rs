//! Problem diagnosis for a federation, shared by `sealane status`, the API, alerts and the UI.
//!
//! Invariant: one cause yields one problem. When a cluster is cut off, its services are not reported one by one.

mod access_differences;
mod agent_disks;
mod applications;
mod calls;
mod capacity;
mod certificates;
mod clusters;
mod config;
mod context;
mod copies;
mod detect;
mod dns;
mod egress;
mod exports;
mod failovers;
mod foreign;
mod formatting;
mod gateways;
mod grace;
mod identity_grant;
mod imports;
mod limit;
mod links;
mod manifests;
mod networks;
mod outdated;
mod overload;
mod refused_clients;
mod refused_failovers;
mod refused_peers;
mod requests;
mod required_policy;
mod root_causes;
mod servers;
mod sidecars;
mod suspended_routes;
#[cfg(test)]
mod tests;
mod undeclared_http;
mod unexplained_calls;
mod usual_latency;

pub use calls::ONGOING_FAILURE_WINDOW_MS;
pub(crate) use calls::RECOVERY_DELAY_MS;
pub use config::confirm_finding;
pub use context::is_unheard;
pub use detect::find;
pub use exports::misspelling;
pub use failovers::{MIN_MOVED_SHARE, is_idle_standby};
pub use networks::PodCidrOverlap;
pub use overload::waiting_agents;
pub use refused_clients::{ClientRefusal, RefusalReason, RefusedClient};
pub use refused_failovers::RefusedFailover;
pub use requests::{TrafficHistory, error_rate_severity, is_ingress_workload};
pub use servers::{CLOCK_SKEW_WINDOW_MS, describe_skew};

use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// One diagnosed problem.
///
/// Only `next_step` is markup. All other fields are plain text, and the web UI must not interpret them: they quote file
/// names, field values and remote errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The problem code.
    pub code: Code,
    /// Whether the problem is a notice, a warning or an error.
    pub severity: ProblemSeverity,
    /// The object that the problem affects, such as a cluster, a service or a pod.
    pub subject: AffectedObject,
    /// When the problem began, if known.
    pub since: Option<Millis>,
    /// The problem's impact, as a sentence.
    pub affects: String,
    /// The services other than the subject whose traffic fails or is slow because of the problem.
    pub affected_services: BTreeSet<ServiceKey>,
    /// The fault and its cause, as a sentence that names the component.
    pub message: String,
    /// The recommended fix. Commands and identifiers are in backticks. Put only validated names into a command.
    pub next_step: String,
}

impl Problem {
    /// The subject, if it is a service, and the affected services.
    pub fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.subject.service().into_iter().chain(&self.affected_services)
    }

    /// Whether a service is the subject or one of the affected services.
    #[must_use]
    pub fn concerns(&self, service: &ServiceKey) -> bool {
        self.subject.service() == Some(service) || self.affected_services.contains(service)
    }

    /// Whether the problem can be why the traffic to its services suffers. Every error can.
    fn affects_traffic(&self) -> bool {
        self.code.affects_traffic() || self.severity == ProblemSeverity::Error
    }

    /// The cluster whose gateways or links harm the calls from and to other clusters.
    fn cluster_with_bad_links(&self) -> Option<&ClusterName> {
        match (self.code, &self.subject) {
            (
                Code::ProxyRestarting | Code::ProxyAtLimit | Code::GatewayUnreachable | Code::LinkDegraded,
                AffectedObject::Cluster(cluster),
            ) => Some(cluster),
            _ => None,
        }
    }

    /// Replaces the backtick placeholders in quoted untrusted text (see [`formatting::quote_untrusted`]). Plain-text fields
    /// get real backticks. In markup the backticks are escaped, so that quoted text never opens or closes a code span.
    fn resolve_quoted_backticks(&mut self) {
        let subject = match &mut self.subject {
            AffectedObject::Pod(_, name) | AffectedObject::Administrator(name) => Some(name),
            _ => None,
        };
        for plain in [&mut self.message, &mut self.affects].into_iter().chain(subject) {
            *plain = plain.replace(formatting::QUOTED_BACKTICK, "`");
        }
        self.next_step = self.next_step.replace(formatting::QUOTED_BACKTICK, "\\u0060");
    }
}

/// The severity of a problem. The worst sorts greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProblemSeverity {
    /// Nothing fails, but the result may not be what a user expects.
    Notice,
    /// Something will fail, or has lost its redundancy.
    Warning,
    /// Calls or changes are failing now.
    Error,
}

impl ProblemSeverity {
    /// The severity's name in API responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            ProblemSeverity::Notice => "notice",
            ProblemSeverity::Warning => "warning",
            ProblemSeverity::Error => "error",
        }
    }
}

/// The object that a problem affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum AffectedObject {
    /// The whole federation.
    Federation,
    /// The problem affects one federation server.
    Server(ServerId),
    /// The problem affects one cluster.
    Cluster(ClusterName),
    /// A service, optionally in one cluster.
    Service(ServiceKey, Option<ClusterName>),
    /// A pod of a cluster, as `namespace/name`.
    Pod(ClusterName, String),
    /// The administrator who made the request.
    Administrator(String),
}

impl AffectedObject {
    /// The service, if the object is one.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceKey> {
        match self {
            AffectedObject::Service(service, _) => Some(service),
            _ => None,
        }
    }

    /// The subject's kind, name and cluster, as in API responses.
    #[must_use]
    pub fn parts(&self) -> (&'static str, String, Option<&ClusterName>) {
        match self {
            AffectedObject::Federation => ("federation", String::new(), None),
            AffectedObject::Server(id) => ("server", id.to_string(), None),
            AffectedObject::Cluster(name) => ("cluster", name.to_string(), None),
            AffectedObject::Service(service, cluster) => ("service", service.to_string(), cluster.as_ref()),
            AffectedObject::Pod(cluster, pod) => ("pod", pod.clone(), Some(cluster)),
            AffectedObject::Administrator(name) => ("administrator", name.clone(), None),
        }
    }
}

impl fmt::Display for AffectedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AffectedObject::Federation => f.write_str("federation"),
            AffectedObject::Server(id) => write!(f, "server {id}"),
            AffectedObject::Cluster(cluster) => write!(f, "cluster {cluster}"),
            AffectedObject::Service(service, None) => write!(f, "service {service}"),
            AffectedObject::Service(service, Some(cluster)) => write!(f, "service {service} in {cluster}"),
            AffectedObject::Pod(cluster, pod) => write!(f, "pod {pod} in {cluster}"),
            AffectedObject::Administrator(name) => write!(f, "administrator {name}"),
        }
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// Problem codes. A released code is never renamed or reused. docs/troubleshoot/problems.md has a section
        /// named after each code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code { $($(#[$doc])* $name,)* }

        impl Code {
            /// All problem codes.
            pub const ALL: &'static [Code] = &[$(Code::$name,)*];

            /// The stable external name of the problem code.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Code::$name => $text,)* }
            }
        }
    };
}

codes! {
    /// There is no leader: a majority of the servers is down or partitioned.
    NoMajority = "no-majority",
    /// A server does not respond.
    ServerUnreachable = "server-unreachable",
    /// A server's disk is full.
    ServerDiskFull = "server-disk-full",
    /// A server's disk has less than 10 % and less than 10 GiB free, or is slow.
    ServerDiskLow = "server-disk-low",
    /// A server's clock is more than ten seconds off.
    ServerClockWrong = "server-clock-wrong",
    /// Many agents wait for the servers, or a server is far behind in applying the raft log.
    ServersOverloaded = "servers-overloaded",
    /// A server cannot serve the web UI with sign-in.
    PagesUnavailable = "pages-unavailable",
    /// Most clusters stopped sending heartbeats at once, so the fault may be on the servers' side.
    MostClustersSilent = "most-clusters-silent",
    /// A cluster is withdrawn: its agent is silent, and other clusters cannot reach it either.
    ClusterGone = "cluster-gone",
    /// A cluster's agent sends no heartbeats, and its gateways respond or are not probed.
    AgentSilent = "agent-silent",
    /// An agent's clock is more than ten seconds off.
    AgentClockWrong = "agent-clock-wrong",
    /// An agent cannot write to its state directory.
    AgentDiskFull = "agent-disk-full",
    /// An agent's disk has less than 10 % and less than 256 MiB free.
    AgentDiskLow = "agent-disk-low",
    /// A second agent runs with a cluster's identity, and is refused.
    AgentDuplicate = "agent-duplicate",
    /// An agent cannot apply its view, or has an outdated one.
    ViewOutdated = "view-outdated",
    /// A cluster's DNS server does not serve the zone `clusterset.local`.
    DnsZoneMissing = "dns-zone-missing",
    /// Agents or proxies cannot follow the drain of a cluster.
    DrainIncomplete = "drain-incomplete",
    /// Agents or proxies cannot enforce the identity grant of a cluster.
    GrantUnenforced = "grant-unenforced",
    /// Clusters in the same network have overlapping pod addresses.
    PodAddressesOverlap = "pod-addresses-overlap",
    /// One or more other clusters cannot reach a cluster's gateways.
    GatewayUnreachable = "gateway-unreachable",
    /// One of a cluster's gateways is not ready, while others still serve.
    GatewayDown = "gateway-down",
    /// A link between two clusters loses packets or connections, or its round-trip time has risen.
    LinkDegraded = "link-degraded",
    /// A listener refuses a peer that it should trust, because their settings disagree.
    PeerRefused = "peer-refused",
    /// A proxy's certificate has expired.
    ProxyCertificateExpired = "proxy-certificate-expired",
    /// A proxy is not connected to its agent, or does not apply its configuration.
    ProxyOutdated = "proxy-outdated",
    /// A proxy refuses connections, because it has reached a limit, or lacks CPU.
    ProxyAtLimit = "proxy-at-limit",
    /// A proxy stops and returns again and again, and calls fail.
    ProxyRestarting = "proxy-restarting",
    /// A pod requests a sidecar but has none.
    SidecarMissing = "sidecar-missing",
    /// Connections of a pod bypass its sidecar.
    SidecarBypassed = "sidecar-bypassed",
    /// The sidecar of a ready pod is not connected to any replica of the agent.
    SidecarDisconnected = "sidecar-disconnected",
    /// A pod in node mode has no working worker.
    WorkerMissing = "worker-missing",
    /// Pods in node mode run on nodes that lack a kernel feature.
    WorkerDegraded = "worker-degraded",
    /// Pods in node mode would start before their workers after a reboot.
    StartsUncaptured = "starts-uncaptured",
    /// A pod in node mode has an invalid annotation, which has no effect.
    AnnotationInvalid = "annotation-invalid",
    /// The sidecar of a ready endpoint accepts no connections.
    SidecarUnreachable = "sidecar-unreachable",
    /// Nothing listens at an application's address.
    ApplicationRefuses = "application-refuses",
    /// An application accepts no connections, or does not respond.
    ApplicationHangs = "application-hangs",
    /// Many of the HTTP or gRPC requests to a service fail.
    HighErrorRate = "high-error-rate",
    /// A service, or some of its pods, is much slower than in the last hour.
    HighLatency = "high-latency",
    /// Requests exceed the timeout of their route.
    RequestTimeout = "request-timeout",
    /// A rate limit refuses requests.
    RateLimited = "rate-limited",
    /// A circuit breaker rejects requests.
    CircuitBreakerOpen = "circuit-breaker-open",
    /// A service has routes, and requests match none of their rules.
    NoRouteMatches = "no-route-matches",
    /// Proxies refuse malformed requests, or a service has begun to answer many requests with a client error.
    ClientErrors = "client-errors",
    /// A service has no ready endpoint anywhere.
    NoEndpoints = "no-endpoints",
    /// Calls to a service have moved from the cluster that normally gets them to another.
    FailedOver = "failed-over",
    /// Clusters export a service differently.
    ExportConflict = "export-conflict",
    /// An export has no matching Service, the servers refused it, or it is outside its cluster's identity grant.
    ExportRefused = "export-refused",
    /// The agent cannot use a manifest or an object.
    ManifestInvalid = "manifest-invalid",
    /// A route has a backend or a filter that fails its requests.
    RouteFailsRequests = "route-fails-requests",
    /// A TrafficPolicy injects errors or delays.
    FaultInjected = "fault-injected",
    /// The token keys or the authorizer of an AccessPolicy are unavailable.
    AccessCheckUnavailable = "access-check-unavailable",
    /// An exporter would refuse callers that another exporter of the service admits.
    FailoverRefused = "failover-refused",
    /// An exporter's access rules admit what those of another exporter refuse.
    AccessDiffers = "access-differs",
    /// An exporter gets no calls, because it lacks the AccessPolicy that the service requires.
    PolicyMissing = "policy-missing",
    /// An exporter's copy of a federation-wide route or TrafficPolicy is not the owner's.
    CopiesDiffer = "copies-differ",
    /// Agents before 0.5 suspend federation-wide objects, because the cluster that sends them is lost.
    RoutesSuspended = "routes-suspended",
    /// A route, a policy or one of their settings has no effect, or refers to nothing.
    ConfigIneffective = "config-ineffective",
    /// No proxy of a Gateway is connected to its agent.
    IngressDown = "ingress-down",
    /// A Gateway, a listener or a BackendTLSPolicy is refused, or lacks a certificate.
    IngressInvalid = "ingress-invalid",
    /// A certificate of a Gateway expires soon, or has expired.
    IngressCertificateExpiring = "ingress-certificate-expiring",
    /// An EgressPolicy refuses connections to outside hosts.
    EgressRefused = "egress-refused",
    /// An EgressPolicy in Audit mode would refuse connections to outside hosts.
    EgressAudited = "egress-audited",
    /// A cluster had EgressPolicies, and its agent went back to a version that ignores them.
    EgressIgnored = "egress-ignored",
    /// Clients request a service whose namespace does not exist in their cluster.
    NamespaceMissing = "namespace-missing",
    /// Clients request a service that their cluster may not import.
    ImporterNotAllowed = "importer-not-allowed",
    /// Calls fail because of an AccessPolicy.
    CallerNotAllowed = "caller-not-allowed",
    /// Calls fail, and no other problem explains it.
    CallsFail = "calls-fail",
    /// Meshed pods send HTTP to a port that declares no protocol.
    UndeclaredHttp = "undeclared-http",
    /// A ForeignMesh is not accepted, or its bundle cannot be fetched or used.
    ForeignMeshFailing = "foreign-mesh-failing",
    /// A ForeignService is not accepted, or an export names foreign callers that no ForeignMesh has.
    ForeignServiceFailing = "foreign-service-failing",
    /// A join token expired before it was used.
    JoinTokenExpired = "join-token-expired",
    /// The servers refuse an agent, a server or a user.
    ClientRefused = "client-refused",
    /// A certificate of a server, an agent or the federation expires soon and is not renewed.
    CertificateExpiring = "certificate-expiring",
    /// The requesting administrator's certificate expires soon.
    AdministratorExpiring = "administrator-expiring",
}

impl Code {
    /// Whether the code is about requests or connections that fail, are refused or are slow, whatever its severity.
    #[must_use]
    pub const fn affects_traffic(self) -> bool {
        matches!(
            self,
            Code::ClusterGone
                | Code::GatewayUnreachable
                | Code::LinkDegraded
                | Code::ProxyAtLimit
                | Code::SidecarUnreachable
                | Code::ApplicationRefuses
                | Code::ApplicationHangs
                | Code::HighErrorRate
                | Code::HighLatency
                | Code::RequestTimeout
                | Code::RateLimited
                | Code::CircuitBreakerOpen
                | Code::NoRouteMatches
                | Code::ClientErrors
                | Code::RouteFailsRequests
                | Code::FaultInjected
                | Code::AccessCheckUnavailable
                | Code::NoEndpoints
                | Code::CallerNotAllowed
                | Code::CallsFail
        )
    }

    /// Looks up a problem code by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.iter().copied().find(|code| code.as_str() == name)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The input of problem diagnosis.
#[derive(Debug, Clone)]
pub struct DiagnosisInput<'a> {
    /// The federation's replicated state.
    pub state: &'a State,
    /// The current time, as agreed by the servers' clocks.
    pub now: Millis,
    /// Whether the servers have a raft leader.
    pub has_leader: bool,
    /// Since when the servers suspect their own connectivity, because most clusters went silent at once.
    pub self_suspicion_since: Option<Millis>,
    /// Each server's own health report, or when it was last seen.
    pub servers: BTreeMap<ServerId, ServerObservation>,
    /// The agents' reports on their clusters.
    pub clusters: BTreeMap<ClusterId, ClusterObservation>,
    /// The requesting administrator's name and certificate expiry.
    pub administrator: Option<(String, Millis)>,
    /// Certificate expiries that are not in the state.
    pub certificates: CertificateExpiries,
    /// The result of the last comparison of the exporters' AccessPolicies.
    pub refused_failovers: Vec<RefusedFailover>,
}

/// Certificate expiries that are not in the state. The caller supplies them, because core parses no certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CertificateExpiries {
    /// The TTL of agent and server certificates in milliseconds, or 0 if unknown.
    pub valid_ms: u64,
    /// The expiry of the federation's root.
    pub root: Option<Millis>,
    /// The expiry of each cluster's signing root.
    pub clusters: BTreeMap<ClusterId, ClusterRootExpiry>,
}

/// The lifetime of a cluster's root certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterRootExpiry {
    /// The start of its validity.
    pub not_before: Millis,
    /// The end of its validity.
    pub not_after: Millis,
    /// When it is due for automatic renewal; `None` for a CA that a user supplied.
    pub renewal_time: Option<Millis>,
}

/// The observed condition of a server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerObservation {
    /// Milliseconds since the server was last seen. `None` if unknown.
    pub last_seen_ms: Option<u64>,
    /// The server's own health report. `None` if it did not respond.
    pub health: Option<ServerHealthReport>,
    /// Whether the server is still loading its state or replaying its log, and so sends no health report.
    pub starting: bool,
}

/// A server's report on its own health.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerHealthReport {
    /// The server's build version.
    pub version: String,
    /// The server's clock offset from the servers' agreed time, positive if ahead. `None` while unknown.
    pub clock_ms: Option<i64>,
    /// The free space on the server's disk, in bytes.
    pub disk_free: u64,
    /// The disk size in bytes.
    pub disk_size: u64,
    /// While the server's disk is full, the write error that blocks the server.
    pub disk_full: Option<String>,
    /// The expiry of the server's certificate.
    pub certificate: Millis,
    /// The expiry of the server's issuer certificate.
    pub issuer: Millis,
    /// Whether the server's raft loop makes no progress.
    pub stalled: bool,
    /// The TTL in milliseconds of the certificates that the server issues to agents and itself. They are renewed after half
    /// the TTL.
    pub certificate_ttl_ms: u64,
    /// Why the server does not serve the web UI with sign-in although it is configured.
    pub ui_error: Option<String>,
    /// When the rotation of the federation's root began, if the server knows of one in progress.
    pub rotating_since: Option<Millis>,
    /// The clients that the server refused recently.
    pub refusals: Vec<ClientRefusal>,
    /// The work that the server has not done yet.
    pub load: ServerLoad,
}

/// The work that a server has not done yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServerLoad {
    /// The agents that wait at the server for a session or a view.
    pub waiting_agents: usize,
    /// The highest raft commit index that the server knows.
    pub commit_index: u64,
    /// The last log entry that the server has applied. `None` from an older server.
    pub applied_index: Option<u64>,
}

/// What the federation servers know about a cluster's agent outside the replicated state, such as when it was last seen.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterObservation {
    /// Milliseconds since the agent was last seen.
    pub last_seen_ms: Option<u64>,
    /// The view revision that the cluster's agent applied.
    pub applied: Option<Revision>,
    /// For how many milliseconds the agent has lagged behind the view sent to it. `None` if it is current.
    pub behind_ms: Option<u64>,
    /// The agent's errors from applying its view, excluding those of policies. Empty if there were none.
    pub error: String,
    /// The agent's clock offset from the servers, positive if ahead.
    pub clock_ms: Option<i64>,
    /// The agent's latest summary, with its age in milliseconds.
    pub summary: Option<(Arc<ClusterHealthSummary>, u64)>,
}
