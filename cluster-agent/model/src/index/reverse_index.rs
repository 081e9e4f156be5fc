//! A reverse index from pods, addresses and nodes to services, so that a change to one of them needs no scan of all slices.

use super::endpoint_slice::SliceInfo;
use sealane_core::name::PodKey;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The number of endpoints per service.
type EndpointCounts = BTreeMap<ServiceKey, u32>;

/// Services by the pods, addresses and nodes of their endpoints.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct ServiceReverseIndex {
    by_pod: BTreeMap<PodKey, EndpointCounts>,
    /// The services of endpoints without a pod reference, by IP address.
    by_address: BTreeMap<IpAddr, EndpointCounts>,
    /// The services of endpoints, by node name; the key is `None` for endpoints without a node.
    by_node: BTreeMap<Option<String>, EndpointCounts>,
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
                Some(pod) => decrement(&mut self.by_pod, &pod.key, service),
                None => decrement(&mut self.by_address, &endpoint.address, service),
            }
            decrement(&mut self.by_node, &endpoint.node, service);
        }
    }

    /// The services whose endpoints reference the pod, or have no pod reference and one of its addresses.
    pub(super) fn of_pod(&self, pod: &PodKey, ips: &[IpAddr]) -> impl Iterator<Item = &ServiceKey> {
        let by_address = ips.iter().filter_map(|ip| self.by_address.get(ip));
        self.by_pod.get(pod).into_iter().chain(by_address.collect::<Vec<_>>()).flat_map(BTreeMap::keys)
    }

    /// The services with endpoints on this node.
    pub(super) fn of_node(&self, node: &str) -> impl Iterator<Item = &ServiceKey> {
        self.by_node.get(&Some(node.to_owned())).into_iter().flat_map(BTreeMap::keys)
    }

    /// The services with endpoints that have no node name.
    pub(super) fn of_no_node(&self) -> impl Iterator<Item = &ServiceKey> {
        self.by_node.get(&None).into_iter().flat_map(BTreeMap::keys)
    }
}

fn increment<K: Ord>(map: &mut BTreeMap<K, EndpointCounts>, key: K, service: &ServiceKey) {
    *map.entry(key).or_default().entry(service.clone()).or_default() += 1;
}

fn decrement<K: Ord>(map: &mut BTreeMap<K, EndpointCounts>, key: &K, service: &ServiceKey) {
    let Some(counts) = map.get_mut(key) else { return };
    if let Some(number) = counts.get_mut(service) {
        *number -= 1;
        if *number == 0 {
            counts.remove(service);
        }
    }
    if counts.is_empty() {
        map.remove(key);
    }
}
