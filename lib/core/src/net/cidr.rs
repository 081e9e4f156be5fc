//! CIDR address ranges.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A range of addresses, such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    network: IpAddr,
    bits: u8,
}

impl Cidr {
    /// The network address: the part before the `/`.
    #[must_use]
    pub fn network(&self) -> IpAddr {
        self.network
    }

    /// The prefix length.
    #[must_use]
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// Whether the range contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let same = |a: u128, b: u128, width: u32| {
            let shift = width - u32::from(self.bits);
            a.checked_shr(shift).unwrap_or(0) == b.checked_shr(shift).unwrap_or(0)
        };
        match (self.network, address.to_canonical()) {
            (IpAddr::V4(n), IpAddr::V4(a)) => same(u32::from(n).into(), u32::from(a).into(), 32),
            (IpAddr::V6(n), IpAddr::V6(a)) => same(n.into(), a.into(), 128),
            _ => false,
        }
    }

    /// Whether the two ranges share an address.
    #[must_use]
    pub fn overlaps(&self, other: &Cidr) -> bool {
        let bits = self.bits.min(other.bits);
        self.prefix(bits) == other.prefix(bits)
    }

    /// Whether the range contains only loopback addresses.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.network.is_loopback() && self.bits >= if self.network.is_ipv4() { 8 } else { 128 }
    }

    /// Returns whether the range is IPv4, and the first `bits` bits of its prefix.
    fn prefix(&self, bits: u8) -> (bool, u128) {
        let first = |number: u128, width: u32| number.checked_shr(width - u32::from(bits)).unwrap_or(0);
        match self.network {
            IpAddr::V4(network) => (true, first(u32::from(network).into(), 32)),
            IpAddr::V6(network) => (false, first(network.into(), 128)),
        }
    }

    /// The enclosing range with prefix length `bits` and zeroed host bits.
    fn widened(&self, bits: u8) -> Cidr {
        let network = match self.network {
            IpAddr::V4(network) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(bits)).unwrap_or(0);
                IpAddr::V4((u32::from(network) & mask).into())
            }
            IpAddr::V6(network) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(bits)).unwrap_or(0);
                IpAddr::V6((u128::from(network) & mask).into())
            }
        };
        Cidr { network, bits }
    }

    /// Joins two CIDRs that are the two halves of one larger CIDR; `None` otherwise.
    fn joined(&self, other: &Cidr) -> Option<Cidr> {
        let bits = self.bits.checked_sub(1)?;
        let are_halves = self.bits == other.bits && self.prefix(bits) == other.prefix(bits);
        are_halves.then(|| self.widened(bits))
    }
}

/// Merges ranges into the smallest sorted, non-overlapping list that covers the same addresses.
#[must_use]
pub fn merge(ranges: impl IntoIterator<Item = Cidr>) -> Vec<Cidr> {
    let mut all: Vec<Cidr> = ranges.into_iter().map(|range| range.widened(range.bits)).collect();
    all.sort_unstable_by_key(|range| (range.network, range.bits));
    let mut merged: Vec<Cidr> = Vec::new();
    for mut range in all {
        // CIDRs overlap only by nesting, so after sorting, a range that overlaps the previous one is contained in it.
        if merged.last().is_some_and(|last| last.overlaps(&range)) {
            continue;
        }
        while let Some(both) = merged.last().and_then(|last| last.joined(&range)) {
            merged.pop();
            range = both;
        }
        merged.push(range);
    }
    merged
}

/// The first CIDR that both lists cover, if they overlap. Both must come from [`merge`].
#[must_use]
pub fn first_overlap(mut one: &[Cidr], mut other: &[Cidr]) -> Option<Cidr> {
    while let ([a, after_a @ ..], [b, after_b @ ..]) = (one, other) {
        if a.overlaps(b) {
            return Some(if a.bits > b.bits { *a } else { *b });
        }
        if a.network < b.network {
            one = after_a;
        } else {
            other = after_b;
        }
    }
    None
}

impl From<IpAddr> for Cidr {
    /// The range that has only this address.
    fn from(network: IpAddr) -> Self {
        Cidr { network, bits: if network.is_ipv4() { 32 } else { 128 } }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network, self.bits)
    }
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, String> {
        let bad = || format!("{s:?} is not an address range such as 10.0.0.0/8");
        let (network, bits) = s.split_once('/').ok_or_else(bad)?;
        let network: IpAddr = network.parse().map_err(|_| bad())?;
        let bits: u8 = bits.parse().map_err(|_| bad())?;
        let width = if network.is_ipv4() { 32 } else { 128 };
        if bits > width { Err(bad()) } else { Ok(Cidr { network, bits }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ranges(texts: &[&str]) -> Vec<Cidr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Generates ranges that are often adjacent or nested, varying in the last byte, in both IP families.
    fn near() -> impl Strategy<Value = Vec<Cidr>> {
        let range = (any::<bool>(), any::<u8>(), 0u8..=8).prop_map(|(is_v4, last, free)| {
            let (network, width) =
                if is_v4 { (format!("10.0.0.{last}"), 32) } else { (format!("fd00::{last:x}"), 128) };
            format!("{network}/{}", width - free).parse::<Cidr>().unwrap()
        });
        prop::collection::vec(range, 0..8)
    }

    fn addresses() -> impl Iterator<Item = IpAddr> {
        let v6 = |last: u8| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, u16::from(last)]);
        (0..=u8::MAX).flat_map(move |last| [IpAddr::from([10, 0, 0, last]), v6(last)])
    }

    fn has(ranges: &[Cidr], address: IpAddr) -> bool {
        ranges.iter().any(|range| range.contains(address))
    }

    proptest! {
        #[test]
        fn merged_ranges_are_equivalent_and_disjoint(all in near()) {
            let merged = merge(all.clone());
            for address in addresses() {
                let times = merged.iter().filter(|range| range.contains(address)).count();
                prop_assert_eq!(times, usize::from(has(&all, address)), "{}", address);
            }
            prop_assert_eq!(merge(merged.iter().rev().copied()), merged);
        }

        #[test]
        fn overlap_is_symmetric_and_matches_shared_addresses(one in near(), other in near()) {
            let (one, other) = (merge(one), merge(other));
            let found = first_overlap(&one, &other);
            prop_assert_eq!(found, first_overlap(&other, &one));
            let both = |address: &IpAddr| has(&one, *address) && has(&other, *address);
            prop_assert_eq!(found.is_some(), addresses().any(|address| both(&address)));
            prop_assert!(found.is_none_or(|range| both(&range.network())));
            for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
                prop_assert_eq!(a.overlaps(b), b.overlaps(a));
            }
        }
    }

    #[test]
    fn node_ranges_merge_into_few() {
        let nodes =
            ranges(&["10.244.2.0/24", "fd00:1::/64", "10.244.0.0/24", "10.244.1.9/24", "10.244.0.0/25"]);
        assert_eq!(merge(nodes), ranges(&["10.244.0.0/23", "10.244.2.0/24", "fd00:1::/64"]));
        assert_eq!(merge(ranges(&["0.0.0.0/1", "128.0.0.0/1", "::/0"])), ranges(&["0.0.0.0/0", "::/0"]));
        let (east, west) =
            (ranges(&["10.0.0.0/16", "10.244.0.0/16"]), ranges(&["10.1.0.0/16", "10.244.3.0/24"]));
        assert_eq!(first_overlap(&east, &west), Some(west[1]));
        assert_eq!(first_overlap(&east, &west[..1]), None);
    }

    #[test]
    fn ranges_are_parsed_and_compared_by_their_bits() {
        let contains =
            |range: &str, address: &str| range.parse::<Cidr>().unwrap().contains(address.parse().unwrap());
        assert!(contains("0.0.0.0/0", "9.9.9.9"));
        assert!(contains("10.0.0.0/8", "::ffff:10.1.2.3"));
        assert!(!contains("10.0.0.0/8", "11.0.0.1"));
        assert!(contains("::/0", "2001:db8::1"));
        assert!(contains("2001:db8::/32", "2001:db8::1"));
        assert!(!contains("0.0.0.0/0", "2001:db8::1"));
        let is_loopback = |range: &str| range.parse::<Cidr>().unwrap().is_loopback();
        assert!(["127.0.0.0/8", "127.1.2.3/32", "::1/128"].into_iter().all(is_loopback));
        assert!(!["127.0.0.0/7", "0.0.0.0/0", "::1/127", "10.0.0.0/8"].into_iter().any(is_loopback));
        for range in ["10.0.0.0/8", "2001:db8::/32"] {
            assert_eq!(range.parse::<Cidr>().unwrap().to_string(), range);
        }
        for bad in ["10.0.0.0", "10.0.0.0/33", "x/8", "::/129"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }
}
