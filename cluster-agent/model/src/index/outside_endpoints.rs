//! The endpoints of Services that are no pods of the cluster. EgressPolicies apply to them.
//!
//! Invariant: the author of an EndpointSlice cannot make an outside address count as inside, by any reference or label.

use super::{ClusterIndex, PodInfo, SliceEndpoint};
use sealane_core::model::service::Protocol;
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Whether this is the API server's Service, whose endpoints no policy restricts.
pub(crate) fn is_api_server(service: &ServiceKey) -> bool {
    service.namespace.as_str() == "default" && service.name.as_str() == "kubernetes"
}

impl ClusterIndex {
    /// Whether a pod that is not on the host network has this address.
    #[must_use]
    pub fn is_pod_address(&self, address: IpAddr) -> bool {
        self.pods_at.contains_key(&address)
    }

    /// A cluster IP or a node's address is outside too, because kube-proxy could forward it to another Service's endpoint. Only a pod
    /// of the Service's namespace on the host network makes a node's address count.
    pub(crate) fn is_outside_endpoint(&self, service: &ServiceKey, endpoint: &SliceEndpoint) -> bool {
        let is_its_pod = |(key, pod): (&PodKey, &PodInfo)| {
            pod.ips.contains(&endpoint.address) && (!pod.host_network || key.namespace == service.namespace)
        };
        // Without a selector, no controller corrects a stale pod reference.
        !(self.pod_of(&service.namespace, endpoint).is_some_and(is_its_pod)
            || self.selectorless.contains(service) && self.is_pod_address(endpoint.address))
    }

    /// The outside TCP endpoints of each Service that has some. It visits all endpoints, so it is empty unless a policy can refuse them.
    pub(super) fn refusable_endpoints(&self) -> BTreeMap<&ServiceKey, BTreeSet<SocketAddr>> {
        let is_needed = self.egress_policies.values().any(|policy| policy.refuses_endpoints());
        if is_needed { self.outside_endpoints(Protocol::Tcp) } else { BTreeMap::new() }
    }

    /// The outside endpoints of each Service that has some for this protocol.
    pub(crate) fn outside_endpoints(
        &self,
        protocol: Protocol,
    ) -> BTreeMap<&ServiceKey, BTreeSet<SocketAddr>> {
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        for (key, service) in
            self.services.iter().filter(|(key, it)| !is_api_server(key) && !it.cluster_ips.is_empty())
        {
            for port in service.facts.ports.iter().filter(|port| port.protocol == protocol) {
                for (_, slice) in self.slices_of(key) {
                    let Some(target) = slice.target_port(port) else { continue };
                    for endpoint in
                        slice.endpoints.iter().filter(|endpoint| self.is_outside_endpoint(key, endpoint))
                    {
                        found.entry(key).or_default().insert(SocketAddr::new(endpoint.address, target));
                    }
                }
            }
        }
        found
    }
}
