//! Finds deny rules that name a Service's port instead of its target port. Rules match the pod's ports, so these miss their calls.

use super::{IndexedPolicy, PolicyKey};
use crate::index::ClusterIndex;
use sealane_core::model::service::Protocol;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;
use std::fmt;

/// A deny rule that names a port of a Service, but not the target port on a selected pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeniedServicePort {
    /// The policy that has the rule.
    pub policy: PolicyKey,
    /// The Service in front of the pod.
    pub service: ServiceKey,
    rule: usize,
    port: u16,
    target: u16,
}

impl fmt::Display for DeniedServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DeniedServicePort { policy, service, rule, port, target } = self;
        write!(
            f,
            "spec.rules[{rule}] of {policy} denies no call to {service}:{port}: name the pod's port {target}, not the Service's"
        )
    }
}

/// The position of the first deny rule that names `port`, but not `target`.
fn deny_without_target(policy: &IndexedPolicy, port: u16, target: u16) -> Option<usize> {
    policy.rules().iter().position(|rule| rule.is_deny() && rule.has_port(port) && !rule.has_port(target))
}

impl ClusterIndex {
    /// The deny rules that name a Service's port by mistake. A port that any Service targets on the same pod is no mistake.
    #[must_use]
    pub fn denied_service_ports(&self) -> BTreeSet<DeniedServicePort> {
        let denies = self.policies.values().flat_map(IndexedPolicy::rules).filter(|rule| rule.is_deny());
        let denied: BTreeSet<u16> = denies.flat_map(|rule| &rule.ports).copied().collect();
        let mut found = BTreeSet::new();
        if denied.is_empty() {
            return found;
        }
        let (mut targeted, mut remapped) = (BTreeSet::new(), Vec::new());
        for (service, info) in &self.services {
            for (key, slice) in self.slices_of(service) {
                for port in info.facts.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
                    let Some(target) = slice.target_port(port) else { continue };
                    if denied.contains(&target) {
                        targeted.extend(slice.endpoints.iter().map(|endpoint| (endpoint.address, target)));
                    }
                    if port.port != target && denied.contains(&port.port) {
                        remapped.push((service, key, slice, port.port, target));
                    }
                }
            }
        }
        for (service, key, slice, port, target) in remapped {
            let endpoints =
                slice.endpoints.iter().filter(|endpoint| !targeted.contains(&(endpoint.address, port)));
            let policies = endpoints.flat_map(|endpoint| match self.pod_of(&key.namespace, endpoint) {
                Some((key, pod)) => self.policies_of(&key.namespace, Some(pod)),
                None => self.policies_of(&key.namespace, None),
            });
            for (name, policy) in policies {
                let Some(rule) = deny_without_target(policy, port, target) else { continue };
                found.insert(DeniedServicePort {
                    policy: name.clone(),
                    service: service.clone(),
                    rule,
                    port,
                    target,
                });
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{index, put, selecting};
    use crate::index::{IndexChange, IndexedObject, service};
    use serde_json::json;

    #[test]
    fn deny_of_a_service_port_without_its_target_port_is_found() {
        let mut index = index();
        let object =
            json!({"metadata": {"name": "cart", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
        let (key, service) = service::reduce(serde_json::from_value(object).unwrap(), &mut vec![]).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Service(key, service)));
        let message = "spec.rules[0] of shop/p denies no call to shop/cart:80: name the pod's port 8080, not the Service's";
        for (app, rule, expected) in [
            ("cart", json!({"deny": {"ports": [80]}}), message),
            ("cart", json!({"deny": {"ports": [80, 8080]}}), ""),
            ("cart", json!({"ports": [80]}), ""),
            ("web", json!({"deny": {"ports": [80]}}), ""),
        ] {
            index.apply(put("shop/p", json!({"podSelector": selecting(app), "rules": [rule]})));
            let found: String = index.denied_service_ports().iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{app}: {rule}");
        }
    }
}
