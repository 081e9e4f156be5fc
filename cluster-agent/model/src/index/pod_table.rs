//! The cluster's pods by key. They take most of the agent's memory, so replicas share what they have in common.

use super::PodInfo;
use sealane_core::intern::{ArcStr, share_if_equal};
use sealane_core::name::{Namespace, PodKey};
use std::collections::BTreeMap;

/// The cluster's pods, sorted by key.
///
/// The values are boxed: a list arrives sorted, which leaves the map's nodes half empty.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PodTable(BTreeMap<PodKey, Box<PodInfo>>);

impl PodTable {
    /// The pod with this key.
    #[must_use]
    pub fn get(&self, key: &PodKey) -> Option<&PodInfo> {
        self.0.get(key).map(Box::as_ref)
    }

    /// The pod with this key, and the stored key.
    #[must_use]
    pub fn get_key_value(&self, key: &PodKey) -> Option<(&PodKey, &PodInfo)> {
        self.0.get_key_value(key).map(|(key, pod)| (key, &**pod))
    }

    /// Whether there is a pod with this key.
    #[must_use]
    pub fn contains_key(&self, key: &PodKey) -> bool {
        self.0.contains_key(key)
    }

    /// All pods.
    pub fn iter(&self) -> impl Iterator<Item = (&PodKey, &PodInfo)> {
        self.0.iter().map(|(key, pod)| (key, &**pod))
    }

    /// The pods of a namespace.
    pub fn in_namespace<'a>(
        &'a self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (&'a PodKey, &'a PodInfo)> + use<'a> {
        let namespace = namespace.clone();
        let from = self.0.range(PodKey { namespace: namespace.clone(), name: ArcStr::new() }..);
        from.take_while(move |(key, _)| key.namespace == namespace).map(|(key, pod)| (key, &**pod))
    }

    /// Adds or replaces a pod. The replicas of a workload have one name prefix, so the pod
    /// shares equal values with its neighbours.
    pub fn insert(&mut self, key: PodKey, mut pod: PodInfo) {
        for (_, other) in self.0.range(&key..).next().into_iter().chain(self.0.range(..&key).next_back()) {
            share_if_equal(&mut pod.labels, &other.labels);
            share_if_equal(&mut pod.settings, &other.settings);
        }
        self.0.insert(key, Box::new(pod));
    }

    /// Removes a pod, and returns it.
    pub fn remove(&mut self, key: &PodKey) -> Option<PodInfo> {
        self.0.remove(key).map(|pod| *pod)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::IndexedObject;
    use std::sync::Arc;

    fn insert(table: &mut PodTable, name: &str, has_wait_container: bool) -> PodKey {
        let IndexedObject::Pod(key, mut pod) = crate::index::tests::pod(name, "10.0.0.1", "n1") else {
            panic!("not a pod")
        };
        Arc::make_mut(&mut pod.mesh.node).has_wait_container = has_wait_container;
        table.insert(key.clone(), pod);
        key
    }

    #[test]
    fn replicas_share_equal_values_and_keep_different_ones() {
        let mut table = PodTable::default();
        let keys = [("web-b", false), ("web-a", false), ("web-c", false), ("web-d", true)]
            .map(|(name, has_wait_container)| insert(&mut table, name, has_wait_container));
        let [b, a, c, d] = keys.map(|key| table.get(&key).unwrap().settings.clone());
        assert!(Arc::ptr_eq(&a, &b) && Arc::ptr_eq(&b, &c));
        assert!(d.mesh.node.has_wait_container && !c.mesh.node.has_wait_container);
    }
}
