//! Builds the DNS records of one import from the import and its addresses. Pure.
//!
//! The address of an endpoint behind a gateway is meaningless in this network. Its name resolves to its local address while
//! this cluster's gateways route to it; otherwise it has no name.

use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::model::service::{IpFamily, Port, Protocol, ServiceType};
use sealane_core::name::{ClusterName, Hostname, PortName};
use sealane_core::view::CandidateRoute;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The DNS data of one import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneEntry {
    /// The service's named ports. Unnamed ports have no SRV record.
    pub ports: Vec<NamedPort>,
    /// What the import's DNS names resolve to: its virtual addresses, or its endpoints if it is headless.
    pub targets: DnsTargets,
}

/// A named port, which has SRV records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    /// The port's name, never empty.
    pub name: PortName,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The Service port.
    pub port: u16,
}

/// What an import's DNS names resolve to: its virtual addresses, or its endpoints if it is headless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsTargets {
    /// The import's virtual addresses; empty until assigned.
    ClusterSet {
        /// The virtual IP addresses that the import already has.
        addresses: Vec<IpAddr>,
        /// The IP families in which the import is still waiting for a virtual address.
        pending_families: Vec<IpFamily>,
    },
    /// The ready endpoints, sorted by cluster and host. Never empty: a headless service without ready endpoints has no name.
    Headless(Vec<HeadlessInstance>),
}

/// One ready endpoint of a headless service, identified by its name within its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadlessInstance {
    /// The endpoint's cluster.
    pub cluster: ClusterName,
    /// The endpoint's hostname, or else its address with dashes.
    pub host: String,
    /// The endpoint's IPv4 and IPv6 addresses. Endpoints with the same hostname form one instance.
    pub addresses: Vec<IpAddr>,
    /// The port number to dial at the instance's addresses, by port name.
    pub ports: BTreeMap<PortName, u16>,
}

impl ZoneEntry {
    /// Builds the DNS entry of an import; `None` if the import has no DNS names.
    #[must_use]
    pub fn of(outbound: &OutboundService) -> Option<ZoneEntry> {
        let import = &outbound.import;
        let targets = match import.service_type {
            ServiceType::ClusterSetIp => DnsTargets::ClusterSet {
                addresses: outbound.addresses.clone(),
                pending_families: outbound.pending_families.clone(),
            },
            ServiceType::Headless => {
                DnsTargets::Headless(Some(instances(outbound)).filter(|i| !i.is_empty())?)
            }
        };
        let named = import.ports.iter().filter(|port| !port.name.as_str().is_empty());
        let port = |p: &Port| NamedPort { name: p.name.clone(), protocol: p.protocol, port: p.port };
        Some(ZoneEntry { ports: named.map(port).collect(), targets })
    }
}

/// The ready endpoints of a headless import that have an address in this network, whatever their failover priority: clients
/// of a headless service choose for themselves.
fn instances(outbound: &OutboundService) -> Vec<HeadlessInstance> {
    let mut found: BTreeMap<(&ClusterName, String), HeadlessInstance> = BTreeMap::new();
    for (cluster, hostname, address, ports) in direct_endpoints(outbound).chain(remote_endpoints(outbound)) {
        let host = host(hostname, address);
        let instance = found.entry((cluster, host.clone())).or_insert_with(|| HeadlessInstance {
            cluster: cluster.clone(),
            host,
            addresses: Vec::new(),
            ports: BTreeMap::new(),
        });
        if !instance.addresses.contains(&address) {
            instance.addresses.push(address);
        }
        instance.ports.extend(ports);
    }
    found.into_values().collect()
}

/// An endpoint's cluster and hostname, and the address and the ports that this cluster's clients dial.
type DialledEndpoint<'a> = (&'a ClusterName, Option<&'a Hostname>, IpAddr, BTreeMap<PortName, u16>);

fn direct_endpoints(outbound: &OutboundService) -> impl Iterator<Item = DialledEndpoint<'_>> {
    outbound.import.candidates.iter().filter_map(|candidate| {
        let CandidateRoute::Direct { address, ports, hostname, .. } = &candidate.path else { return None };
        Some((&candidate.cluster, hostname.as_ref(), *address, ports.clone()))
    })
}

fn remote_endpoints(outbound: &OutboundService) -> impl Iterator<Item = DialledEndpoint<'_>> {
    outbound.import.remote_instances().into_iter().filter_map(|(id, instance)| {
        Some((
            instance.cluster,
            instance.ready?.hostname,
            *outbound.instances.get(id)?,
            instance.dialled_ports(),
        ))
    })
}

fn host(hostname: Option<&Hostname>, address: IpAddr) -> String {
    hostname.map_or_else(|| dashed(address), ToString::to_string)
}

/// Formats an address as a DNS label with dashes, as CoreDNS does.
fn dashed(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}
