//! The CIDRs that cover all Service and pod addresses. A sidecar looks up only addresses in them.
//!
//! The ranges are whole blocks (/16 for IPv4, /48 for IPv6), so they change only when a block gets its first address or loses
//! its last one. If there are too many blocks, larger ones are used. `cluster_addresses` has the exact addresses, for calls whose
//! lookup fails.

mod cluster_addresses;

use super::ClusterIndex;
use sealane_core::net::cidr::{self, Cidr};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound;

/// The maximum number of lookup ranges.
pub const MAX_LOOKUP_RANGES: usize = 16;

/// At most [`MAX_LOOKUP_RANGES`] sorted CIDRs that cover a set of addresses. `next_address` returns the lowest one above a
/// bound. Visits one address per block.
pub(crate) fn covering_ranges(next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>) -> Vec<Cidr> {
    covering_blocks(next_address, 16)
}

/// Like [`covering_ranges`], with IPv4 prefixes of up to `max_v4_bits`.
pub(super) fn covering_blocks(
    next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>,
    max_v4_bits: u32,
) -> Vec<Cidr> {
    let blocks =
        |v4_bits| occupied_blocks(&next_address, v4_bits).take(MAX_LOOKUP_RANGES + 1).collect::<Vec<_>>();
    cidr::merge(
        (0..=max_v4_bits)
            .rev()
            .map(blocks)
            .find(|blocks| blocks.len() <= MAX_LOOKUP_RANGES)
            .unwrap_or_default(),
    )
}

/// The blocks that contain an address. Their prefix has this length for IPv4, and three times this length for IPv6.
pub(super) fn occupied_blocks(
    next_address: impl Fn(Bound<IpAddr>) -> Option<IpAddr>,
    v4_bits: u32,
) -> impl Iterator<Item = Cidr> {
    let (v6_bits, mut after) = (v4_bits * 3, Bound::Unbounded);
    std::iter::from_fn(move || {
        let address = next_address(after)?;
        let bits = if address.is_ipv4() { v4_bits } else { v6_bits };
        after = Bound::Excluded(last_address(address, bits));
        format!("{address}/{bits}").parse().ok()
    })
}

/// The highest address that shares its first `bits` bits with `address`.
fn last_address(address: IpAddr, bits: u32) -> IpAddr {
    match address {
        IpAddr::V4(v4) => Ipv4Addr::from(u32::from(v4) | u32::MAX.checked_shr(bits).unwrap_or(0)).into(),
        IpAddr::V6(v6) => Ipv6Addr::from(u128::from(v6) | u128::MAX.checked_shr(bits).unwrap_or(0)).into(),
    }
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
