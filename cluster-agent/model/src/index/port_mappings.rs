//! Node ports, external IPs, load balancer addresses and host ports, each mapped to the cluster IP or the pod that it leads to.
//!
//! Invariant: a port is mapped only if a pod's call to it reaches the same endpoints as a call to its target. Calls to other
//! ports are left to kube-proxy.

use super::lookup_ranges::{MAX_LOOKUP_RANGES, covering_blocks, occupied_blocks};
use super::{ClusterIndex, IndexedObjectKey, ReverseMap, link, non_empty, unlink};
use k8s_openapi::api::core::v1 as core_v1;
use sealane_core::intern::ArcStr;
use sealane_core::model::service::Protocol;
use sealane_core::name::{PodKey, ServiceKey};
use sealane_core::net::cidr::{self, Cidr};
use sealane_core::net::udp::is_private;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;

/// The label of a Service that kube-proxy leaves to another implementation.
const SERVICE_PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// The annotation that predates `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Where a Service is reachable besides its cluster IPs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalFrontends {
    /// The external IPs and the load balancer addresses.
    addresses: Vec<IpAddr>,
    /// The Service's TCP ports, by node port.
    node_ports: BTreeMap<u16, u16>,
}

impl ExternalFrontends {
    pub(super) fn of(service: &core_v1::Service) -> Option<Box<Self>> {
        let (metadata, spec) = (&service.metadata, service.spec.as_ref()?);
        // `internalTrafficPolicy` restricts only the cluster IP.
        if spec.internal_traffic_policy.as_deref() == Some("Local")
            || metadata.labels.as_ref().is_some_and(|all| all.contains_key(SERVICE_PROXY_NAME))
        {
            return None;
        }
        let filters_sources = spec.load_balancer_source_ranges.as_ref().is_some_and(|all| !all.is_empty())
            || metadata.annotations.as_ref().is_some_and(|all| all.contains_key(SOURCE_RANGES));
        let load_balancers = load_balancer_ingress(service)
            .filter(|ingress| !filters_sources && ingress.ip_mode.as_deref().is_none_or(|mode| mode == "VIP"))
            .filter_map(|ingress| ingress.ip.as_ref());
        let addresses = spec.external_ips.iter().flatten().chain(load_balancers);
        let found = ExternalFrontends {
            addresses: addresses.filter_map(|text| text.parse().ok()).collect(),
            node_ports: spec.ports.iter().flatten().filter_map(tcp_node_port).collect(),
        };
        (found != Self::default()).then(|| Box::new(found))
    }

    /// Whether a Service has a node port or an external address that meshed callers reach only in plaintext.
    #[must_use]
    pub fn has_unmapped(service: &core_v1::Service) -> bool {
        let Some(spec) = &service.spec else { return false };
        let addresses =
            spec.external_ips.as_ref().map_or(0, Vec::len) + load_balancer_ingress(service).count();
        match Self::of(service) {
            Some(mapped) => mapped.addresses.len() < addresses,
            None => addresses > 0 || spec.ports.iter().flatten().any(|port| tcp_node_port(port).is_some()),
        }
    }
}

fn load_balancer_ingress(service: &core_v1::Service) -> impl Iterator<Item = &core_v1::LoadBalancerIngress> {
    service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref()).flatten()
}

/// The node port and the Service's port.
fn tcp_node_port(port: &core_v1::ServicePort) -> Option<(u16, u16)> {
    let is_tcp = non_empty(port.protocol.as_deref()).is_none_or(|protocol| protocol == "TCP");
    let number = port.node_port.filter(|number| is_tcp && *number != 0)?;
    Some((number.try_into().ok()?, port.port.try_into().ok()?))
}

/// A TCP `hostPort` of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// The `hostIP`; `None` for all addresses of the node.
    address: Option<IpAddr>,
    port: u16,
    container_port: u16,
}

impl HostPort {
    /// Reads an entry of a container's `ports`.
    pub(super) fn of(declared: &serde_json::Value) -> Option<Self> {
        let is_tcp = non_empty(declared["protocol"].as_str()).is_none_or(|protocol| protocol == "TCP");
        let number =
            |field: &str| u16::try_from(declared[field].as_u64()?).ok().filter(|number| *number != 0);
        Some(HostPort {
            port: number("hostPort").filter(|_| is_tcp)?,
            container_port: number("containerPort")?,
            address: non_empty(declared["hostIP"].as_str()).map(str::parse).transpose().ok()?,
        })
    }

    fn listens_at(&self, address: IpAddr) -> bool {
        self.address
            .is_none_or(|own| own == address || own.is_unspecified() && own.is_ipv4() == address.is_ipv4())
    }
}

/// The objects that take part in port mappings.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct PortMappingIndex {
    nodes_at: ReverseMap<IpAddr, String>,
    services_at: ReverseMap<IpAddr, ServiceKey>,
    by_node_port: ReverseMap<u16, ServiceKey>,
    /// The pods with host ports, by node.
    pods_on: ReverseMap<ArcStr, PodKey>,
}

/// Whether an object enters or leaves the [`PortMappingIndex`].
#[derive(Clone, Copy)]
pub(super) enum LinkChange {
    Add,
    Remove,
}

impl LinkChange {
    fn apply<K: Ord, V: Ord + Clone>(self, map: &mut ReverseMap<K, V>, key: K, value: &V) {
        match self {
            LinkChange::Add => link(map, key, value),
            LinkChange::Remove => unlink(map, &key, value),
        }
    }
}

impl ClusterIndex {
    /// Adds or removes the current version of an object.
    pub(super) fn index_port_mappings(&mut self, key: &IndexedObjectKey, change: LinkChange) {
        let mappings = &mut self.port_mappings;
        match key {
            IndexedObjectKey::Node(name) => {
                for address in self.nodes.get(name).iter().flat_map(|node| &node.all_addresses) {
                    change.apply(&mut mappings.nodes_at, *address, name);
                }
            }
            IndexedObjectKey::Service(key) => {
                let Some(external) = self.services.get(key).and_then(|it| it.external.as_ref()) else {
                    return;
                };
                external.addresses.iter().for_each(|at| change.apply(&mut mappings.services_at, *at, key));
                external
                    .node_ports
                    .keys()
                    .for_each(|port| change.apply(&mut mappings.by_node_port, *port, key));
            }
            IndexedObjectKey::Pod(key) => {
                if let Some(node) = self.host_port_node(key).cloned() {
                    change.apply(&mut self.port_mappings.pods_on, node, key);
                }
            }
            _ => {}
        }
    }

    /// Collects the addresses whose port mappings depend on the current version of an object.
    pub(super) fn mark_port_mappings(&self, key: &IndexedObjectKey, addresses: &mut BTreeSet<IpAddr>) {
        let node = match key {
            IndexedObjectKey::Node(name) => self.nodes.get(name),
            IndexedObjectKey::Pod(key) => {
                self.host_port_node(key).and_then(|name| self.nodes.get(name.as_str()))
            }
            _ => None,
        };
        addresses.extend(node.iter().flat_map(|node| &node.all_addresses));
        if let IndexedObjectKey::Service(key) = key
            && let Some(external) = self.services.get(key).and_then(|service| service.external.as_ref())
        {
            addresses.extend(&external.addresses);
            if !external.node_ports.is_empty() {
                addresses.extend(self.port_mappings.nodes_at.keys());
            }
        }
    }

    /// The node of a pod that has host ports.
    fn host_port_node(&self, key: &PodKey) -> Option<&ArcStr> {
        self.pods.get(key).filter(|pod| !pod.host_network && !pod.host_ports.is_empty())?.node.as_ref()
    }

    /// The CIDRs in which proxies look for port mappings. They are never widened, or calls to the internet would wait for the agent.
    /// If there are too many, those of private node addresses come first, then those of Services.
    #[must_use]
    pub fn port_mapping_ranges(&self) -> Vec<Cidr> {
        fn blocks<V>(map: &ReverseMap<IpAddr, V>) -> impl Iterator<Item = Cidr> {
            occupied_blocks(
                |after| map.range((after, Bound::Unbounded)).next().map(|(address, _)| *address),
                16,
            )
        }
        let (private, public): (Vec<_>, Vec<_>) =
            blocks(&self.port_mappings.nodes_at).partition(|block| is_private(block.network()));
        let all = private.into_iter().chain(blocks(&self.port_mappings.services_at)).chain(public);
        cidr::merge(all.take(MAX_LOOKUP_RANGES))
    }

    /// Whether a node has this address.
    #[must_use]
    pub fn is_node_address(&self, address: IpAddr) -> bool {
        self.port_mappings.nodes_at.contains_key(&address)
    }

    /// The smallest CIDRs that cover the private addresses of all nodes. Public ones are too scattered for a short list.
    #[must_use]
    pub fn node_ranges(&self) -> Vec<Cidr> {
        let next = |after| {
            self.port_mappings
                .nodes_at
                .range((after, Bound::Unbounded))
                .map(|(at, _)| *at)
                .find(|at| is_private(*at))
        };
        covering_blocks(next, 32)
    }

    /// The mapped ports whose Service `is_listed`, grouped by the addresses that have them. A host port has no Service.
    pub(super) fn mapped_ports(
        &self,
        is_listed: impl Fn(Option<&ServiceKey>) -> bool,
    ) -> BTreeMap<Vec<IpAddr>, BTreeSet<u16>> {
        let PortMappingIndex { nodes_at, services_at, by_node_port, pods_on } = &self.port_mappings;
        let mut by_port = BTreeMap::<u16, BTreeSet<IpAddr>>::new();
        for (address, keys) in services_at {
            let services =
                keys.iter().filter(|key| is_listed(Some(key))).filter_map(|key| self.services.get(key));
            for port in services.flat_map(|it| &it.facts.ports).filter(|port| port.protocol == Protocol::Tcp)
            {
                by_port.entry(port.port).or_default().insert(*address);
            }
        }
        for (node, keys) in pods_on.iter().filter(|_| is_listed(None)) {
            let Some(node) = self.nodes.get(node.as_str()) else { continue };
            for host in keys.iter().filter_map(|key| self.pods.get(key)).flat_map(|pod| &pod.host_ports) {
                let addresses = node.all_addresses.iter().filter(|address| host.listens_at(**address));
                by_port.entry(host.port).or_default().extend(addresses);
            }
        }
        let node_ports =
            by_node_port.iter().filter(|(_, keys)| is_listed(keys.first())).map(|(port, _)| *port);
        let mut groups =
            BTreeMap::from([(nodes_at.keys().copied().collect(), BTreeSet::from_iter(node_ports))]);
        for (port, addresses) in by_port {
            groups.entry(Vec::from_iter(addresses)).or_default().insert(port);
        }
        groups.retain(|addresses, ports| !addresses.is_empty() && !ports.is_empty());
        groups
    }

    /// The target of each mapped TCP port of an address. A Service's own address takes precedence over a node port, a node port
    /// over a host port, and the host port of a newer pod over that of an older one.
    pub(crate) fn port_mappings(&self, address: IpAddr) -> BTreeMap<u16, SocketAddr> {
        let PortMappingIndex { nodes_at, services_at, by_node_port, pods_on } = &self.port_mappings;
        let mut mappings = BTreeMap::new();
        let mut map = |port: u16, ips: &[IpAddr], target_port: u16| {
            if let Some(ip) = ips.iter().find(|ip| ip.is_ipv4() == address.is_ipv4()) {
                mappings.entry(port).or_insert(SocketAddr::new(*ip, target_port));
            }
        };
        for service in
            services_at.get(&address).into_iter().flatten().filter_map(|key| self.services.get(key))
        {
            let ports = service.facts.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
            ports.for_each(|port| map(port.port, &service.cluster_ips, port.port));
        }
        let Some(nodes) = nodes_at.get(&address) else { return mappings };
        for (node_port, keys) in by_node_port {
            if let Some(service) = keys.first().and_then(|key| self.services.get(key))
                && let Some(port) = service.external.as_ref().and_then(|it| it.node_ports.get(node_port))
            {
                map(*node_port, &service.cluster_ips, *port);
            }
        }
        let keys = nodes.iter().filter_map(|node| pods_on.get(node.as_str())).flatten();
        let mut pods: Vec<_> = keys.filter_map(|key| self.pods.get(key)).collect();
        pods.sort_by_key(|pod| pod.started);
        for pod in pods.into_iter().rev() {
            let ports = pod.host_ports.iter().filter(|host| host.listens_at(address));
            ports.for_each(|host| map(host.port, &pod.ips, host.container_port));
        }
        mappings
    }
}
