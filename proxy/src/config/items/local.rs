//! Parses the config items for calls inside the proxy's own cluster, and routes, which embed local Services.

use super::access;
use crate::authz::rate_limit::RateLimit;
use crate::config::cluster_addresses::{AddressList, ClusterAddresses};
use sealane_core::diagnostics::data_path::LocalityDistance;
use sealane_core::identity::SpiffeId;
use sealane_core::model::service::{Port, Protocol, SessionAffinity};
use sealane_core::name::ServiceKey;
use sealane_core::net::cidr::Cidr;
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::access::AccessTable;
use sealane_route::drain::PortDrain;
use sealane_route::table::Routing;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The configuration of a meshed pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MeshItem {
    /// The pod's addresses. Local calls are forwarded only to them.
    pub(crate) addresses: Vec<IpAddr>,
    /// The access policies that select the pod.
    pub(crate) access: AccessTable,
    /// The Service that leads to each application port.
    pub(crate) ports: BTreeMap<u16, ServiceKey>,
    /// The rate limits, by application port.
    pub(crate) rate_limits: BTreeMap<u16, Arc<RateLimit>>,
    /// The ranges of the cluster's Service and pod addresses.
    pub(crate) lookup_ranges: Vec<Cidr>,
    /// The ranges of the addresses that may have port mappings.
    pub(crate) port_mapping_ranges: Vec<Cidr>,
    /// The ranges of the imports' addresses, if the proxy looks imports up.
    pub(crate) import_ranges: Option<Vec<Cidr>>,
    /// Whether a call whose destination cannot be looked up is refused.
    pub(crate) refuse_unknown: bool,
    /// Why the agent's message is invalid. The proxy then refuses all inbound local calls, and looks up every address.
    pub(crate) error: Option<InvalidMessage>,
}

/// What an address of the proxy's own cluster belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LocalItem {
    /// The address is a cluster IP.
    Service(LocalServiceItem),
    /// The address belongs to a meshed pod.
    Pod(LocalPodItem),
    /// The cluster IP or the pod that each mapped port of the address leads to.
    PortMappings(BTreeMap<u16, SocketAddr>),
    /// A negative answer: the address is neither a cluster IP nor a meshed pod. It may still belong to the cluster.
    Unmeshed { in_cluster: bool },
    /// A negative answer for the address of this pod, as `namespace/name`.
    UnmeshedPod(String),
    /// The agent's answer is invalid, so calls to the address are refused.
    Invalid,
}

/// A Service with a cluster IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalServiceItem {
    /// The Service's namespace and name.
    pub(crate) service: ServiceKey,
    /// The TCP ports, with their endpoints.
    pub(crate) ports: Vec<(Port, Vec<LocalEndpointItem>)>,
    /// The session affinity.
    pub(crate) affinity: SessionAffinity,
    /// The timeout of the session affinity; `None` for the default.
    pub(crate) affinity_timeout_s: Option<u32>,
    /// The routes and the TrafficPolicy.
    pub(crate) routing: Option<Arc<RoutingItem>>,
    /// Whether the Service is merged with the import of the same name.
    pub(crate) uses_import: bool,
}

/// What an import means for the local Service that is merged with it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LocalNameItem {
    /// Whether the proxy's cluster has an invalid export of the service.
    pub(crate) is_export_invalid: bool,
    /// The drains by Service port. If there are any, they replace the import's.
    pub(crate) drains: Box<[(u16, PortDrain)]>,
}

/// The routes and the TrafficPolicy of a Service or an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RoutingItem {
    /// The rules and the policy.
    pub(crate) table: Routing,
    /// The local Services that the rules name, by cluster IP.
    pub(crate) backends: Vec<(IpAddr, LocalServiceItem)>,
}

/// An endpoint of a local Service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalEndpointItem {
    /// The application's address.
    pub(crate) application: SocketAddr,
    /// The pod's sidecar, if the pod is meshed.
    pub(crate) meshed: Option<MeshedPeer>,
    /// Whether topology hints or `trafficDistribution` prefer the other endpoints.
    pub(crate) fallback: bool,
    /// A hash of the pod's UID; `None` without a pod, and from an earlier agent.
    pub(crate) pod_hash: Option<u64>,
    /// Whether the address is no pod's, so that EgressPolicies apply.
    pub(crate) is_outside: bool,
    /// Whether the endpoint is not ready, but still serves. Only known for a Service that is merged with its import.
    pub(crate) is_terminating: bool,
    /// How far the endpoint is from this pod. A cluster is taken to be in one region.
    pub(crate) distance: LocalityDistance,
}

impl LocalEndpointItem {
    /// A preferred endpoint of a pod without a proxy.
    pub(crate) fn at(application: SocketAddr) -> Self {
        LocalEndpointItem {
            application,
            meshed: None,
            fallback: false,
            pod_hash: None,
            is_outside: false,
            is_terminating: false,
            distance: LocalityDistance::Unknown,
        }
    }
}

/// The sidecar of a meshed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MeshedPeer {
    /// The port of the sidecar's mTLS listener.
    pub(crate) inbound_port: u16,
    /// The identity that the sidecar must present.
    pub(crate) spiffe_id: SpiffeId,
    /// The ports that are dialled directly.
    pub(crate) direct_ports: BTreeSet<u16>,
}

impl MeshedPeer {
    /// Whether calls to this port of the pod go through the sidecar.
    pub(crate) fn serves(&self, port: u16) -> bool {
        port != self.inbound_port && !self.direct_ports.contains(&port)
    }
}

/// A meshed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalPodItem {
    /// The pod, as `namespace/name`.
    pub(crate) name: String,
    /// The pod's sidecar.
    pub(crate) meshed: MeshedPeer,
    /// The application ports that a Service leads to.
    pub(crate) ports: Vec<(Port, ServiceKey)>,
}

/// Parses a `MeshConfig`. An invalid one fails closed: dropping it would turn mTLS off for outbound calls.
pub(super) fn mesh(message: wire::MeshConfig) -> MeshItem {
    let refuse_unknown = message.refuse_unknown;
    valid_mesh(message).unwrap_or_else(|error| MeshItem {
        refuse_unknown,
        error: Some(error.within("mesh")),
        ..MeshItem::default()
    })
}

pub(in crate::config) fn ranges(texts: &[String], name: &str) -> Result<Vec<Cidr>, InvalidMessage> {
    let parsed: Result<Vec<Cidr>, _> = texts.iter().map(|text| text.parse()).collect();
    parsed.map_err(|_| InvalidMessage::new(name, "must contain only CIDRs"))
}

fn valid_mesh(message: wire::MeshConfig) -> Result<MeshItem, InvalidMessage> {
    let port = |port: wire::PodPort| {
        Ok((field::port(port.app_port, "ports.app_port")?, field::required(port.service, "ports.service")?))
    };
    let limit = |port: &wire::PodPort| {
        Some((port.app_port.try_into().ok()?, RateLimit::from_wire(port.rate_limit.clone())?))
    };
    Ok(MeshItem {
        rate_limits: message.ports.iter().filter_map(limit).collect(),
        addresses: message.addresses.iter().map(|a| pod_address(a, "addresses")).collect::<Result<_, _>>()?,
        access: access::table(message.access)?,
        ports: message.ports.into_iter().map(port).collect::<Result<_, InvalidMessage>>()?,
        lookup_ranges: ranges(&message.lookup_ranges, "lookup_ranges")?,
        port_mapping_ranges: ranges(&message.port_mapping_ranges, "port_mapping_ranges")?,
        import_ranges: message.import_lookups.map(|it| ranges(&it.ranges, "import_lookups")).transpose()?,
        refuse_unknown: message.refuse_unknown,
        error: None,
    })
}

/// Parses the addresses of the cluster.
pub(super) fn cluster_addresses(message: wire::ClusterAddresses) -> Result<ClusterAddresses, InvalidMessage> {
    let mapped = |it: wire::MappedPorts| {
        let ports = it.ports.iter().map(|port| field::port(*port, "mapped_ports.ports"));
        Ok((address_list(it.ipv4, it.ipv6)?, ports.collect::<Result<_, _>>()?))
    };
    let outside = |it: &wire::OutsideEndpoint| {
        let endpoint = (
            address(&it.address, "outside_endpoints.address")?,
            field::port(it.port, "outside_endpoints.port")?,
        );
        Ok((address(&it.cluster_ip, "outside_endpoints.cluster_ip")?, endpoint.into()))
    };
    Ok(ClusterAddresses {
        import_ranges: ranges(&message.import_ranges, "import_ranges")?,
        ranges: ranges(&message.ranges, "ranges")?,
        outside_mapped_ports: message
            .outside_mapped_ports
            .into_iter()
            .map(mapped)
            .collect::<Result<_, InvalidMessage>>()?,
        has_more_outside_endpoints: message.has_more_outside_endpoints,
        single: address_list(message.ipv4, message.ipv6)?,
        mapped_ports: message.mapped_ports.into_iter().map(mapped).collect::<Result<_, InvalidMessage>>()?,
        outside_endpoints: message
            .outside_endpoints
            .iter()
            .map(outside)
            .collect::<Result<_, InvalidMessage>>()?,
    })
}

fn address_list(ipv4: Vec<u8>, ipv6: Vec<u8>) -> Result<AddressList, InvalidMessage> {
    for (name, bytes, size) in [("ipv4", &ipv4, 4), ("ipv6", &ipv6, 16)] {
        if !bytes.len().is_multiple_of(size) {
            return Err(InvalidMessage::new(name, "must contain only whole addresses"));
        }
    }
    Ok(AddressList { ipv4, ipv6 })
}

/// Parses the address of a local destination.
pub(super) fn address(bytes: &[u8], name: &str) -> Result<IpAddr, InvalidMessage> {
    field::address(bytes, name).map(|address| address.to_canonical())
}

/// Parses an address that the proxy dials. A connect to the unspecified address would reach loopback.
fn pod_address(bytes: &[u8], name: &str) -> Result<IpAddr, InvalidMessage> {
    let address = address(bytes, name)?;
    if address.is_unspecified() {
        Err(InvalidMessage::new(name, "must not be unspecified"))
    } else {
        Ok(address)
    }
}

/// Parses a `LocalDestination`.
pub(super) fn destination(message: wire::LocalDestination) -> Result<(IpAddr, LocalItem), InvalidMessage> {
    use wire::local_destination::Kind;
    let item = match message.kind {
        Some(Kind::Service(s)) => LocalItem::Service(service(s).map_err(|e| e.within("service"))?),
        Some(Kind::Pod(p)) => LocalItem::Pod(pod(p).map_err(|e| e.within("pod"))?),
        Some(Kind::PortMappings(all)) => {
            LocalItem::PortMappings(all.ports.iter().map(port_mapping).collect::<Result<_, _>>()?)
        }
        None if !message.unmeshed_pod.is_empty() => LocalItem::UnmeshedPod(message.unmeshed_pod),
        None => LocalItem::Unmeshed { in_cluster: message.in_cluster },
    };
    Ok((address(&message.address, "address")?, item))
}

pub(super) fn service(message: wire::LocalService) -> Result<LocalServiceItem, InvalidMessage> {
    let mut ports = Vec::new();
    for wire::LocalServicePort { port, name, app_protocol, endpoints } in message.ports {
        let endpoints = endpoints.into_iter().map(endpoint).collect::<Result<_, _>>();
        let endpoints = endpoints.map_err(|e| e.within("ports.endpoints"))?;
        ports.push((tcp_port(port, &name, app_protocol)?, endpoints));
    }
    let affinity = if message.client_ip_affinity { SessionAffinity::ClientIp } else { SessionAffinity::None };
    let routing = message.routing.map(routing).transpose()?;
    Ok(LocalServiceItem {
        service: field::required(message.service, "service")?,
        ports,
        affinity,
        affinity_timeout_s: message.affinity_timeout_s,
        routing,
        uses_import: message.uses_import,
    })
}

/// Parses the fields of an `Outbound` for the local name; `None` if they have their defaults.
pub(super) fn local_name(
    is_export_invalid: bool,
    drains: Vec<wire::PortDrain>,
) -> Result<Option<Box<LocalNameItem>>, InvalidMessage> {
    let drains = sealane_proto_policy::drain::decode(drains)?.into_iter().collect();
    let item = LocalNameItem { is_export_invalid, drains };
    Ok((item != LocalNameItem::default()).then(|| Box::new(item)))
}

/// Parses a `Routing`. An invalid one invalidates its service: without the rules, calls would go where nobody sent them.
pub(super) fn routing(message: wire::Routing) -> Result<Arc<RoutingItem>, InvalidMessage> {
    let table =
        Routing::decode(&message.table).map_err(|e| InvalidMessage::new("routing.table", e.to_string()))?;
    let mut backends = Vec::new();
    for backend in message.backends {
        match destination(backend).map_err(|error| error.within("routing.backends"))? {
            (address, LocalItem::Service(service)) => backends.push((address, service)),
            _ => return Err(InvalidMessage::new("routing.backends", "must be Services")),
        }
    }
    Ok(Arc::new(RoutingItem { table, backends }))
}

fn port_mapping(message: &wire::PortMapping) -> Result<(u16, SocketAddr), InvalidMessage> {
    let address = pod_address(&message.target_address, "port_mappings.target_address")?;
    let target = SocketAddr::new(address, field::port(message.target_port, "port_mappings.target_port")?);
    Ok((field::port(message.port, "port_mappings.port")?, target))
}

fn tcp_port(port: u32, name: &str, app_protocol: Option<String>) -> Result<Port, InvalidMessage> {
    let (port, name) = (field::port(port, "ports.port")?, field::name(name, "ports.name")?);
    Ok(Port { name, protocol: Protocol::Tcp, port, app_protocol })
}

fn endpoint(message: wire::LocalEndpoint) -> Result<LocalEndpointItem, InvalidMessage> {
    let address = pod_address(&message.address, "address")?;
    Ok(LocalEndpointItem {
        application: SocketAddr::new(address, field::port(message.app_port, "app_port")?),
        meshed: message.meshed.as_ref().map(meshed_peer).transpose()?,
        fallback: message.fallback,
        pod_hash: message.pod_hash,
        is_outside: message.outside,
        is_terminating: message.terminating,
        distance: match message.same_zone {
            Some(true) => LocalityDistance::SameZone,
            Some(false) => LocalityDistance::OtherZone,
            None => LocalityDistance::Unknown,
        },
    })
}

fn meshed_peer(message: &wire::MeshedPeer) -> Result<MeshedPeer, InvalidMessage> {
    let direct_ports = message.direct_ports.iter().map(|port| field::port(*port, "meshed.direct_ports"));
    Ok(MeshedPeer {
        inbound_port: field::port(message.inbound_port, "meshed.inbound_port")?,
        spiffe_id: SpiffeId::parse(&message.spiffe_id)
            .map_err(|_| InvalidMessage::new("meshed.spiffe_id", "must be a SPIFFE ID"))?,
        direct_ports: direct_ports.collect::<Result<_, _>>()?,
    })
}

fn pod(message: wire::LocalPod) -> Result<LocalPodItem, InvalidMessage> {
    let meshed = message.meshed.ok_or_else(|| InvalidMessage::new("meshed", "is missing"))?;
    let mut ports = Vec::new();
    for wire::LocalPodPort { app_port, service, name, app_protocol } in message.ports {
        ports.push((tcp_port(app_port, &name, app_protocol)?, field::required(service, "ports.service")?));
    }
    let name = format!("{}/{}", message.namespace, message.name);
    Ok(LocalPodItem { name, meshed: meshed_peer(&meshed)?, ports })
}
