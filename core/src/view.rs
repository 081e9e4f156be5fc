//! What one cluster receives: its imports, its exports' standing, its peers. Computed, never typed in.
//!
//! A view is a map of independent items, so that a delta is a set of items and cost follows change.

mod unreached;

pub use unreached::Unreached;

use crate::identity::{ClusterId, SpiffeId};
use crate::model::endpoint::{Gateway, GatewayAddress, Locality};
use crate::model::service::{InternalTrafficPolicy, IpFamily, Port, ServiceType, SessionAffinity, Tier};
use crate::model::trust_bundle::Bundle;
use crate::name::{ClusterName, EndpointId, Hostname, NetworkName, PortName, ServiceKey, TrustDomain};
use crate::reply::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The key of one item of a view.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViewKey {
    /// A service that the cluster imports.
    Import(ServiceKey),
    /// A service that the cluster exports: how that export stands.
    Export(ServiceKey),
    /// Another member.
    Peer(ClusterName),
}

/// One item of a view. Shared items compare as fast as their pointers do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ViewItem {
    /// See [`ViewKey::Import`].
    Import(Arc<Import>),
    /// See [`ViewKey::Export`].
    Export(Arc<ExportStatus>),
    /// See [`ViewKey::Peer`].
    Peer(Arc<Peer>),
}

/// A view: every item by its key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// The items.
    pub items: BTreeMap<ViewKey, ViewItem>,
}

/// A service that the cluster imports, merged from all its exports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The service.
    pub service: ServiceKey,
    /// Headless or not, from the oldest export.
    pub service_type: ServiceType,
    /// The union of ports.
    pub ports: Vec<Port>,
    /// From the oldest export.
    pub session_affinity: SessionAffinity,
    /// From the oldest export.
    pub session_affinity_timeout_s: Option<u32>,
    /// From the oldest export.
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// From the oldest export.
    pub traffic_distribution: Option<String>,
    /// From the oldest export that has any, in its order.
    pub ip_families: Vec<IpFamily>,
    /// The exported labels of the oldest export, as a whole.
    pub labels: BTreeMap<String, String>,
    /// The exported annotations of the oldest export, as a whole.
    pub annotations: BTreeMap<String, String>,
    /// The clusters that export it, whether or not they are withdrawn now.
    pub clusters: BTreeSet<ClusterName>,
    /// Where connections may go, best tier first, in a stable order.
    pub candidates: Vec<Candidate>,
    /// The exporters that have ready endpoints of which none is among the candidates, though their cluster is not withdrawn.
    pub unreached: BTreeMap<ClusterName, Unreached>,
}

impl Import {
    /// The candidates that connections go to as things are: what drains is among them only while nothing else is left.
    pub fn in_use(&self) -> impl Iterator<Item = &Candidate> {
        let ready = self.candidates.iter().any(|c| !c.draining && c.tier != Tier::Avoided);
        self.candidates.iter().filter(move |c| !(ready && c.draining))
    }
}

/// The weight of one endpoint in the `milli_weights` of a [`Path::Gateway`].
pub const MILLI: u32 = 1_000;

/// One place that a connection to an import may go to. In their order the best tier is first, and whatever drains is last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// Whether its pods or its gateway are terminating: it is used while no other is left.
    pub draining: bool,
    /// Its tier.
    pub tier: Tier,
    /// The cluster that serves it.
    pub cluster: ClusterName,
    /// How it is reached.
    pub path: Path,
}

/// How a candidate is reached.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Path {
    /// The endpoint itself: same cluster or same network.
    Direct {
        /// The endpoint.
        id: EndpointId,
        /// Its address.
        address: IpAddr,
        /// The target port for each Service port name.
        ports: BTreeMap<PortName, u16>,
        /// Where it is.
        locality: Locality,
        /// The identity that its inbound proxy must prove.
        spiffe_id: Option<SpiffeId>,
        /// The port of its inbound proxy, `None` where it has none.
        inbound_port: Option<u16>,
        /// Its hostname in a headless service.
        hostname: Option<Hostname>,
        /// Whether no gateway stands in for an inbound proxy, because the address is no pod's.
        stray: bool,
    },
    /// A gateway of the exporting cluster, across networks.
    Gateway {
        /// Where the gateway is dialled.
        address: GatewayAddress,
        /// Where the gateway is.
        locality: Locality,
        /// For each Service port name, this gateway's share of the ready endpoints, or of those that drain. It is at least 1,
        /// so that callers can fail over to every gateway.
        weights: BTreeMap<PortName, u32>,
        /// The exact shares, in units of 1/[`MILLI`] endpoint, of the ports where some gateway's weight was rounded up to 1.
        /// With them, a cluster gets no more traffic for having more gateways than endpoints.
        milli_weights: BTreeMap<PortName, u32>,
        /// The identities that may answer behind it: those that these endpoints publish.
        identities: BTreeSet<SpiffeId>,
        /// By whom the connections to a Service port are answered, by its name, where endpoints with and without a proxy are
        /// behind the gateway.
        answered: BTreeMap<PortName, Answered>,
        /// The endpoints behind it that a caller asks for by name, with their hostnames: those of headless imports, and of
        /// imports whose clients keep their endpoint.
        endpoints: Vec<(EndpointId, Option<Hostname>)>,
    },
}

/// By whom the connections to the endpoints of a port are answered. At least one endpoint has a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answered {
    /// How many endpoints have a proxy of their own: nobody else may answer for them.
    pub by_proxies: u32,
    /// How many have none, so that the gateway decrypts for them.
    pub by_gateway: u32,
}

/// How one of the cluster's own exports stands: the source of its ServiceExport conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportStatus {
    /// The service.
    pub service: ServiceKey,
    /// Whether it is exported, and if not, why (a grant, a limit, an invalid Service).
    pub ready: Result<(), Refusal>,
    /// The conflicts it takes part in; empty means `NoConflicts`.
    pub conflicts: Vec<Conflict>,
    /// The clusters that import it: the inbound proxies admit these and the cluster's own.
    pub importers: BTreeSet<ClusterName>,
    /// Whether proxies keep away from its stray endpoints: see [`crate::state::Shard::strict`].
    pub strict: bool,
}

/// A property in which the exports of one service disagree (KEP-1645, conflict resolution).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The property.
    pub field: ConflictField,
    /// Names the field, the winner and the count.
    pub message: String,
}

/// The properties that can conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictField {
    /// Port lists differ.
    Port,
    /// Headlessness differs.
    Type,
    /// Session affinity differs.
    SessionAffinity,
    /// Session affinity configuration differs.
    SessionAffinityConfig,
    /// Internal traffic policy differs.
    InternalTrafficPolicy,
    /// Traffic distribution differs.
    TrafficDistribution,
    /// Exported labels differ.
    Labels,
    /// Exported annotations differ.
    Annotations,
    /// A family would reach only a part of the backends.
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

/// Another cluster as this one needs to know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: ClusterName,
    /// Its trust domain.
    pub trust_domain: TrustDomain,
    /// Its roots, once it published them.
    pub bundle: Option<Arc<Bundle>>,
    /// Its default network.
    pub network: NetworkName,
    /// Its gateways.
    pub gateways: Arc<Vec<Gateway>>,
    /// Where to probe it (SNI `probe.<cluster>.sealane.internal`, its gateway identity); also when withdrawn.
    pub probes: Arc<Vec<GatewayAddress>>,
    /// Whether this cluster imports from it.
    pub exports_to_us: bool,
    /// Whether it imports from this cluster.
    pub imports_from_us: bool,
    /// The store's verdict on it.
    pub standing: Standing,
}

impl Peer {
    /// Whether anything is imported, either way. Of others no more is known than that they are members.
    #[must_use]
    pub fn is_partner(&self) -> bool {
        self.exports_to_us || self.imports_from_us
    }
}

/// The store's verdict on a cluster; see [`crate::compute::liveness`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Its lease is live.
    Live,
    /// Its lease lapsed, but the witnesses do not outvote it: nothing is withdrawn.
    Suspect,
    /// Its lease lapsed and more witnesses say down than up: withdrawn from the others.
    Withdrawn,
}
