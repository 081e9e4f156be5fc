//! What a cluster's proxies experience, as its agent sums it up, and where its pods have their addresses. It tells people what is
//! wrong, and influences no view: an agent that lies misleads only about its own cluster, and about calls between
//! this one and others.

mod counters;
mod metrics;

pub use counters::{Failures, Tally};
pub use metrics::Totals;

use crate::name::{ClusterName, ServiceKey};
use crate::net::cidr::Cidr;
use crate::time::{Millis, Revision};

/// The bounds of [`Traffic::waited`] in microseconds: 0.25 ms, doubled up to 16 s. The last count is of all that took longer.
pub const WAITED_US: [u64; 17] = [
    250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_024_000,
    2_048_000, 4_096_000, 8_192_000, 16_384_000,
];

/// The most bytes that a summary has as a message.
pub const MAX_SUMMARY: usize = 64 * 1024;
/// The most bytes of a text in it.
pub const MAX_TEXT: usize = 500;

/// A text as it may stand in a summary: what is too long loses its end.
#[must_use]
pub fn short(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT)].to_owned()
}

/// What a proxy tells its agent: counts since it told them last.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Experience {
    /// What failed.
    pub failures: Vec<Failure>,
    /// Connections by service and cluster.
    pub traffic: Vec<Traffic>,
    /// The end of its certificate.
    pub not_after: Millis,
    /// The version of its build.
    pub version: String,
}

/// The summary of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Summary {
    /// The agent's clock when it sent this.
    pub now: Millis,
    /// The version of the agent's build.
    pub version: String,
    /// Proxies, those that are not well first.
    pub proxies: Vec<Proxy>,
    /// How many more there are, all of them well.
    pub more_proxies: u32,
    /// What failed in the last minute.
    pub failures: Vec<Failure>,
    /// The connections of the last minute, the busiest pairs of service and cluster first.
    pub traffic: Vec<Traffic>,
    /// Manifests and objects that the agent can not use.
    pub unread: Vec<Unread>,
    /// Names that programs of the cluster ask for, and that it does not import.
    pub unknown: Vec<Unknown>,
    /// Where the pods of the cluster's own network have their addresses; empty where the agent does not know it.
    pub pod_ranges: Vec<Cidr>,
    /// Pods whose sidecar is missing, bypassed or disconnected.
    pub sidecar_faults: Vec<SidecarFault>,
}

/// A pod that asks for a sidecar and is not protected by one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarFault {
    /// The pod as `namespace/name`.
    pub pod: String,
    /// What is wrong.
    pub kind: SidecarFaultKind,
    /// The cause; empty if the agent does not know it.
    pub reason: String,
}

/// What is wrong with the sidecar of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SidecarFaultKind {
    /// The pod has no sidecar.
    Missing,
    /// Connections of the pod bypass its sidecar.
    Bypassed,
    /// The sidecar is not connected to the reporting replica. It is a fault only if every replica reports it.
    Disconnected,
}

/// A proxy of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    /// What it is.
    pub role: ProxyRole,
    /// Its pod as `namespace/name`, or its identity where it serves no pod.
    pub pod: String,
    /// The version of its build, where it says so.
    pub version: String,
    /// For how many milliseconds it has not been connected to the agent; `None` while it is.
    pub lost_ms: Option<u64>,
    /// Of the view that it applied last.
    pub revision: Revision,
    /// Whether it has not applied what the agent sent more than ten seconds ago.
    pub behind: bool,
    /// The end of its certificate.
    pub not_after: Millis,
    /// Its last error; empty when all is well.
    pub error: String,
}

/// What a proxy is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProxyRole {
    /// It serves one pod.
    Sidecar,
    /// It serves a cluster.
    Gateway,
    /// It serves a node.
    Node,
}

/// At which end of a connection the proxy is that tells of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The caller's.
    Calling,
    /// The application's.
    Called,
}

/// Why a connection failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// Nothing listens at the application's address.
    ApplicationRefused,
    /// The application takes no connection in time, or takes them and answers nobody.
    ApplicationHangs,
    /// The caller's view has no place for it.
    NowhereToGo,
    /// A gateway or pod of the called cluster does not answer.
    PlaceUnreachable,
    /// It answered, and refused: its own cluster knows why.
    FarEnd,
    /// The caller may not call the service.
    NotAllowed,
    /// A certificate has expired, or is not believed.
    Certificate,
    /// It broke after it was made.
    Broken,
    /// The proxy lacks memory, ports or descriptors.
    OwnLimit,
}

/// Connections that failed in the last minute, all for one reason and at one place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The service.
    pub service: ServiceKey,
    /// Who tells of it.
    pub side: Side,
    /// The cluster at the other end, where that is known.
    pub cluster: Option<ClusterName>,
    /// Why.
    pub reason: Reason,
    /// The address that was tried, with its pod where the agent of the called side knows it; empty where there was none.
    pub place: String,
    /// The reason as a sentence.
    pub said: String,
    /// How many.
    pub count: u64,
    /// How many milliseconds ago the last one was.
    pub last_ms: u64,
    /// How many milliseconds ago it began. It may go on for longer than a minute.
    pub first_ms: u64,
}

/// Connections of the last minute.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Traffic {
    /// The service; `None` for the sum of all that are not listed.
    pub service: Option<ServiceKey>,
    /// Who tells of it.
    pub side: Side,
    /// The cluster at the other end, where that is known.
    pub cluster: Option<ClusterName>,
    /// How many were made.
    pub connections: u64,
    /// How many failed.
    pub failures: u64,
    /// Bytes towards the application.
    pub sent: u64,
    /// Bytes back.
    pub received: u64,
    /// How long callers waited until they were connected: a count for each of [`WAITED_US`], and one for all above.
    pub waited: [u64; WAITED_US.len() + 1],
}

/// A manifest or an object that the agent can not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unread {
    /// Which one.
    pub subject: String,
    /// Why, and what to do.
    pub why: String,
}

/// A name that programs ask for, and that their cluster does not import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unknown {
    /// The service that it would be.
    pub service: ServiceKey,
    /// How often it was asked for in the last ten minutes.
    pub count: u64,
    /// How many milliseconds ago it was asked for last.
    pub last_ms: u64,
}
