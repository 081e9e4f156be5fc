//! The explanation of a view, as `explain` shows it: every endpoint and gateway, whether it was chosen, and why.

use crate::compute::liveness::Liveness;
use crate::compute::reachability::{ClientAccess, ImportDataplane, ReachabilityGaps, UnreachableImport};
use crate::identity::SpiffeId;
use crate::model::endpoint::Locality;
use crate::model::service::TrafficPolicy;
use crate::name::{ClusterName, EndpointId, ServiceKey};
use crate::time::Revision;
use crate::view::{Candidate, Conflict};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The explanation of one service for one importer.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceReport {
    /// The service that this report explains.
    pub service: ServiceKey,
    /// The importing cluster.
    pub importer: ClusterName,
    /// The revision of the evaluated state.
    pub revision: Revision,
    /// The reason why the cluster does not import the service, or `None` if it does.
    pub not_imported: Option<NotImportedReason>,
    /// Every exporting cluster, oldest export first.
    pub exports: Vec<ExportReport>,
    /// The conflicts between the exports.
    pub conflicts: Vec<Conflict>,
    /// The traffic policy set by the service's owner. If `None`, the importer's policy applies.
    pub traffic: Option<TrafficPolicy>,
    /// Whether the import is headless, so that callers choose among all endpoints themselves.
    pub headless: bool,
    /// How the importing cluster routes calls to imports: with kube-proxy, or only with sidecars.
    pub front: ImportDataplane,
    /// Whether the importer's clients can connect. `None` if it does not import the service. The ServiceImport's `Ready`
    /// condition reports the same.
    pub reach: Option<Result<ReachabilityGaps, UnreachableImport>>,
    /// The decision for each endpoint and gateway of every exporter.
    pub decisions: Vec<TargetDecision>,
}

/// The explanation of a whole view: one report per exported service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ViewExplanation {
    /// The report for each service.
    pub services: BTreeMap<ServiceKey, ServiceReport>,
}

/// Why a cluster does not import a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotImportedReason {
    /// No cluster has a valid export for this importer.
    NoExport,
    /// The namespace does not exist in the importer (namespace sameness).
    NoNamespace,
    /// The importer's import grant does not cover the namespace.
    NotGranted,
}

/// One exporting cluster in a report.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportReport {
    /// The exporting cluster.
    pub cluster: ClusterName,
    /// The export's position in the order in which the servers first saw exports. Lower is older.
    pub observed: u64,
    /// Whether the export is available to this importer, or the reason why not.
    pub counted: Result<(), String>,
    /// The exporting cluster's standing (live, suspect or withdrawn), with its lease and the lane reports on it.
    pub liveness: Liveness,
}

/// Whether one endpoint or gateway was selected for an importer's view, as `explain` reports it.
#[derive(Debug, Clone, PartialEq)]
pub struct TargetDecision {
    /// The exporting cluster.
    pub cluster: ClusterName,
    /// The endpoint or gateway that was selected or rejected.
    pub subject: DecisionSubject,
    /// Whether the endpoint or gateway was chosen as a candidate.
    pub outcome: SelectionOutcome,
    /// Which clients can reach the endpoint or gateway, if it was chosen.
    pub access: Option<ClientAccess>,
}

/// The endpoint or gateway that a decision applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DecisionSubject {
    /// The selected or rejected target is an endpoint.
    Endpoint {
        /// The endpoint's ID.
        id: EndpointId,
        /// The endpoint's IP address.
        address: IpAddr,
        /// The region and zone.
        locality: Locality,
        /// The endpoint's SPIFFE ID.
        spiffe_id: Option<SpiffeId>,
        /// The inbound port of the endpoint's sidecar, if it has one.
        inbound_port: Option<u16>,
    },
    /// The selected or rejected target is a gateway.
    Gateway {
        /// The gateway's address, as `host:port`.
        address: String,
        /// The region and zone.
        locality: Locality,
    },
}

/// Whether an endpoint or gateway is listed in the importer's view, reached through gateways, or rejected.
#[derive(Debug, Clone, PartialEq)]
pub enum SelectionOutcome {
    /// The endpoint or gateway is a candidate: the importer's view lists it as a target for connections.
    Chosen(Candidate),
    /// An endpoint that is reached through the chosen gateways of its cluster.
    BehindGateway,
    /// The endpoint or gateway is not in the view.
    Rejected(RejectionReason),
}

/// Why an endpoint or gateway is not in a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RejectionReason {
    /// The endpoint is not ready.
    NotReady,
    /// The endpoint's pod is terminating, and ready endpoints remain behind the same gateways.
    Draining,
    /// The exporting cluster is withdrawn: its lease expired and most clusters that probe it report it down.
    ClusterWithdrawn,
    /// The endpoint has none of the import's ports.
    NoPort,
    /// The endpoint is in another network, and its cluster has no ready gateway there.
    NoGateway,
    /// The endpoint is in another network and serves no TCP port. Gateways carry only TCP.
    NotCarried,
    /// The endpoint is in another network, its address belongs to no pod, and its cluster's operator has not allowed it.
    Stray,
    /// The importer is a Kubernetes cluster, and the address is loopback or link-local, so it would reach the importer's own
    /// nodes.
    OwnMachine,
    /// The gateway has no ready endpoint behind it, or a weight of zero.
    NoWeight,
    /// The service has no endpoints behind the gateway.
    NoEndpoint,
    /// The export is invalid. The export's own entry in the `explain` report gives the reason.
    Invalid,
    /// The export's importer list does not include this cluster.
    NotAdmitted,
    /// The importer does not import into the service's namespace (see [`NotImportedReason`]).
    NotWanted,
    /// The exporter has not published a trust bundle yet, so its endpoints cannot be verified.
    NoBundle,
    /// The gateway is in the importer's own network or cluster: endpoints are reached directly.
    SameNetwork,
    /// The exporter lacks the AccessPolicy that the service requires.
    MissingPolicy,
    /// The exporter is another cluster, and its identity grant does not cover the service's namespace.
    OutsideIdentityGrant,
}

/// Explains why a cluster may not import into a namespace, as far as the servers know, and how to fix it.
pub const NO_NAMESPACE_ADVICE: &str = "if there is no such namespace, create it; if there is one, its labels exclude it \
                                (sealane.dev/import is disabled, or the agent's option --interest-selector asks for others)";

/// Explains why no proxy connects to a stray endpoint (an address that belongs to no pod), and how to fix it.
pub const STRAY_ENDPOINT_MESSAGE: &str = "no pod there has its address, and the agent's option --allow-endpoints does not allow it; to reach it, \
                         add the address to this option there";

impl RejectionReason {
    /// Explains to users why the endpoint or gateway is not in the view.
    #[must_use]
    pub fn message(&self) -> &'static str {
        match self {
            RejectionReason::NotReady => "the endpoint is not ready",
            RejectionReason::Draining => "its pod is terminating, and ready endpoints are left",
            RejectionReason::ClusterWithdrawn => {
                "its cluster is withdrawn: the lease expired, and more importers report the cluster as \
                 down than as up"
            }
            RejectionReason::MissingPolicy => "its cluster lacks the AccessPolicy that the service requires",
            RejectionReason::OutsideIdentityGrant => {
                "its cluster's identity grant does not cover the service's namespace; remove that cluster, and add it \
                 again with the namespace in --identities"
            }
            RejectionReason::NoPort => "it has none of the import's ports",
            RejectionReason::NoGateway => "it is in another network, and its cluster has no ready gateway",
            RejectionReason::NoWeight => "it has no ready endpoint behind it, or its weight is zero",
            RejectionReason::NoEndpoint => "the Service has no endpoint in its cluster",
            RejectionReason::Invalid => "its cluster's export is not valid",
            RejectionReason::NotAdmitted => {
                "its cluster exports it only to certain clusters, and the importer is not one of them"
            }
            RejectionReason::NotWanted => "the importer does not import into the namespace of this service",
            RejectionReason::NoBundle => "its cluster has not published its trust bundle yet",
            RejectionReason::SameNetwork => {
                "it is not needed: the importer reaches the endpoints there directly"
            }
            RejectionReason::NotCarried => "it is in another network, and gateways carry only TCP ports",
            RejectionReason::OwnMachine => {
                "its address is loopback or link-local, so connections would go to the importer's own nodes"
            }
            RejectionReason::Stray => {
                "it is in another network, and its cluster's gateways do not connect to it: no pod there has its address, and \
                 the agent's option --allow-endpoints does not allow it; to reach it, add the address to this option there"
            }
        }
    }
}
