//! Finds the local destinations and pod configurations that an index change may affect.

use super::{
    AffectedKeys, ClusterIndex, IndexChange, IndexedObject, IndexedObjectKey, NamespacePart, SliceInfo,
};
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// What must be recomputed for meshed sidecars after index changes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MeshChanges {
    /// The addresses whose `LocalDestination` may differ.
    pub addresses: BTreeSet<IpAddr>,
    /// The Services whose ports or endpoints may differ, including headless ones.
    pub services: BTreeSet<ServiceKey>,
    /// The pods whose `MeshConfig`, node or zone may differ.
    pub pods: BTreeSet<PodKey>,
    /// The pods that are new, or have a new UID.
    pub created_pods: Vec<PodKey>,
    /// Whether [`ClusterIndex::announced_pods`] changed.
    pub announcements: bool,
}

impl ClusterIndex {
    /// Like [`ClusterIndex::apply`], and also records what the change means for meshed sidecars.
    pub fn apply_tracked(&mut self, change: IndexChange, changes: &mut MeshChanges) -> AffectedKeys {
        let mut affected = self.store_tracked(change, changes);
        for policy in self.check_authorizer_cycles(&mut affected) {
            self.mark_object(&IndexedObjectKey::Policy(policy), changes);
        }
        affected
    }

    fn store_tracked(&mut self, change: IndexChange, changes: &mut MeshChanges) -> AffectedKeys {
        if !self.concerns_mesh(&change) {
            return self.store(change);
        }
        let key = change.key();
        if let IndexChange::Put(IndexedObject::Pod(key, pod)) = &change
            && self.pods.get(key).is_none_or(|old| old.uid != pod.uid)
        {
            changes.created_pods.push(key.clone());
        }
        let announced = self.announced.len();
        self.mark_object(&key, changes);
        let affected = self.store(change);
        self.mark_object(&key, changes);
        if !matches!(key, IndexedObjectKey::Policy(_)) {
            self.mark_cluster_ips(&affected.services, changes);
        }
        changes.announcements |= self.announced.len() != announced;
        affected
    }

    /// Records that the endpoints of these services may differ.
    pub fn mark_cluster_ips<'a>(
        &self,
        services: impl IntoIterator<Item = &'a ServiceKey>,
        changes: &mut MeshChanges,
    ) {
        for (key, service) in services.into_iter().filter_map(|key| self.services.get_key_value(key)) {
            changes.services.insert(key.clone());
            changes.addresses.extend(&service.cluster_ips);
        }
    }

    fn concerns_mesh(&self, change: &IndexChange) -> bool {
        let IndexChange::Put(object) = change else { return true };
        match object {
            IndexedObject::Service(key, service) => self.services.get(key) != Some(service),
            IndexedObject::Slice(key, slice) => self.slices.get(key) != Some(slice),
            IndexedObject::Pod(key, pod) => self.pods.get(key) != Some(pod),
            IndexedObject::Policy(key, policy) => self.policies.get(key) != Some(policy),
            IndexedObject::EgressPolicy(key, policy) => {
                self.egress_policies.get(key).is_none_or(|old| **old != *policy)
            }
            IndexedObject::Namespace(name, namespace) => {
                let old = self.namespaces.get(name);
                old.map_or(Ok(None), NamespacePart::mesh_mode) != namespace.mesh_mode()
                    || old.is_some_and(|old| old.annotations != namespace.annotations)
                    || old.and_then(NamespacePart::local_name) != namespace.local_name()
            }
            IndexedObject::Node(name, node) => {
                let old = self.nodes.get(name);
                old.and_then(|old| old.zone.as_ref()) != node.zone.as_ref()
                    || old.map_or(&[][..], |old| &old.all_addresses) != node.all_addresses
            }
            IndexedObject::Endpoints(..) => true,
            IndexedObject::Export(..)
            | IndexedObject::Route(_)
            | IndexedObject::GatewayRoute(_)
            | IndexedObject::Ingress(..)
            | IndexedObject::Grant(..)
            | IndexedObject::ForeignMesh(..)
            | IndexedObject::ForeignService(..) => false,
        }
    }

    /// Marks what depends on the current version of an object.
    fn mark_object(&self, key: &IndexedObjectKey, changes: &mut MeshChanges) {
        self.mark_port_mappings(key, &mut changes.addresses);
        match key {
            IndexedObjectKey::Service(key) => {
                self.mark_cluster_ips([key], changes);
                self.slices_of(key).for_each(|(_, slice)| self.mark_pods_of(slice, changes));
            }
            IndexedObjectKey::Slice(key) => {
                if let Some(slice) = self.slices.get(key) {
                    self.mark_pods_of(slice, changes);
                    // A service's first EndpointSlice hides the slices that mirror its Endpoints object.
                    self.mark_mirrored_pods(&key.service(slice), changes);
                }
            }
            IndexedObjectKey::Endpoints(key) => self.mark_mirrored_pods(key, changes),
            IndexedObjectKey::Pod(key) => {
                self.mark_pod(key, changes);
                self.mark_selectorless_services(key, changes);
            }
            IndexedObjectKey::Namespace(name) => {
                self.pods.in_namespace(name).for_each(|(key, _)| self.mark_pod_and_services(key, changes));
                self.mark_local_names(name, changes);
            }
            IndexedObjectKey::Node(name) => {
                let pods = self.pods.iter().filter(|(_, pod)| pod.node.as_deref() == Some(name));
                changes.pods.extend(pods.map(|(key, _)| key.clone()));
            }
            IndexedObjectKey::Policy(key) | IndexedObjectKey::EgressPolicy(key) => {
                changes.pods.extend(self.pods_in_scope(key).map(|(key, _)| key.clone()));
            }
            IndexedObjectKey::Export(_)
            | IndexedObjectKey::Route(_)
            | IndexedObjectKey::Ingress(..)
            | IndexedObjectKey::Grant(_)
            | IndexedObjectKey::ForeignMesh(_)
            | IndexedObjectKey::ForeignService(_) => {}
        }
    }

    fn mark_pod(&self, key: &PodKey, changes: &mut MeshChanges) {
        if let Some(pod) = self.pods.get(key) {
            changes.addresses.extend(&pod.ips);
            changes.pods.insert(key.clone());
        }
    }

    /// Marks the Services without a selector that list an address of a pod, also under a reference to another pod.
    fn mark_selectorless_services(&self, key: &PodKey, changes: &mut MeshChanges) {
        let Some(pod) = self.pods.get(key) else { return };
        for service in &self.selectorless {
            let mut endpoints = self.slices_of(service).flat_map(|(_, slice)| &slice.endpoints);
            if endpoints.any(|endpoint| endpoint.pod.is_some() && pod.ips.contains(&endpoint.address)) {
                self.mark_cluster_ips([service], changes);
            }
        }
    }

    pub(super) fn mark_pod_and_services(&self, key: &PodKey, changes: &mut MeshChanges) {
        self.mark_pod(key, changes);
        self.mark_cluster_ips(&self.affected_by_pod(key).services, changes);
    }

    fn mark_pods_of(&self, slice: &SliceInfo, changes: &mut MeshChanges) {
        for endpoint in &slice.endpoints {
            match &endpoint.pod {
                Some(pod) => self.mark_pod(&pod.key, changes),
                None => {
                    let pods = self.pods_at.get(&endpoint.address).into_iter().flatten();
                    pods.for_each(|key| self.mark_pod(key, changes));
                }
            }
        }
    }

    fn mark_mirrored_pods(&self, service: &ServiceKey, changes: &mut MeshChanges) {
        let keys = self.slices_of.get(service).into_iter().flatten().filter(|key| key.is_mirrored());
        keys.filter_map(|key| self.slices.get(key)).for_each(|slice| self.mark_pods_of(slice, changes));
    }
}
