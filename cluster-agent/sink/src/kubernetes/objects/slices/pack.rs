//! Packs a group's endpoints into slices. Like Kubernetes' EndpointSlice controller, it leaves endpoints where they are, so
//! that a change rewrites few objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The maximum number of endpoints per EndpointSlice, the same as Kubernetes' default.
pub(super) const MAX_ENDPOINTS_PER_SLICE: usize = 100;
/// A shrunk slice merges with another if together they have at most this many endpoints. It is well below the maximum, to
/// avoid flapping.
const MERGE_THRESHOLD: usize = 50;

/// The endpoint addresses of each slice in a group, by slice number.
pub(super) type SliceAssignments = BTreeMap<usize, BTreeSet<IpAddr>>;

/// Assigns each wanted endpoint to exactly one slice, with minimal changes to `existing`.
pub(super) fn pack(existing: &SliceAssignments, wanted: &BTreeSet<IpAddr>) -> SliceAssignments {
    let mut unassigned = wanted.clone();
    let (mut packs, mut shrunk) = (SliceAssignments::new(), BTreeSet::new());
    for (number, current) in existing {
        let stay = current.iter().filter(|address| wanted.contains(address));
        let retained: BTreeSet<IpAddr> = stay
            .copied()
            .filter(|address| unassigned.contains(address))
            .take(MAX_ENDPOINTS_PER_SLICE)
            .collect();
        for address in &retained {
            unassigned.remove(address);
        }
        if retained.len() < current.len() {
            shrunk.insert(*number);
        }
        packs.insert(*number, retained);
    }
    // Put new endpoints first into the slices that just lost some, since those are rewritten anyway.
    for number in &shrunk {
        if let Some(pack) = packs.get_mut(number) {
            fill(pack, &mut unassigned);
        }
    }
    while !unassigned.is_empty() {
        fill(packs.entry(best_fit(&packs, unassigned.len())).or_default(), &mut unassigned);
    }
    packs.retain(|_, pack| !pack.is_empty());
    shrunk.iter().for_each(|number| merge_small(&mut packs, *number));
    packs
}

/// Moves unassigned endpoints into a slice until it is full.
fn fill(pack: &mut BTreeSet<IpAddr>, unassigned: &mut BTreeSet<IpAddr>) {
    while pack.len() < MAX_ENDPOINTS_PER_SLICE
        && let Some(address) = unassigned.pop_first()
    {
        pack.insert(address);
    }
}

/// The index of the fullest EndpointSlice that has room for `count` more endpoints, or else an unused index.
fn best_fit(packs: &SliceAssignments, count: usize) -> usize {
    let fits = packs.iter().filter(|(_, pack)| pack.len() + count <= MAX_ENDPOINTS_PER_SLICE);
    let fullest = fits.max_by_key(|(number, pack)| (pack.len(), usize::MAX - **number));
    let free = || (0..).find(|number| !packs.contains_key(number)).unwrap_or(packs.len());
    fullest.map_or_else(free, |(number, _)| *number)
}

/// Merges the EndpointSlice `number` with another one if together they have at most `MERGE_THRESHOLD` endpoints.
fn merge_small(packs: &mut SliceAssignments, number: usize) {
    let Some(size) = packs.get(&number).map(BTreeSet::len) else { return };
    let others =
        packs.iter().filter(|(other, pack)| **other != number && pack.len() + size <= MERGE_THRESHOLD);
    let Some(fullest) = others.max_by_key(|(_, pack)| pack.len()).map(|(other, _)| *other) else { return };
    let larger = packs.get(&fullest).is_some_and(|pack| pack.len() >= size);
    let (from, to) = if larger { (number, fullest) } else { (fullest, number) };
    let moved = packs.remove(&from).unwrap_or_default();
    packs.entry(to).or_default().extend(moved);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    fn address(n: u32) -> IpAddr {
        Ipv4Addr::from(0x0a02_0000 + n).into()
    }

    fn set(numbers: impl IntoIterator<Item = u32>) -> BTreeSet<IpAddr> {
        numbers.into_iter().map(address).collect()
    }

    fn sizes(packs: &SliceAssignments) -> Vec<(usize, usize)> {
        packs.iter().map(|(number, pack)| (*number, pack.len())).collect()
    }

    /// How many slices are created, changed or deleted.
    fn touched(before: &SliceAssignments, after: &SliceAssignments) -> usize {
        let numbers: BTreeSet<&usize> = before.keys().chain(after.keys()).collect();
        numbers.into_iter().filter(|number| before.get(number) != after.get(number)).count()
    }

    #[test]
    fn slices_fill_in_order_and_merge_when_small() {
        let hundred = pack(&SliceAssignments::new(), &set(0..100));
        assert_eq!(sizes(&hundred), [(0, 100)]);
        let more = pack(&hundred, &set(0..101));
        assert_eq!(sizes(&more), [(0, 100), (1, 1)]);
        assert_eq!(touched(&hundred, &more), 1, "one more at the limit moves no other");
        let many = pack(&SliceAssignments::new(), &set(0..250));
        assert_eq!(sizes(&many), [(0, 100), (1, 100), (2, 50)]);
        // One endpoint replaces another in the same slice.
        let other = pack(&many, &set((0..250).map(|n| if n == 7 { 999 } else { n })));
        assert_eq!((sizes(&other), touched(&many, &other)), (sizes(&many), 1));
        // Two EndpointSlices are not merged until their combined endpoint count falls to the merge threshold.
        let fewer = pack(&more, &set((50..101).chain([200])));
        assert_eq!(sizes(&fewer), [(0, 51), (1, 1)]);
        let size = pack(&fewer, &set((52..101).chain([200])));
        assert_eq!(sizes(&size), [(0, 50)]);
        assert_eq!(pack(&size, &BTreeSet::new()), SliceAssignments::new());
    }

    #[test]
    fn duplicate_and_unwanted_endpoints_are_removed() {
        let existing = SliceAssignments::from([(3, set([1, 2, 77])), (5, set([2]))]);
        assert_eq!(pack(&existing, &set([1, 2])), SliceAssignments::from([(3, set([1, 2]))]));
    }

    proptest! {
        #[test]
        fn every_endpoint_is_in_one_slice_and_a_change_touches_two_at_most(
            first in proptest::collection::btree_set(0u32..600, 0..500),
            steps in proptest::collection::vec(proptest::collection::vec((0u32..600, any::<bool>()), 1..80), 0..12),
            last in (0u32..600, any::<bool>()),
        ) {
            let mut wanted = set(first);
            let mut packs = pack(&SliceAssignments::new(), &wanted);
            let changes = steps.into_iter().chain([vec![last]]);
            for step in changes {
                let one = step.len() == 1;
                for (n, comes) in step {
                    if comes { wanted.insert(address(n)) } else { wanted.remove(&address(n)) };
                }
                let next = pack(&packs, &wanted);
                let held: Vec<IpAddr> = next.values().flatten().copied().collect();
                prop_assert_eq!(held.len(), wanted.len());
                prop_assert_eq!(held.into_iter().collect::<BTreeSet<_>>(), wanted.clone());
                prop_assert!(next.values().all(|pack| (1..=MAX_ENDPOINTS_PER_SLICE).contains(&pack.len())));
                prop_assert!(!one || touched(&packs, &next) <= 2);
                prop_assert_eq!(&pack(&next, &wanted), &next, "what is right stays");
                packs = next;
            }
        }
    }
}
