//! Why a view is as it is: every candidate, chosen or not, with its reason. What `explain` shows.

use crate::compute::liveness::Liveness;
use crate::compute::reachability::{Access, Front, Gaps, OutOfReach};
use crate::identity::SpiffeId;
use crate::model::endpoint::Locality;
use crate::model::service::Traffic;
use crate::name::{ClusterName, EndpointId, ServiceKey};
use crate::time::Revision;
use crate::view::{Candidate, Conflict};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Everything that was weighed for one service and one importer.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceReport {
    /// The service.
    pub service: ServiceKey,
    /// The importer.
    pub importer: ClusterName,
    /// The revision of the state that was weighed.
    pub revision: Revision,
    /// Why the importer does not get the service at all; `None` when it does.
    pub not_imported: Option<NotImported>,
    /// Every exporting cluster, oldest export first.
    pub exports: Vec<ExportReport>,
    /// The conflicts between the exports.
    pub conflicts: Vec<Conflict>,
    /// Where callers go first, where the service's owner chose; else the importer says.
    pub traffic: Option<Traffic>,
    /// Whether the import is headless, so that callers choose among all endpoints themselves.
    pub headless: bool,
    /// Who takes connections at the addresses of the importer's imports.
    pub front: Front,
    /// Whether clients of the importer can connect; `None` where it does not import the service. Its ServiceImport says the
    /// same by its condition `Ready`.
    pub reach: Option<Result<Gaps, OutOfReach>>,
    /// Every endpoint and gateway of every exporter.
    pub decisions: Vec<Decision>,
}

/// Why a whole view is as it is: one report for every service that anybody exports.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Report {
    /// The reports.
    pub services: BTreeMap<ServiceKey, ServiceReport>,
}

/// Why a cluster does not import a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotImported {
    /// Nobody exports it validly to this cluster.
    NoExport,
    /// The namespace does not exist in the importer (namespace sameness).
    NoNamespace,
    /// The importer's import grant does not cover the namespace.
    NotGranted,
}

/// One exporting cluster in a report.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportReport {
    /// The cluster.
    pub cluster: ClusterName,
    /// Its place in first-observed order.
    pub observed: u64,
    /// Whether the export counts for this importer; else why not, as a sentence.
    pub counted: Result<(), String>,
    /// The verdict on the cluster, with its evidence.
    pub liveness: Liveness,
}

/// One decision about one place that a connection could go to.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// The cluster that has it.
    pub cluster: ClusterName,
    /// What it is.
    pub subject: Subject,
    /// What became of it.
    pub outcome: Outcome,
    /// Who gets there, where it was chosen.
    pub access: Option<Access>,
}

/// What a decision is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// An endpoint.
    Endpoint {
        /// Its id.
        id: EndpointId,
        /// Its address.
        address: IpAddr,
        /// Where it is.
        locality: Locality,
        /// Its identity.
        spiffe_id: Option<SpiffeId>,
        /// The port of its inbound proxy, where it has one.
        inbound_port: Option<u16>,
    },
    /// A gateway, by its address as text.
    Gateway {
        /// `host:port`.
        address: String,
        /// Where it is.
        locality: Locality,
    },
}

/// What became of a candidate.
#[derive(Debug, Clone, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "most endpoints are chosen, and a box would cost each an allocation"
)]
pub enum Outcome {
    /// It is in the view.
    Chosen(Candidate),
    /// An endpoint that is reached through the chosen gateways of its cluster.
    BehindGateway,
    /// It is not in the view.
    Rejected(Rejection),
}

/// Why a place is not in a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The endpoint is not ready.
    NotReady,
    /// The endpoint's pod ends, and the gateways before it lead to ready ones.
    Draining,
    /// Its cluster was withdrawn: the lease lapsed and the witnesses outvoted it.
    ClusterWithdrawn,
    /// It has none of the import's ports.
    NoPort,
    /// It is in another network and its cluster has no ready gateway there.
    NoGateway,
    /// It is in another network and serves no port of TCP, which is all that gateways carry.
    NotCarried,
    /// It is in another network, its address is no pod's, and its cluster's operator has not allowed it.
    Stray,
    /// The importer is a Kubernetes cluster, and the address would mean its own nodes there.
    OwnMachine,
    /// The gateway has no ready endpoint behind it, or a weight of zero.
    NoWeight,
    /// The service has no endpoint at all that the gateway could lead to.
    NoEndpoint,
    /// The export is not valid (see the report's exports).
    Invalid,
    /// The exporter names its importers, and this is none of them.
    NotAdmitted,
    /// The importer does not import into the service's namespace (see [`NotImported`]).
    NotWanted,
    /// The exporter published no trust bundle yet, so nobody can verify it.
    NoBundle,
    /// The gateway is in the importer's own network or cluster: endpoints are reached directly.
    SameNetwork,
}

/// Why a cluster does not import into a namespace, as far as the servers know, and the way out.
pub const NO_NAMESPACE: &str = "if there is no such namespace, create it; if there is one, its labels exclude it \
                                (sealane.dev/import is disabled, or the agent's option --interest-selector asks for others)";

/// Why no proxy connects to an endpoint that is no pod's, and the way out.
pub const STRAY: &str = "no pod there has its address, and the agent's option --allow-endpoints does not allow it; to reach it, \
                         add the address to this option there";

impl Rejection {
    /// A sentence for people.
    #[must_use]
    pub fn message(&self) -> &'static str {
        match self {
            Rejection::NotReady => "the endpoint is not ready",
            Rejection::Draining => "its pod is terminating, and ready endpoints are left",
            Rejection::ClusterWithdrawn => {
                "its cluster is withdrawn: the lease expired, and more witnesses say that the cluster is down than say \
                 that it is up"
            }
            Rejection::NoPort => "it has none of the import's ports",
            Rejection::NoGateway => "it is in another network, and its cluster has no ready gateway",
            Rejection::NoWeight => "it has no ready endpoint behind it, or its weight is zero",
            Rejection::NoEndpoint => "the Service has no endpoint in its cluster",
            Rejection::Invalid => "its cluster's export is not valid",
            Rejection::NotAdmitted => {
                "its cluster exports it only to certain clusters, and the importer is not one of them"
            }
            Rejection::NotWanted => "the importer does not import into the namespace of this service",
            Rejection::NoBundle => "its cluster has not published its trust bundle yet",
            Rejection::SameNetwork => "it is not needed: the importer reaches the endpoints there directly",
            Rejection::NotCarried => "it is in another network, and gateways carry only TCP ports",
            Rejection::OwnMachine => {
                "its address means the machine that uses it, so connections would go to the importer's own nodes"
            }
            Rejection::Stray => {
                "it is in another network, and its cluster's gateways do not connect to it: no pod there has its address, and \
                 the agent's option --allow-endpoints does not allow it; to reach it, add the address to this option there"
            }
        }
    }
}
