//! The CIDRs that cover all Service and pod addresses. A sidecar looks up only addresses in them.
//!
//! The ranges are whole blocks (/16 for IPv4, /48 for IPv6), so they change only when a block gets its first address or loses
//! its last one. If there are too many blocks, larger ones are used.

use super::ClusterIndex;
use sealane_core::net::cidr::{self, Cidr};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound;

/// The maximum number of lookup ranges.
pub const MAX_LOOKUP_RANGES: usize = 16;

/// At most [`MAX_LOOKUP_RANGES`] sorted CIDRs that cover a set of addresses. `next_address` returns the lowest one above a
/// bound. Visits one address per block.
pub(crate) fn covering_ranges(next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>) -> Vec<Cidr> {
    let blocks = (0..=16).rev().find_map(|v4_bits| occupied_blocks(&next_address, v4_bits, v4_bits * 3));
    cidr::merge(blocks.unwrap_or_default())
}

/// The blocks of the given prefix lengths that contain an address; `None` if there are too many.
fn occupied_blocks(
    next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>,
    v4_bits: u32,
    v6_bits: u32,
) -> Option<Vec<Cidr>> {
    let (mut blocks, mut after) = (Vec::new(), Bound::Unbounded);
    while let Some(address) = next_address(after) {
        if blocks.len() == MAX_LOOKUP_RANGES {
            return None;
        }
        let (last, bits): (IpAddr, _) = match address {
            IpAddr::V4(v4) => (Ipv4Addr::from(u32::from(v4) | (u32::MAX >> v4_bits)).into(), v4_bits),
            IpAddr::V6(v6) => (Ipv6Addr::from(u128::from(v6) | (u128::MAX >> v6_bits)).into(), v6_bits),
        };
        blocks.push(format!("{address}/{bits}").parse().ok()?);
        after = Bound::Excluded(last);
    }
    Some(blocks)
}

impl ClusterIndex {
    /// The CIDRs that cover every cluster IP and pod address.
    #[must_use]
    pub fn lookup_ranges(&self) -> Vec<Cidr> {
        covering_ranges(|after| self.next_address(after))
    }

    /// The lowest cluster IP or pod address above a bound.
    fn next_address(&self, after: Bound<IpAddr>) -> Option<IpAddr> {
        let range = (after, Bound::Unbounded);
        let service = self.services_at.range(range).next().map(|(address, _)| *address);
        let pod = self.pods_at.range(range).next().map(|(address, _)| *address);
        service.into_iter().chain(pod).min()
    }
}
