//! What a sidecar knows about addresses without a lookup: which belong to its cluster, and which are reserved for imports.
//!
//! It is part of the saved configuration, so it also holds while the agent is unreachable, and after a restart.

use sealane_core::net::cidr::Cidr;
use sealane_route::egress::{EgressTable, StrictCheck};
use std::net::{IpAddr, SocketAddr};

/// The addresses of the proxy's own cluster. They cover no outside host, but may lack the cluster's newest addresses.
#[derive(Debug, Default)]
pub(crate) struct ClusterAddresses {
    pub(super) import_ranges: Vec<Cidr>,
    /// The Service CIDRs and pod CIDRs.
    pub(super) ranges: Vec<Cidr>,
    /// The cluster IPs and pod addresses outside `ranges`.
    pub(super) single: AddressList,
    /// The node ports, host ports, external IPs and load balancers: each of the ports at each of the addresses.
    pub(super) mapped_ports: Vec<(AddressList, Vec<u16>)>,
    /// Those of the Services with outside endpoints.
    pub(super) outside_mapped_ports: Vec<(AddressList, Vec<u16>)>,
    /// The endpoints that are no pods, each with the cluster IP of its Service.
    pub(super) outside_endpoints: Vec<(IpAddr, SocketAddr)>,
    /// Whether that list lacks some.
    pub(super) has_more_outside_endpoints: bool,
}

/// Concatenated addresses.
#[derive(Debug, Default)]
pub(super) struct AddressList {
    pub(super) ipv4: Vec<u8>,
    pub(super) ipv6: Vec<u8>,
}

impl AddressList {
    fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(v4) => self.ipv4.as_chunks().0.contains(&v4.octets()),
            IpAddr::V6(v6) => self.ipv6.as_chunks().0.contains(&v6.octets()),
        }
    }
}

impl ClusterAddresses {
    /// Whether only an import can have this address.
    pub(crate) fn is_reserved_for_imports(&self, address: IpAddr) -> bool {
        self.import_ranges.iter().any(|range| range.contains(address))
    }

    /// Whether an address is in a Service CIDR or a pod CIDR.
    pub(crate) fn is_in_ranges(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(address))
    }

    /// Whether a connection is known to reach only pods, or endpoints that the policies allow. This scans all addresses, so call it
    /// only after a failed lookup.
    pub(crate) fn needs_no_rule(&self, to: SocketAddr, egress: &EgressTable) -> bool {
        let outside =
            self.outside_mapped_ports.iter().filter(|_| !egress.is_strict(StrictCheck::ServiceEndpoints));
        let is_mapped = || {
            self.mapped_ports
                .iter()
                .chain(outside)
                .any(|(at, ports)| ports.contains(&to.port()) && at.contains(to.ip()))
        };
        (self.is_in_ranges(to.ip()) || self.single.contains(to.ip()) || is_mapped())
            && !self.has_refused_endpoint(to.ip(), egress)
    }

    /// Whether the policies may refuse an endpoint of the Service with this cluster IP.
    pub(crate) fn has_refused_endpoint(&self, cluster_ip: IpAddr, egress: &EgressTable) -> bool {
        let mut endpoints = self.outside_endpoints.iter().filter(|(service, _)| *service == cluster_ip);
        self.has_more_outside_endpoints && egress.is_strict(StrictCheck::ServiceEndpoints)
            || endpoints.any(|(_, endpoint)| egress.decide_endpoint(*endpoint).refusal().is_some())
    }
}
