//! The view that one cluster receives: its imports, the status of its exports, and its peers. Views are always computed,
//! never edited.
//!
//! A view is a map of independent items. A delta is therefore a set of items, and its cost scales with the change.

mod headless;
mod unreached;

pub use headless::{HeadlessEndpoints, InstancePort, ReadyInstance, RemoteEndpoint, RemoteInstance};
pub use unreached::UnreachableReason;

use crate::identity::{ClusterId, SpiffeId};
use crate::model::drain::Drain;
use crate::model::endpoint::{Gateway, GatewayAddress, Locality};
use crate::model::routing::FederatedRouting;
use crate::model::service::{InternalTrafficPolicy, IpFamily, Port, ServiceType, SessionAffinity, Tier};
use crate::model::trust_bundle::Bundle;
use crate::name::{ClusterName, EndpointId, Hostname, NetworkName, PortName, ServiceKey, TrustDomain};
use crate::reply::Refusal;
use crate::state::NamespaceGrant;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The key of one item of a view.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViewKey {
    /// A service that the cluster imports.
    Import(ServiceKey),
    /// The status of a service that the cluster exports.
    Export(ServiceKey),
    /// Another member cluster, or the cluster itself while it is drained.
    Peer(ClusterName),
}

/// One item of a view. Items that share an `Arc` compare by pointer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViewItem {
    /// A service that the cluster imports; see [`ViewKey::Import`].
    Import(Arc<Import>),
    /// The status of a service that the cluster exports; see [`ViewKey::Export`].
    Export(Arc<ExportStatus>),
    /// Another member cluster; see [`ViewKey::Peer`].
    Peer(Arc<Peer>),
}

/// A view: every item by its key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// The view's items, by key.
    pub items: BTreeMap<ViewKey, ViewItem>,
}

/// A service that the cluster imports, merged from all its exports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The imported service.
    pub service: ServiceKey,
    /// Whether the import is headless, from the oldest export.
    pub service_type: ServiceType,
    /// The union of the ports of all valid exports.
    pub ports: Vec<Port>,
    /// The session affinity of the oldest export.
    pub session_affinity: SessionAffinity,
    /// The session affinity timeout of the oldest export.
    pub session_affinity_timeout_s: Option<u32>,
    /// The internal traffic policy of the oldest export.
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// The traffic distribution of the oldest export.
    pub traffic_distribution: Option<String>,
    /// The IP families of the oldest export that has any, in its order.
    pub ip_families: Vec<IpFamily>,
    /// The exported labels of the oldest export. Labels of different exports are not merged.
    pub labels: BTreeMap<String, String>,
    /// The exported annotations of the oldest export. Annotations of different exports are not merged.
    pub annotations: BTreeMap<String, String>,
    /// The clusters that export the service, including withdrawn ones, but not those that lack a required AccessPolicy.
    pub clusters: BTreeSet<ClusterName>,
    /// The possible targets for connections, best tier first, in a stable order.
    pub candidates: Vec<Candidate>,
    /// The exporting clusters that contribute no candidate although their endpoints are, or may be, ready, each with the
    /// reason.
    pub unreached: BTreeMap<ClusterName, UnreachableReason>,
    /// The routes and the TrafficPolicy that are in force.
    pub routing: Option<Arc<FederatedRouting>>,
    /// Set for a headless import that has endpoints in other networks, or unready ones in other clusters.
    pub headless: Option<Arc<HeadlessEndpoints>>,
}

impl Import {
    /// The candidates (endpoints and gateways) currently in use. Draining ones are included only while no other is left.
    pub fn in_use(&self) -> impl Iterator<Item = &Candidate> {
        let ready = self.candidates.iter().any(|c| !c.draining && c.tier != Tier::Avoided);
        self.candidates.iter().filter(move |c| !(ready && c.draining))
    }
}

/// The fixed-point scale of the `milli_weights` of a [`CandidateRoute::Gateway`]: one endpoint has this weight.
pub const MILLI_WEIGHT: u32 = 1_000;

/// One possible target for connections to an import. Candidates sort best tier first, with draining ones last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// Whether the candidate's pods or gateway are terminating. It is used only if no other candidate is left.
    pub draining: bool,
    /// The candidate's failover tier: local, remote, or avoided because health checks report the path to its cluster as
    /// down.
    pub tier: Tier,
    /// The candidate's cluster.
    pub cluster: ClusterName,
    /// The route to the candidate.
    pub path: CandidateRoute,
}

/// The route to a candidate: direct or through a gateway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CandidateRoute {
    /// A direct connection to an endpoint in the same cluster or network.
    Direct {
        /// The endpoint's ID.
        id: EndpointId,
        /// The endpoint's IP address.
        address: IpAddr,
        /// The target port for each Service port name.
        ports: BTreeMap<PortName, u16>,
        /// The endpoint's region and zone.
        locality: Locality,
        /// The SPIFFE ID that the endpoint's sidecar must present.
        spiffe_id: Option<SpiffeId>,
        /// The inbound port of the endpoint's sidecar, or `None` without a sidecar.
        inbound_port: Option<u16>,
        /// The endpoint's hostname in a headless service.
        hostname: Option<Hostname>,
        /// Whether the address belongs to no pod, so that no gateway terminates TLS for it.
        stray: bool,
    },
    /// A gateway of the exporting cluster, across networks.
    Gateway {
        /// The gateway's address.
        address: GatewayAddress,
        /// The gateway's region and zone.
        locality: Locality,
        /// The gateway's load-balancing weight for each Service port name: its share of the ready or draining endpoints. It
        /// is at least 1, so that callers can fail over to every gateway.
        weights: BTreeMap<PortName, u32>,
        /// The exact load-balancing weights, in units of 1/[`MILLI_WEIGHT`] endpoint, of the ports where some gateway's
        /// weight was rounded up to 1. With them, a cluster gets no more traffic for having more gateways than endpoints.
        milli_weights: BTreeMap<PortName, u32>,
        /// The SPIFFE IDs that the endpoints behind the gateway may present, as their cluster publishes them.
        identities: BTreeSet<SpiffeId>,
        /// For each Service port name, how many endpoints terminate TLS in their sidecar and how many at the gateway. Set
        /// only if the gateway has endpoints both with and without a sidecar.
        answered: BTreeMap<PortName, TlsTerminationCounts>,
        /// The endpoints that a caller can request by name, with their hostnames. Set for headless imports and imports with
        /// session affinity.
        endpoints: Vec<(EndpointId, Option<Hostname>)>,
    },
}

/// How many endpoints of a port terminate TLS themselves, and for how many the gateway does. At least one endpoint has a
/// sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TlsTerminationCounts {
    /// The number of endpoints with a sidecar. No other proxy may terminate TLS for them.
    pub by_proxies: u32,
    /// The number of endpoints without a sidecar, for which the gateway terminates TLS.
    pub by_gateway: u32,
}

/// The status of one of the cluster's own exports: the source of its ServiceExport conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportStatus {
    /// The exported service.
    pub service: ServiceKey,
    /// Whether the service is exported, or the reason why not (a grant, a limit, an invalid Service).
    pub ready: Result<(), Refusal>,
    /// The conflicts that involve this export. Empty means `NoConflicts`.
    pub conflicts: Vec<Conflict>,
    /// The clusters that import the service. Inbound proxies accept callers from these clusters and from their own.
    pub importers: BTreeSet<ClusterName>,
    /// Whether proxies skip the export's stray endpoints (addresses that belong to no pod): see
    /// [`crate::state::Shard::strict`].
    pub strict: bool,
    /// For an export with routes or a TrafficPolicy: the owner of the service. `None` if the servers have stored none for this
    /// export.
    pub routing_owner: Option<ClusterName>,
    /// Whether the export has routes or a TrafficPolicy, and all of them are in force. Older servers never set it.
    pub is_routing_in_force: bool,
    /// The AccessPolicy that the service requires of every exporter.
    pub required_policy: Option<String>,
}

/// A property in which the exports of one service disagree (KEP-1645, conflict resolution).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The conflicting property.
    pub field: ConflictField,
    /// A message that names the field, the winning cluster and the number of clusters that disagree.
    pub message: String,
}

/// The properties that can conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictField {
    /// The exports have different ports.
    Port,
    /// Some exports are headless and others are not.
    Type,
    /// The exports differ in `sessionAffinity`.
    SessionAffinity,
    /// The exports differ in `sessionAffinityConfig`.
    SessionAffinityConfig,
    /// The exports differ in `internalTrafficPolicy`.
    InternalTrafficPolicy,
    /// The exports differ in `trafficDistribution`.
    TrafficDistribution,
    /// Exported labels differ.
    Labels,
    /// Exported annotations differ.
    Annotations,
    /// The exports' IP families differ, so that an address of one family would reach only some of the backends.
    IpFamily,
}

impl ConflictField {
    /// The standard reason of the condition `Conflict`.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            ConflictField::Port => "PortConflict",
            ConflictField::Type => "TypeConflict",
            ConflictField::SessionAffinity => "SessionAffinityConflict",
            ConflictField::SessionAffinityConfig => "SessionAffinityConfigConflict",
            ConflictField::InternalTrafficPolicy => "InternalTrafficPolicyConflict",
            ConflictField::TrafficDistribution => "TrafficDistributionConflict",
            ConflictField::Labels => "LabelsConflict",
            ConflictField::Annotations => "AnnotationsConflict",
            ConflictField::IpFamily => "IPFamilyConflict",
        }
    }
}

/// Another member cluster, as it appears in this cluster's view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The peer cluster's ID.
    pub id: ClusterId,
    /// The peer cluster's name.
    pub name: ClusterName,
    /// The peer cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The peer cluster's trust bundle, once published.
    pub bundle: Option<Arc<Bundle>>,
    /// The peer cluster's default network.
    pub network: NetworkName,
    /// The peer cluster's gateways.
    pub gateways: Arc<Vec<Gateway>>,
    /// The peer's probe addresses, also while it is withdrawn. Probes use the SNI `probe.<cluster>.sealane.internal` and
    /// expect the peer's gateway identity.
    pub probes: Arc<Vec<GatewayAddress>>,
    /// Whether this cluster imports from the peer.
    pub exports_to_us: bool,
    /// Whether the peer imports from this cluster.
    pub imports_from_us: bool,
    /// Whether the peer cluster is live, suspect or withdrawn.
    pub standing: Standing,
    /// The namespaces whose identities this cluster accepts from the peer.
    pub identities: NamespaceGrant,
    /// The drain of a partner, or of this cluster.
    pub drain: Option<Arc<Drain>>,
}

impl Peer {
    /// Whether this cluster imports from the peer, or the peer from it. For any other peer, the view shows only that it is a
    /// member.
    #[must_use]
    pub fn is_partner(&self) -> bool {
        self.exports_to_us || self.imports_from_us
    }
}

/// The servers' verdict on whether a cluster is alive; see [`crate::compute::liveness`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The cluster's lease is live.
    Live,
    /// The cluster's lease expired, but the clusters that probe it do not confirm that it is down. It stays in use.
    Suspect,
    /// The cluster's lease expired, and more of the clusters that probe it report down than up. Other clusters stop using
    /// it.
    Withdrawn,
}
