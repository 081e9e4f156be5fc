//! An EgressPolicy, as a proxy gets it.

use crate::access::PolicyMode;
use crate::hostname::HostPattern;
use crate::port_range::PortRange;
use crate::spec::{EgressProtocol, StrictCheck};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::net::udp::UdpDestination;

/// The outside destinations that the selected pods may connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EgressPolicy {
    /// The policy's namespace and name.
    pub name: String,
    /// Whether other destinations are refused or only reported.
    pub mode: PolicyMode,
    /// Whether it is in the agent's namespace. The policies of a pod's own namespace cannot allow more.
    pub is_ceiling: bool,
    /// The checks that refuse traffic if the policy is enforced.
    pub strict: Vec<StrictCheck>,
    /// The rules, in the order of `spec.rules`. A policy without rules allows nothing.
    pub rules: Vec<EgressRule>,
}

/// Allows each of its hosts and each of its addresses, at its ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EgressRule {
    /// The host names.
    pub hosts: Vec<HostPattern>,
    /// The address ranges.
    pub addresses: Vec<Cidr>,
    /// The single ports. A rule without hosts may have neither ports nor port ranges, and then allows all.
    pub ports: Vec<u16>,
    /// The port ranges. A rule with an exit has none.
    pub port_ranges: Vec<PortRange>,
    /// With TCP, the hosts are compared with the names of the dialled address. A rule for UDP has no hosts.
    pub protocol: Option<EgressProtocol>,
    /// The exit that carries these connections. A rule with an exit has no addresses.
    pub via: Option<Via>,
}

impl EgressRule {
    /// Whether the rule has `protocol: TCP`.
    #[must_use]
    pub fn is_tcp(&self) -> bool {
        self.protocol == Some(EgressProtocol::Tcp)
    }

    /// Whether the rule allows datagrams, and no connections.
    #[must_use]
    pub fn is_udp(&self) -> bool {
        self.protocol == Some(EgressProtocol::Udp)
    }

    /// Each of its address ranges with each of its ports, if it is a rule for UDP.
    pub fn udp_destinations(&self) -> impl Iterator<Item = UdpDestination> {
        let addresses = if self.is_udp() { &self.addresses[..] } else { &[] };
        addresses.iter().flat_map(|&range| {
            let single = self.ports.iter().map(|port| (*port, *port));
            let ports = single.chain(self.port_ranges.iter().map(|ports| (ports.first(), ports.last())));
            let listed =
                ports.map(move |(first_port, last_port)| UdpDestination { range, first_port, last_port });
            let has_no_ports = self.ports.is_empty() && self.port_ranges.is_empty();
            listed.chain(has_no_ports.then(|| UdpDestination::all_ports(range)))
        })
    }

    /// Whether the rule applies to a port.
    #[must_use]
    pub fn has_port(&self, port: u16) -> bool {
        self.ports.is_empty() && self.port_ranges.is_empty()
            || self.ports.contains(&port)
            || self.port_ranges.iter().any(|range| range.contains(port))
    }
}

/// An exit: an exported ForeignService of the type `External`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Via {
    /// Its import.
    pub service: ServiceKey,
    /// The only clusters that may carry the connections, in the order of failover.
    pub clusters: Vec<ClusterName>,
}
