//! The addresses that a sidecar may count as part of its cluster without a lookup.
//!
//! Invariant: they cover no outside host, because EgressPolicies do not apply to them. The blocks of `lookup_ranges` do cover some,
//! such as a database in the subnet of the pods. So an address outside the Service CIDRs and pod CIDRs is listed by itself.

use super::last_address;
use crate::index::ClusterIndex;
use sealane_core::name::NetworkName;
use sealane_core::net::cidr::{self, Cidr};
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use std::net::IpAddr;
use std::ops::Bound;

/// The maximum number of CIDRs. A sidecar scans them for each connection to an outside host.
const MAX_RANGES: usize = 256;
/// The maximum number of single addresses, which take 32 KiB in IPv4. Those of Services come first.
const MAX_ADDRESSES: usize = 8_192;
/// The maximum number of outside endpoints, which take 64 KiB in IPv4.
const MAX_OUTSIDE_ENDPOINTS: usize = 4_096;

impl ClusterIndex {
    /// Those of the cluster's Service CIDRs that are plausible. One that contains a pod was configured too wide.
    #[must_use]
    pub fn service_ranges(&self, stated: &[Cidr]) -> Vec<Cidr> {
        let plausible =
            cidr::merge(stated.iter().copied()).into_iter().filter(|range| !self.has_pod_in(range));
        plausible.take(MAX_RANGES).collect()
    }

    /// The Service CIDRs, the pod CIDRs of the network `own`, and the cluster IPs and pod addresses outside them. Also the mapped ports,
    /// which share a limit of the same size, and the endpoints that a policy may refuse.
    #[must_use]
    pub fn cluster_addresses(&self, service_cidrs: &[Cidr], own: &NetworkName) -> wire::ClusterAddresses {
        let mut ranges = self.service_ranges(service_cidrs);
        ranges.extend(self.pod_ranges(own));
        ranges.truncate(MAX_RANGES);
        let services =
            uncovered(&ranges, |after| Some(*self.services_at.range((after, Bound::Unbounded)).next()?.0));
        let pods = uncovered(&ranges, |after| Some(*self.pods_at.range((after, Bound::Unbounded)).next()?.0));
        let [ipv4, ipv6] = concatenate(services.chain(pods).take(MAX_ADDRESSES));
        let (refusable, mut room) = (self.refusable_endpoints(), MAX_ADDRESSES);
        let [mapped_ports, outside_mapped_ports] = [false, true].map(|is_outside| {
            let groups = self
                .mapped_ports(|service| service.is_some_and(|key| refusable.contains_key(key)) == is_outside);
            let fitting = groups.into_iter().filter_map(|(addresses, ports)| {
                room = room.checked_sub(addresses.len() + ports.len())?;
                let [ipv4, ipv6] = concatenate(addresses);
                Some(wire::MappedPorts { ipv4, ipv6, ports: ports.into_iter().map(u32::from).collect() })
            });
            fitting.collect()
        });
        let mut outside_endpoints = refusable.iter().flat_map(|(key, endpoints)| {
            self.services.get(*key).into_iter().flat_map(|service| &service.cluster_ips).flat_map(
                move |cluster_ip| {
                    endpoints.iter().filter(|it| it.is_ipv4() == cluster_ip.is_ipv4()).map(|endpoint| {
                        wire::OutsideEndpoint {
                            cluster_ip: field::address_bytes(*cluster_ip),
                            address: field::address_bytes(endpoint.ip()),
                            port: endpoint.port().into(),
                        }
                    })
                },
            )
        });
        wire::ClusterAddresses {
            import_ranges: Vec::new(),
            ranges: ranges.iter().map(ToString::to_string).collect(),
            ipv4,
            ipv6,
            mapped_ports,
            outside_mapped_ports,
            outside_endpoints: outside_endpoints.by_ref().take(MAX_OUTSIDE_ENDPOINTS).collect(),
            has_more_outside_endpoints: outside_endpoints.next().is_some(),
        }
    }
}

/// The bytes of the IPv4 addresses, and those of the IPv6 addresses.
fn concatenate(addresses: impl IntoIterator<Item = IpAddr>) -> [Vec<u8>; 2] {
    let (mut ipv4, mut ipv6) = (Vec::new(), Vec::new());
    for address in addresses {
        match address {
            IpAddr::V4(v4) => ipv4.extend(v4.octets()),
            IpAddr::V6(v6) => ipv6.extend(v6.octets()),
        }
    }
    [ipv4, ipv6]
}

/// The addresses of a set that are in none of `ranges`. `next_address` returns the lowest one above a bound. Visits one address
/// per range.
fn uncovered(
    ranges: &[Cidr],
    next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>,
) -> impl Iterator<Item = IpAddr> {
    let mut after = Bound::Unbounded;
    std::iter::from_fn(move || {
        loop {
            let address = next_address(after)?;
            let Some(range) = ranges.iter().find(|range| range.contains(address)) else {
                after = Bound::Excluded(address);
                return Some(address);
            };
            // An IPv4-mapped address sorts after the range that contains it.
            after = Bound::Excluded(last_address(range.network(), range.bits().into()).max(address));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::tests::pod;
    use crate::index::{FieldErrors, IndexChange, IndexedObject, NodeInfo, service};
    use serde_json::{from_value, json};
    use std::net::Ipv6Addr;

    fn cluster(pods: impl IntoIterator<Item = String>) -> ClusterIndex {
        let mut index = ClusterIndex::default();
        let node = json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.244.0.0/24"]}});
        let (name, node) = NodeInfo::reduce(from_value(node).unwrap(), &mut FieldErrors::new()).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Node(name, node)));
        let spec = json!({"clusterIP": "10.96.0.1", "ports": [{"port": 80}]});
        let object = json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": spec});
        let (key, service) = service::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Service(key, service)));
        for (number, address) in pods.into_iter().enumerate() {
            index.apply(IndexChange::Put(pod(&format!("p{number}"), &address, "n1")));
        }
        index
    }

    #[test]
    fn addresses_outside_plausible_cidrs_are_listed_one_by_one() {
        let index =
            cluster(["10.0.7.1", "10.244.0.1", "10.244.0.255", "10.244.1.0", "fd00::1"].map(str::to_owned));
        let pods = vec![10, 0, 7, 1, 10, 244, 1, 0];
        let with_service = [&[10, 96, 0, 1], &pods[..]].concat();
        for (service_cidr, ranges, ipv4) in [
            ("10.96.0.0/12", vec!["10.96.0.0/12", "10.244.0.0/24"], pods),
            ("10.0.0.0/8", vec!["10.244.0.0/24"], with_service),
        ] {
            let expected = wire::ClusterAddresses {
                ranges: ranges.into_iter().map(str::to_owned).collect(),
                ipv4,
                ipv6: Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1).octets().into(),
                ..Default::default()
            };
            let own = NetworkName::parse("flat").unwrap();
            assert_eq!(index.cluster_addresses(&[service_cidr.parse().unwrap()], &own), expected);
        }
    }

    #[test]
    fn services_take_priority_at_the_limit() {
        let index =
            cluster((0..MAX_ADDRESSES).map(|number| format!("10.1.{}.{}", number / 256, number % 256)));
        let listed = index.cluster_addresses(&[], &NetworkName::parse("flat").unwrap()).ipv4;
        assert_eq!((&listed[..4], listed.len()), (&[10, 96, 0, 1][..], 4 * MAX_ADDRESSES));
    }
}
