//! Exports an exit as a service with one endpoint that has no sidecar, so that servers and importers need not know about exits.
//!
//! Invariant: an exit is exported only if the cluster's owner allows all of its hosts.

use super::{ExportBackend, LocalCluster, endpoint_id};
use crate::index::ClusterIndex;
use crate::index::foreign::{ExitSpec, service_ports};
use crate::index::policy::PolicySubject;
use sealane_core::model::endpoint::Endpoint;
use sealane_core::model::service::{
    ExportSpec, InternalTrafficPolicy, ServiceFacts, ServiceKind, SessionAffinity,
};
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_route::hostname::HostPattern;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;

/// The address of an exit's endpoint: the IPv4 dummy address of RFC 7600. Nothing may dial it.
pub const EXIT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8));

/// A value of `--allow-external-hosts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedExternal {
    /// Exits may name these hosts.
    Hosts(HostPattern),
    /// The hosts may resolve to these addresses, although they are host-local or in the cluster.
    Range(Cidr),
}

/// A text that is not an [`AllowedExternal`].
#[derive(Debug, thiserror::Error)]
#[error(
    "must be a name such as api.example.com or *.example.com, * for all names, or a range such as 10.1.2.0/24"
)]
pub struct InvalidAllowedExternal;

impl FromStr for AllowedExternal {
    type Err = InvalidAllowedExternal;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "*" {
            Ok(Self::Hosts(HostPattern::ANY))
        } else if text.contains('/') || text.parse::<IpAddr>().is_ok() {
            text.parse().map(Self::Range).or(Err(InvalidAllowedExternal))
        } else {
            HostPattern::parse(text).map(Self::Hosts).or(Err(InvalidAllowedExternal))
        }
    }
}

/// An accepted exit, as this cluster's gateways get it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedExit {
    /// The hosts and their TLS.
    pub spec: Arc<ExitSpec>,
    /// The ranges of the cluster's Services and pods, to which no host may resolve.
    pub cluster_ranges: Vec<Cidr>,
    /// The ranges to which a host may resolve in any case.
    pub allowed_ranges: Vec<Cidr>,
}

/// Why a valid exit is not exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExitRejection {
    /// The ServiceExport belongs to a Service.
    #[error("the name is taken by a Service {0}: rename one of them")]
    NameTaken(ServiceKey),
    /// No allowed pattern covers the host.
    #[error(
        "spec.host: the cluster's owner must allow {0} with the agent's option --allow-external-hosts (the chart value \
         agent.allowExternalHosts)"
    )]
    HostNotAllowed(HostPattern),
}

/// Checks the exit with this name; `None` if there is none.
pub(super) fn accept(
    index: &ClusterIndex,
    own: &LocalCluster,
    key: &ServiceKey,
) -> Option<Result<Arc<ExportedExit>, ExitRejection>> {
    let spec = index.foreign.exit(key)?.clone();
    let (mut is_allowed, mut allowed_ranges) = (false, Vec::new());
    for allowed in &own.allowed_external {
        match allowed {
            AllowedExternal::Hosts(pattern) => is_allowed |= pattern.matches(spec.host.as_str()),
            AllowedExternal::Range(range) => allowed_ranges.push(*range),
        }
    }
    Some(if index.services.contains_key(key) {
        Err(ExitRejection::NameTaken(key.clone()))
    } else if is_allowed {
        Ok(Arc::new(ExportedExit { spec, cluster_ranges: index.lookup_ranges(), allowed_ranges }))
    } else {
        Err(ExitRejection::HostNotAllowed(spec.host.clone()))
    })
}

pub(super) fn service_facts(exit: &ExportedExit) -> ServiceFacts {
    ServiceFacts {
        kind: ServiceKind::ClusterIp,
        ports: service_ports(&exit.spec.ports, exit.spec.app_protocol.as_ref()),
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: Vec::new(),
    }
}

pub(super) fn backends(
    index: &ClusterIndex,
    own: &LocalCluster,
    key: &ServiceKey,
    export: &ExportSpec,
) -> BTreeMap<EndpointId, ExportBackend> {
    let id = endpoint_id(&format!("exit/{}/{key}", own.cluster));
    let endpoint = Endpoint {
        id: id.clone(),
        address: EXIT_ADDRESS,
        ports: Arc::new(export.ports.iter().map(|port| (port.name.clone(), port.port)).collect()),
        ready: true,
        draining: false,
        locality: own.locality.clone(),
        spiffe_id: None,
        inbound_port: None,
        hostname: None,
        network: None,
        stray: false,
    };
    let (access, policy_subject) =
        (index.access_to_exit(key), Some(PolicySubject::Exit(key).to_string().into()));
    BTreeMap::from([(id, ExportBackend { endpoint, pod: None, node: None, access, policy_subject })])
}
