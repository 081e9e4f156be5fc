//! What is wrong in a federation, as everybody shows it: `sealane status`, the API, alerts and the UI.
//!
//! Law: one cause gives one problem. When a cluster is cut off, its services are not reported one by one.

mod applications;
mod calls;
mod certificates;
mod clusters;
mod context;
mod detect;
mod exports;
mod formatting;
mod gateways;
mod imports;
mod manifests;
mod networks;
mod reference;
mod servers;
mod sidecars;
#[cfg(test)]
mod tests;
mod unexplained_calls;

pub use calls::LASTING_MS;
pub use detect::find;
pub use exports::misspelling;
pub use manifests::{DIRECTORY, NOT_READY, REFUSED, UNREAD};
pub use networks::Overlap;
pub use reference::Part;

use crate::diagnostics::summary::Summary;
use crate::identity::{ClusterId, ServerId};
use crate::name::{ClusterName, ServiceKey};
use crate::state::State;
use crate::time::{Millis, Revision};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A problem.
///
/// Only `next_step` is markup. All other fields are plain text, and no page may interpret them: they quote file names, field
/// values and remote errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// What kind of problem it is.
    pub code: Code,
    /// How bad it is.
    pub severity: Severity,
    /// What has it.
    pub subject: Subject,
    /// Since when, as far as that is known.
    pub since: Option<Millis>,
    /// Who is affected, as a sentence.
    pub affects: String,
    /// What is wrong and why, as a sentence that names the part.
    pub message: String,
    /// What to do next. Commands and identifiers stand between backticks. Put only validated names into a command.
    pub next_step: String,
}

impl Problem {
    /// Resolves the backticks of quoted text (see [`formatting::told`]). Plain text gets them back. In markup they are escaped, so
    /// that quoted text never opens or closes a code span.
    fn resolve_quoted_backticks(&mut self) {
        let subject = match &mut self.subject {
            Subject::Pod(_, name) | Subject::Administrator(name) => Some(name),
            _ => None,
        };
        for plain in [&mut self.message, &mut self.affects].into_iter().chain(subject) {
            *plain = plain.replace(formatting::QUOTED_BACKTICK, "`");
        }
        self.next_step = self.next_step.replace(formatting::QUOTED_BACKTICK, "\\u0060");
    }
}

/// How bad a problem is; the worst is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Nothing fails, but somebody may miss something.
    Notice,
    /// It will fail, or has lost what protects it.
    Warning,
    /// Calls or changes fail now.
    Error,
}

impl Severity {
    /// As it is written in answers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// What has a problem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The whole federation.
    Federation,
    /// A federation server.
    Server(ServerId),
    /// A cluster.
    Cluster(ClusterName),
    /// A service, in one cluster where that is meant.
    Service(ServiceKey, Option<ClusterName>),
    /// A pod of a cluster, as `namespace/name`.
    Pod(ClusterName, String),
    /// The administrator who asks.
    Administrator(String),
}

impl Subject {
    /// What kind of thing it is, its name, and the cluster where it is, as answers have them.
    #[must_use]
    pub fn parts(&self) -> (&'static str, String, Option<&ClusterName>) {
        match self {
            Subject::Federation => ("federation", String::new(), None),
            Subject::Server(id) => ("server", id.to_string(), None),
            Subject::Cluster(name) => ("cluster", name.to_string(), None),
            Subject::Service(service, cluster) => ("service", service.to_string(), cluster.as_ref()),
            Subject::Pod(cluster, pod) => ("pod", pod.clone(), Some(cluster)),
            Subject::Administrator(name) => ("administrator", name.clone(), None),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Federation => f.write_str("federation"),
            Subject::Server(id) => write!(f, "server {id}"),
            Subject::Cluster(cluster) => write!(f, "cluster {cluster}"),
            Subject::Service(service, None) => write!(f, "service {service}"),
            Subject::Service(service, Some(cluster)) => write!(f, "service {service} in {cluster}"),
            Subject::Pod(cluster, pod) => write!(f, "pod {pod} in {cluster}"),
            Subject::Administrator(name) => write!(f, "administrator {name}"),
        }
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The kinds of problems. Once released, a code is never renamed or used for something else; docs/problems.md has a
        /// section for each, under its name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code { $($(#[$doc])* $name,)* }

        impl Code {
            /// All of them.
            pub const ALL: &'static [Code] = &[$(Code::$name,)*];

            /// As it is written everywhere.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Code::$name => $text,)* }
            }
        }
    };
}

codes! {
    /// There is no leader: a majority of the servers does not run or reach each other.
    NoMajority = "no-majority",
    /// A server is not heard from.
    ServerUnreachable = "server-unreachable",
    /// A server's disk is full.
    ServerDiskFull = "server-disk-full",
    /// A server's disk has less than a tenth and less than 10 GiB left, or is slow.
    ServerDiskLow = "server-disk-low",
    /// A server's clock is more than ten seconds off.
    ServerClockWrong = "server-clock-wrong",
    /// A server cannot serve its pages for people who sign in.
    PagesUnavailable = "pages-unavailable",
    /// Most clusters fell silent at once, so that the servers suspect themselves.
    MostClustersSilent = "most-clusters-silent",
    /// A cluster is withdrawn: its agent is silent, and others can not reach it either.
    ClusterGone = "cluster-gone",
    /// A cluster's agent is silent, and its gateways answer or are not asked.
    AgentSilent = "agent-silent",
    /// A cluster's agent has a clock that is more than ten seconds off.
    AgentClockWrong = "agent-clock-wrong",
    /// An agent can not apply its view, or holds an old one.
    ViewOutdated = "view-outdated",
    /// Clusters of one network have pods with the same addresses.
    PodAddressesOverlap = "pod-addresses-overlap",
    /// A cluster's gateways can not be reached by one or more other clusters.
    GatewayUnreachable = "gateway-unreachable",
    /// A gateway of a cluster is not ready, and others serve.
    GatewayDown = "gateway-down",
    /// A proxy's certificate has expired.
    ProxyCertificateExpired = "proxy-certificate-expired",
    /// A proxy is not connected to its agent, or does not apply its configuration.
    ProxyOutdated = "proxy-outdated",
    /// A pod asks for a sidecar and has none.
    SidecarMissing = "sidecar-missing",
    /// Connections of a pod bypass its sidecar.
    SidecarBypassed = "sidecar-bypassed",
    /// The sidecar of a ready pod is connected to no replica of the agent.
    SidecarDisconnected = "sidecar-disconnected",
    /// The sidecar of a ready endpoint takes no connections.
    SidecarUnreachable = "sidecar-unreachable",
    /// Nothing listens at an application's address.
    ApplicationRefuses = "application-refuses",
    /// An application accepts no connections, or does not answer.
    ApplicationHangs = "application-hangs",
    /// A service has no ready endpoint anywhere.
    NoEndpoints = "no-endpoints",
    /// Clusters export a service differently.
    ExportConflict = "export-conflict",
    /// An export names no Service, or the servers refused it.
    ExportRefused = "export-refused",
    /// The agent can not use a manifest or an object.
    ManifestInvalid = "manifest-invalid",
    /// Programs ask for a service whose namespace does not exist in their cluster.
    NamespaceMissing = "namespace-missing",
    /// Programs ask for a service that their cluster may not import.
    ImporterNotAllowed = "importer-not-allowed",
    /// Calls fail because of an AccessPolicy.
    CallerNotAllowed = "caller-not-allowed",
    /// Calls fail, and no other problem explains it.
    CallsFail = "calls-fail",
    /// A join token expired before it was used.
    JoinTokenExpired = "join-token-expired",
    /// A certificate of a server, an agent or the federation ends soon and is not renewed.
    CertificateExpiring = "certificate-expiring",
    /// The certificate of the administrator who asks ends soon.
    AdministratorExpiring = "administrator-expiring",
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What is known when problems are looked for.
#[derive(Debug, Clone)]
pub struct Facts<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// The time, by the servers' clocks together.
    pub now: Millis,
    /// Whether there is a leader.
    pub has_leader: bool,
    /// Since when the servers suspect themselves.
    pub suspected: Option<Millis>,
    /// The servers, by what each says of itself, or by who misses it.
    pub servers: BTreeMap<ServerId, Server>,
    /// What agents say of their clusters.
    pub clusters: BTreeMap<ClusterId, Seen>,
    /// When the certificate of the administrator who asks ends, with their name.
    pub administrator: Option<(String, Millis)>,
    /// What the state does not say of certificates.
    pub certificates: Certificates,
}

/// What the state does not say of certificates: core reads none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Certificates {
    /// For how many milliseconds the servers make the certificates of agents and servers valid; 0 where that is not known.
    pub valid_ms: u64,
    /// The end of the federation's root.
    pub root: Option<Millis>,
    /// The end of each cluster's own root: of several, of the one that ends last.
    pub clusters: BTreeMap<ClusterId, Millis>,
}

/// A server, as it fares.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Server {
    /// How many milliseconds ago it was heard; `None` where nobody knows.
    pub heard_ms: Option<u64>,
    /// What it says of itself; `None` where it did not answer.
    pub health: Option<Health>,
}

/// What a server says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// The version of its build.
    pub version: String,
    /// How far its clock is ahead of what the servers' clocks say together; `None` while that is not known.
    pub clock_ms: Option<i64>,
    /// Free bytes of its disk.
    pub disk_free: u64,
    /// All bytes of its disk.
    pub disk_size: u64,
    /// What it waits for while its disk is full.
    pub disk_full: Option<String>,
    /// The end of its certificate.
    pub certificate: Millis,
    /// The end of its issuer.
    pub issuer: Millis,
    /// Whether its raft loop makes no progress.
    pub stalled: bool,
    /// For how many milliseconds it issues certificates, to agents and to itself. They are renewed at half of that time.
    pub certificate_ttl_ms: u64,
    /// Why it does not serve its pages for people who sign in, though it should.
    pub pages_closed: Option<String>,
}

/// What is known of a cluster beside the state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Seen {
    /// How many milliseconds ago its agent was heard.
    pub heard_ms: Option<u64>,
    /// The revision that its agent applied.
    pub applied: Option<Revision>,
    /// For how many milliseconds its agent has not applied what a server sent it; `None` while it has applied all.
    pub behind_ms: Option<u64>,
    /// What went wrong when it did, without what policies do; empty when nothing did.
    pub error: String,
    /// How far its agent's clock is ahead of the servers'.
    pub clock_ms: Option<i64>,
    /// Its agent's summary, with its age in milliseconds.
    pub summary: Option<(Arc<Summary>, u64)>,
}
