//! The part of the snapshot for calls inside the proxy's own cluster.

use super::{
    Backend, DialConfig, ENDPOINT_SHARE, InboundConfig, MtlsDial, OutboundPort, UndialableReason,
    UpstreamChoice, UpstreamRoute, tls_name,
};
use crate::authz::pod_access::PodAccess;
use crate::config::app_protocol::AppProtocol;
use sealane_core::diagnostics::data_path::LocalityDistance;
use sealane_core::model::service::{FailoverPriority, SessionAffinity, Tier};
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::net::sni::ServerName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::time::Instant;

/// The most ports without a Service that keep their session pool, for one called pod.
const MAX_UNLISTED_PORTS: usize = 16;

/// The endpoint ID in the migration tickets of local calls. Callers ignore it, because they dial the pod itself.
const POD_ENDPOINT_ID: &str = "e-localpodaaaaa";

/// The configuration of a meshed pod.
#[derive(Debug)]
pub(crate) struct MeshConfig {
    /// The pod's addresses. Local calls are forwarded only to them.
    pub(crate) addresses: Vec<IpAddr>,
    /// The access policies that select the pod.
    pub(crate) access: Arc<PodAccess>,
    /// The ranges of the cluster's Service and pod addresses; `None` if every address needs a lookup.
    pub(crate) lookup_ranges: Option<Vec<Cidr>>,
    /// The ranges of the addresses that may have port mappings.
    pub(crate) port_mapping_ranges: Vec<Cidr>,
    /// The ranges of the imports' addresses, if the proxy looks imports up. Otherwise it holds all imports.
    pub(crate) import_ranges: Option<Vec<Cidr>>,
    /// Whether a call whose destination cannot be looked up is refused.
    pub(crate) refuse_unknown: bool,
    /// The application ports that a Service leads to. Each has one backend for each of the pod's addresses.
    pub(crate) ports: BTreeMap<u16, Arc<InboundConfig>>,
    /// The TLS settings for all other ports.
    pub(crate) unlisted: Arc<InboundConfig>,
}

impl MeshConfig {
    /// Whether an address is near one of the cluster's Services or pods.
    pub(super) fn is_in_lookup_ranges(&self, address: IpAddr) -> bool {
        self.lookup_ranges.as_ref().is_none_or(|ranges| ranges.iter().any(|range| range.contains(address)))
    }

    /// Whether an address may be a node's, an external IP or a load balancer's.
    pub(crate) fn may_have_port_mappings(&self, address: IpAddr) -> bool {
        self.port_mapping_ranges.iter().any(|range| range.contains(address))
    }

    /// Whether an address may belong to an import that the proxy has to look up.
    pub(crate) fn needs_import_lookup(&self, address: IpAddr) -> bool {
        self.import_ranges.iter().flatten().any(|range| range.contains(address))
    }

    /// The backend for a local call to `port` that arrived at the address `local`; `None` if the pod has no address.
    pub(crate) fn backend(&self, local: IpAddr, port: u16) -> Option<(Arc<InboundConfig>, Arc<Backend>)> {
        let local = local.to_canonical();
        let rank = |address: &&IpAddr| (**address != local, address.is_ipv4() != local.is_ipv4());
        let address = *self.addresses.iter().min_by_key(rank)?;
        let Some(inbound) = self.ports.get(&port) else {
            let backend = Backend {
                endpoint: pod_endpoint_id()?,
                address,
                app_port: port,
                inbound_port: None,
                ready: true,
                access: self.access.clone(),
                exit: None,
                rate_limit: None,
                load: Arc::default(),
                health: Arc::default(),
                preauth: Arc::default(),
                hello_limiter: Arc::default(),
            };
            return Some((Arc::clone(&self.unlisted), Arc::new(backend)));
        };
        let backend = inbound.ports.get(&port)?.iter().find(|backend| backend.address == address)?;
        Some((Arc::clone(inbound), Arc::clone(backend)))
    }
}

/// The endpoint ID of the backends of local calls.
pub(crate) fn pod_endpoint_id() -> Option<EndpointId> {
    EndpointId::parse(POD_ENDPOINT_ID).ok()
}

/// What an address of the proxy's own cluster belongs to.
#[derive(Debug)]
pub(crate) enum LocalDestination {
    /// The address is a cluster IP.
    Service(LocalService),
    /// The address belongs to a meshed pod.
    Pod(Box<LocalPod>),
    /// The cluster IP or the pod that each mapped port of the address leads to.
    PortMappings(BTreeMap<u16, SocketAddr>),
    /// A negative answer for a former cluster IP. Only open HTTP connections still reach its endpoints.
    DeletedService { last: LocalService, deleted_at: Instant },
    /// A negative answer for a pod that has left the mesh. Only open HTTP connections use these ports, in plaintext.
    FormerlyMeshedPod { name: String, ports: PodPorts },
    /// A negative answer: calls are forwarded unchanged. EgressPolicies apply unless the address is `in_cluster`.
    Unmeshed { in_cluster: bool },
    /// The agent's answer is invalid: calls are refused.
    Invalid,
}

/// A Service with a cluster IP.
#[derive(Debug, Clone)]
pub(crate) struct LocalService {
    /// The Service's namespace and name.
    pub(crate) service: ServiceKey,
    /// The Service's TCP ports.
    pub(crate) ports: BTreeMap<u16, Arc<OutboundPort>>,
    /// The ports while the agent is unreachable, with the cluster IP as the last candidate. Empty if the Service is meshed. A port
    /// is left out if EgressPolicies refuse one of its endpoints.
    pub(crate) ports_without_agent: BTreeMap<u16, Arc<OutboundPort>>,
    /// The session affinity.
    pub(crate) affinity: SessionAffinity,
    /// Whether an endpoint is meshed. A Service without endpoints keeps its last value.
    pub(crate) is_meshed: bool,
    /// Whether an endpoint is no pod of the cluster.
    pub(crate) has_outside_endpoints: bool,
}

/// A Service that a policy names as its authorizer. It needs no cluster IP, and the proxy's pod need not be meshed.
#[derive(Debug)]
pub(crate) struct AuthorizerService {
    /// The Service's TCP ports.
    pub(crate) ports: BTreeMap<u16, Arc<OutboundPort>>,
    /// The session affinity.
    pub(crate) affinity: SessionAffinity,
}

/// The ports of a pod that a Service leads to, with that Service.
pub(crate) type PodPorts = BTreeMap<u16, (ServiceKey, Arc<OutboundPort>)>;

/// A meshed pod.
#[derive(Debug)]
pub(crate) struct LocalPod {
    /// The pod, as `namespace/name`.
    pub(crate) name: String,
    /// The proxy's own cluster.
    pub(crate) cluster: ClusterName,
    /// The ports that its proxy serves.
    pub(crate) ports: PodPorts,
    /// The ports that it excludes from the mesh. Only HTTP connections from before the exclusion use them, in plaintext.
    pub(crate) excluded_ports: PodPorts,
    /// The ports that are dialled directly.
    pub(crate) direct_ports: BTreeSet<u16>,
    /// The dial settings for the sidecar. Each unlisted port gets a copy with its own server name and session pool.
    pub(crate) sidecar: Result<DialConfig, UndialableReason>,
    /// The unlisted ports that were called.
    pub(crate) unlisted: Mutex<BTreeMap<u16, Arc<OutboundPort>>>,
}

impl LocalPod {
    /// The outbound configuration of a port that no Service leads to. It is built at the first call.
    pub(super) fn unlisted_port(&self, application: SocketAddr) -> Arc<OutboundPort> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut unlisted = self.unlisted.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(port) = unlisted.get(&application.port()) {
            return Arc::clone(port);
        }
        if unlisted.len() >= MAX_UNLISTED_PORTS {
            unlisted.pop_last();
        }
        let choice = UpstreamChoice {
            cluster: self.cluster.clone(),
            tier: Tier::Local,
            rank: 0,
            base_priority: FailoverPriority::First,
            priority: FailoverPriority::First,
            share: ENDPOINT_SHARE,
            via: UpstreamRoute::Pod(application),
            distance: LocalityDistance::Unknown,
            dial: self.dial(application.port()),
            health: Arc::default(),
            affinity_hash: 0,
        };
        let port = Arc::new(OutboundPort::new(AppProtocol::Opaque, vec![Arc::new(choice)]));
        unlisted.insert(application.port(), Arc::clone(&port));
        port
    }

    fn dial(&self, port: u16) -> Result<DialConfig, UndialableReason> {
        let sidecar = self.sidecar.as_ref().map_err(Clone::clone)?;
        let mtls = sidecar.mtls.clone().ok_or(UndialableReason::NoIdentity)?;
        let target = ServerName::Pod(port);
        let server_name = tls_name(&target).ok_or(UndialableReason::NameTooLong)?;
        Ok(DialConfig {
            address: sidecar.address.clone(),
            mtls: Some(MtlsDial { target, server_name, ..mtls }),
            is_outside_endpoint: false,
            cluster_removed: sidecar.cluster_removed.clone(),
            pool: Arc::default(),
        })
    }
}
