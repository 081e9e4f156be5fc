//! Lists the endpoints that can get a Service port's traffic, for `explain` and `what-if`.

use super::{ClusterIndex, PodInfo, SliceEndpoint};
use sealane_core::model::service::Protocol;
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::BTreeMap;

/// An endpoint of a Service port.
#[derive(Debug, Clone, Copy)]
pub struct ServingEndpoint<'a> {
    /// Its pod, if it has one.
    pub pod: Option<(&'a PodKey, &'a PodInfo)>,
    /// The application's port.
    pub app_port: u16,
}

impl ClusterIndex {
    /// The TCP ports of a Service or an exit.
    #[must_use]
    pub fn tcp_ports(&self, service: &ServiceKey) -> Vec<u16> {
        if let Some(exit) = self.foreign.exit(service) {
            return exit.ports.iter().copied().collect();
        }
        let ports = self.services.get(service).into_iter().flat_map(|service| &service.facts.ports);
        ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port).collect()
    }

    /// The endpoints of a TCP port that are ready, or terminating and still serving.
    #[must_use]
    pub fn serving_endpoints(&self, service: &ServiceKey, port: u16) -> Vec<ServingEndpoint<'_>> {
        self.matching_endpoints(service, port, |endpoint, pod| {
            self.is_ready(endpoint, pod) || endpoint.draining
        })
    }

    /// Whether a TCP port has a ready endpoint.
    #[must_use]
    pub fn has_ready_endpoint(&self, service: &ServiceKey, port: u16) -> bool {
        !self.matching_endpoints(service, port, |endpoint, pod| self.is_ready(endpoint, pod)).is_empty()
    }

    /// The endpoints of a TCP port, ready or not. An exit has one.
    #[must_use]
    pub fn all_endpoints(&self, service: &ServiceKey, port: u16) -> Vec<ServingEndpoint<'_>> {
        match self.foreign.exit(service) {
            Some(_) => vec![ServingEndpoint { pod: None, app_port: port }],
            None => self.matching_endpoints(service, port, |_, _| true),
        }
    }

    /// A pod counts once, however many addresses it has.
    fn matching_endpoints(
        &self,
        service: &ServiceKey,
        port: u16,
        matches: impl Fn(&SliceEndpoint, Option<(&PodKey, &PodInfo)>) -> bool,
    ) -> Vec<ServingEndpoint<'_>> {
        let mut ports = self.services.get(service).into_iter().flat_map(|service| &service.facts.ports);
        let Some(port) = ports.find(|other| other.port == port && other.protocol == Protocol::Tcp) else {
            return Vec::new();
        };
        let mut found = BTreeMap::new();
        for (_, slice) in self.slices_of(service) {
            let Some(app_port) = slice.target_port(port) else { continue };
            for endpoint in &slice.endpoints {
                let pod = self.pod_of(&service.namespace, endpoint);
                if matches(endpoint, pod) {
                    let identity = pod.map(|(key, _)| key).ok_or(endpoint.address);
                    found.insert((identity, app_port), ServingEndpoint { pod, app_port });
                }
            }
        }
        found.into_values().collect()
    }
}
