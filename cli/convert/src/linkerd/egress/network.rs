//! Finds the EgressNetwork that decides about each address: the one with the smallest matching range, and then the oldest.

use crate::egress::read_range;
use crate::field::{Field, InputObject};
use sealane_core::net::cidr::{Cidr, merge};
use std::collections::BTreeMap;
use std::net::IpAddr;

pub(super) struct EgressNetwork<'a> {
    pub(super) object: &'a InputObject,
    /// Whether it refuses what no route allows. One with an error does.
    pub(super) denies: bool,
    blocks: Vec<AddressBlock>,
}

/// An item of `networks`.
struct AddressBlock {
    range: Cidr,
    except: Vec<Cidr>,
}

impl<'a> EgressNetwork<'a> {
    pub(super) fn read(object: &'a InputObject) -> Self {
        let spec = object.access_spec();
        let policy = spec.get("trafficPolicy");
        if !policy.accept_if(&["Allow", "Deny"]) {
            policy.reject("must be Allow or Deny");
        }
        let blocks = if spec.get("networks").is_set() {
            spec.get("networks").items().iter().filter_map(AddressBlock::read).collect()
        } else {
            if policy.peek() == "Deny" {
                policy.warn(
                    "also refuses the addresses in Linkerd's clusterNetworks that are no pod or Service",
                );
            }
            all_addresses().map(|range| AddressBlock { range, except: Vec::new() }).into()
        };
        object.report_unread();
        EgressNetwork { object, denies: policy.peek() == "Deny" || object.has_errors(), blocks }
    }
}

impl AddressBlock {
    fn read(field: &Field<'_>) -> Option<Self> {
        let except = merge(field.get("except").items().iter().filter_map(read_range));
        Some(AddressBlock { range: read_range(&field.get("cidr"))?, except })
    }

    fn size(&self) -> u128 {
        self.except.iter().map(size).fold(size(&self.range), u128::saturating_sub)
    }

    /// Whether it has some addresses of `range`.
    fn overlaps(&self, range: &Cidr) -> bool {
        self.range.overlaps(range)
            && !self.except.iter().any(|it| it.overlaps(range) && it.bits() <= range.bits())
    }

    /// Whether it has all addresses of a range that it overlaps.
    fn covers(&self, range: &Cidr) -> bool {
        self.range.bits() <= range.bits() && !self.except.iter().any(|it| it.overlaps(range))
    }
}

/// Divides all addresses by the index of the network that denies them. `None` has the allowed ones. `networks` has the oldest first.
pub(super) fn partition(networks: &[EgressNetwork<'_>]) -> BTreeMap<Option<usize>, Vec<Cidr>> {
    let mut blocks = Vec::new();
    for (at, network) in networks.iter().enumerate() {
        blocks.extend(network.blocks.iter().map(|block| (block, network.denies.then_some(at))));
    }
    blocks.sort_by_cached_key(|(block, _)| block.size());
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    let mut pending = Vec::from(all_addresses().map(|range| (range, blocks.clone())));
    while let Some((range, mut blocks)) = pending.pop() {
        blocks.retain(|(block, _)| block.overlaps(&range));
        match blocks.first() {
            Some((block, _)) if !block.covers(&range) => {
                pending.extend(halves(&range).map(|half| (half, blocks.clone())));
            }
            smallest => parts.entry(smallest.and_then(|(_, denier)| *denier)).or_default().push(range),
        }
    }
    parts.into_iter().map(|(denier, ranges)| (denier, merge(ranges))).collect()
}

fn all_addresses() -> [Cidr; 2] {
    ["0.0.0.0/0", "::/0"].map(|text| text.parse().expect("these are valid ranges"))
}

fn size(range: &Cidr) -> u128 {
    let width = if range.network().is_ipv4() { 32 } else { 128 };
    2_u128.saturating_pow(width - u32::from(range.bits()))
}

fn halves(range: &Cidr) -> [Cidr; 2] {
    let bits = range.bits() + 1;
    let upper = match range.network() {
        IpAddr::V4(network) => IpAddr::V4((network.to_bits() | (1 << (32 - bits))).into()),
        IpAddr::V6(network) => IpAddr::V6((network.to_bits() | (1 << (128 - bits))).into()),
    };
    [range.network(), upper].map(|network| {
        format!("{network}/{bits}").parse().expect("a single address is never covered in part")
    })
}
