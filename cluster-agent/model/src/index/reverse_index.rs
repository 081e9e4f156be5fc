//! A reverse index from pods, addresses and nodes to services, so that a change to one of them needs no scan of all slices.

use super::endpoint_slice::SliceInfo;
use sealane_core::intern::ArcStr;
use sealane_core::name::PodKey;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;

/// The number of endpoints, by a key and their service. One flat map, because most keys have a single service.
type EndpointCounts<K> = BTreeMap<(K, ServiceKey), u32>;

/// Services by the pods, addresses and nodes of their endpoints.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct ServiceReverseIndex {
    by_pod: EndpointCounts<PodKey>,
    /// The services of endpoints without a pod reference, by IP address.
    by_address: EndpointCounts<IpAddr>,
    /// The services of endpoints, by node name; the key is `None` for endpoints without a node.
    by_node: EndpointCounts<Option<ArcStr>>,
}

impl ServiceReverseIndex {
    /// Adds the endpoints of a service's slice to the reverse index.
    pub(super) fn add(&mut self, service: &ServiceKey, slice: &SliceInfo) {
        for endpoint in &slice.endpoints {
            match &endpoint.pod {
                Some(pod) => increment(&mut self.by_pod, pod.key.clone(), service),
                None => increment(&mut self.by_address, endpoint.address, service),
            }
            increment(&mut self.by_node, endpoint.node.clone(), service);
        }
    }

    /// Removes a slice of a service.
    pub(super) fn remove(&mut self, service: &ServiceKey, slice: &SliceInfo) {
        for endpoint in &slice.endpoints {
            match &endpoint.pod {
                Some(pod) => decrement(&mut self.by_pod, pod.key.clone(), service),
                None => decrement(&mut self.by_address, endpoint.address, service),
            }
            decrement(&mut self.by_node, endpoint.node.clone(), service);
        }
    }

    /// The services whose endpoints reference the pod, or have no pod reference and one of its addresses.
    pub(super) fn of_pod(&self, pod: &PodKey, ips: &[IpAddr]) -> impl Iterator<Item = &ServiceKey> {
        let by_address: Vec<_> = ips.iter().flat_map(|ip| services(&self.by_address, *ip)).collect();
        services(&self.by_pod, pod.clone()).chain(by_address)
    }

    /// The services with endpoints on this node.
    pub(super) fn of_node(&self, node: &str) -> impl Iterator<Item = &ServiceKey> {
        services(&self.by_node, Some(node.into()))
    }

    /// The services with endpoints that have no node name.
    pub(super) fn of_no_node(&self) -> impl Iterator<Item = &ServiceKey> {
        services(&self.by_node, None)
    }
}

fn services<K: Ord + Clone>(counts: &EndpointCounts<K>, key: K) -> impl Iterator<Item = &ServiceKey> {
    let from = counts.range((key.clone(), ServiceKey::first())..);
    from.take_while(move |((other, _), _)| *other == key).map(|((_, service), _)| service)
}

fn increment<K: Ord>(counts: &mut EndpointCounts<K>, key: K, service: &ServiceKey) {
    *counts.entry((key, service.clone())).or_default() += 1;
}

fn decrement<K: Ord>(counts: &mut EndpointCounts<K>, key: K, service: &ServiceKey) {
    if let Entry::Occupied(mut count) = counts.entry((key, service.clone())) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}
