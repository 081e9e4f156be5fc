//! Lists the endpoints that can get a Service port's traffic, for `explain` and `what-if`.

use super::{ClusterIndex, PodInfo};
use sealane_core::model::service::Protocol;
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::BTreeMap;

/// An endpoint that is ready, or terminating and still serving.
#[derive(Debug, Clone, Copy)]
pub struct ServingEndpoint<'a> {
    /// Its pod, if it has one.
    pub pod: Option<(&'a PodKey, &'a PodInfo)>,
    /// The application's port.
    pub app_port: u16,
}

impl ClusterIndex {
    /// The endpoints of a TCP port. A pod counts once, however many addresses it has.
    #[must_use]
    pub fn serving_endpoints(&self, service: &ServiceKey, port: u16) -> Vec<ServingEndpoint<'_>> {
        let mut ports = self.services.get(service).into_iter().flat_map(|service| &service.facts.ports);
        let Some(port) = ports.find(|other| other.port == port && other.protocol == Protocol::Tcp) else {
            return Vec::new();
        };
        let mut found = BTreeMap::new();
        for (_, slice) in self.slices_of(service) {
            let Some(app_port) = slice.target_port(port) else { continue };
            for endpoint in &slice.endpoints {
                let pod = self.pod_of(&service.namespace, endpoint);
                if self.is_ready(endpoint, pod) || endpoint.draining {
                    let identity = pod.map(|(key, _)| key).ok_or(endpoint.address);
                    found.insert((identity, app_port), ServingEndpoint { pod, app_port });
                }
            }
        }
        found.into_values().collect()
    }
}
