//! What a sidecar knows about addresses without a lookup: which belong to its cluster, and which are reserved for imports.
//!
//! It is part of the saved configuration, so it also holds while the agent is unreachable, and after a restart.

use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;

/// The addresses of the proxy's own cluster. They cover no outside host, but may lack the cluster's newest addresses.
#[derive(Debug, Default)]
pub(crate) struct ClusterAddresses {
    pub(super) import_ranges: Vec<Cidr>,
    /// The Service CIDRs and pod CIDRs.
    pub(super) ranges: Vec<Cidr>,
    /// The cluster IPs and pod addresses outside `ranges`, concatenated.
    pub(super) ipv4: Vec<u8>,
    pub(super) ipv6: Vec<u8>,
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

    /// Whether an address is known to belong to the cluster. This scans all addresses, so call it only after a failed lookup.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.is_in_ranges(address)
            || match address.to_canonical() {
                IpAddr::V4(v4) => self.ipv4.as_chunks().0.contains(&v4.octets()),
                IpAddr::V6(v6) => self.ipv6.as_chunks().0.contains(&v6.octets()),
            }
    }
}
