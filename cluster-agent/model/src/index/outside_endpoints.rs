//! The endpoints of Services that are no pods of the cluster. EgressPolicies apply to them.
//!
//! Invariant: the author of an EndpointSlice cannot make an outside address count as inside, by any reference or label.

use super::{ClusterIndex, SliceEndpoint};
use sealane_core::model::service::Protocol;
use sealane_core::name::ServiceKey;
use sealane_route::egress::StrictCheck;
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
        !self.is_pod_address(endpoint.address)
            && !self.pod_of(&service.namespace, endpoint).is_some_and(|(key, pod)| {
                key.namespace == service.namespace && pod.ips.contains(&endpoint.address)
            })
    }

    /// The outside endpoints of each Service that has some. It visits all endpoints, so it is empty unless a policy can refuse them.
    pub(super) fn refusable_endpoints(&self) -> BTreeMap<&ServiceKey, BTreeSet<SocketAddr>> {
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        if !self.egress_policies.values().any(|policy| policy.strict.contains(&StrictCheck::ServiceEndpoints))
        {
            return found;
        }
        for (key, service) in self.services.iter().filter(|(key, _)| !is_api_server(key)) {
            for (_, slice) in self.slices_of(key) {
                for endpoint in
                    slice.endpoints.iter().filter(|endpoint| self.is_outside_endpoint(key, endpoint))
                {
                    let ports = service.facts.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
                    let targets = ports.filter_map(|port| slice.target_port(port));
                    found
                        .entry(key)
                        .or_default()
                        .extend(targets.map(|port| SocketAddr::new(endpoint.address, port)));
                }
            }
        }
        found
    }
}
