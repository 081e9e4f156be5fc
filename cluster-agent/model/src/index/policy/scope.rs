//! The pods and Services that an AccessPolicy can select: those of its namespace, or all for a policy of the system namespace.

use super::{PodSelector, PolicyKey};
use crate::index::{ClusterIndex, PodInfo};
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::BTreeSet;

impl ClusterIndex {
    pub(crate) fn pods_in_scope<'a>(
        &'a self,
        policy: &'a PolicyKey,
    ) -> Box<dyn Iterator<Item = (&'a PodKey, &'a PodInfo)> + 'a> {
        match self.is_system(policy.namespace.as_str()) {
            true => Box::new(self.pods.iter()),
            false => Box::new(self.pods.in_namespace(&policy.namespace)),
        }
    }

    pub(crate) fn services_in_scope(&self, policy: &PolicyKey) -> impl Iterator<Item = &ServiceKey> {
        let is_system = self.is_system(policy.namespace.as_str());
        let mut first = ServiceKey::first();
        if !is_system {
            first.namespace = policy.namespace.clone();
        }
        let services = self.services.range(first..).map(|(service, _)| service);
        services.take_while(move |service| is_system || service.namespace == policy.namespace)
    }

    pub(crate) fn services_of_pod(&self, key: &PodKey, pod: &PodInfo) -> impl Iterator<Item = &ServiceKey> {
        self.backing.of_pod(key, &pod.ips)
    }

    /// The Services that have a pod which the policy selects, or its exit. A policy without a selector has all Services in its scope.
    #[must_use]
    pub fn services_selected_by(&self, key: &PolicyKey) -> BTreeSet<ServiceKey> {
        match self.policies.get(key) {
            Some(policy) if policy.target.has_pods() => self.services_matching(key, &policy.selector),
            policy => policy.and_then(|policy| policy.target.exit(&key.namespace)).into_iter().collect(),
        }
    }

    /// The Services that a policy with this key and this selector would select.
    #[must_use]
    pub fn services_matching(&self, key: &PolicyKey, selector: &PodSelector) -> BTreeSet<ServiceKey> {
        if selector.is_empty() {
            return self.services_in_scope(key).cloned().collect();
        }
        let pods = self.pods_in_scope(key).filter(|(_, pod)| selector.selects(&pod.labels));
        pods.flat_map(|(name, pod)| self.services_of_pod(name, pod)).cloned().collect()
    }
}
