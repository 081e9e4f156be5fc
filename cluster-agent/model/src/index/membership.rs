//! Decides which pods are meshed.
//!
//! Invariant: a label alone never makes a pod meshed. Its sidecar must be known to accept local calls.

use super::{ClusterIndex, MeshChanges, PodInfo};
use sealane_core::labels::{MeshMode, UnknownMeshMode};
use sealane_core::name::PodKey;
use std::collections::BTreeMap;

/// The pods of a manifest cluster whose last sidecar had the feature `local-calls`, each with its UID.
pub type AnnouncedPods = BTreeMap<PodKey, Option<String>>;

impl ClusterIndex {
    /// The mode that a pod's labels request, or else those of its namespace.
    ///
    /// # Errors
    /// Fails if the deciding mesh label has an unknown value.
    pub fn mesh_mode(&self, key: &PodKey, pod: &PodInfo) -> Result<Option<MeshMode>, UnknownMeshMode> {
        match (pod.mesh.requested.clone()?, self.namespaces.get(&key.namespace)) {
            (None, Some(namespace)) => namespace.mesh_mode(),
            (mode, _) => Ok(mode),
        }
    }

    /// Whether a pod makes and accepts mTLS calls inside the cluster. On Kubernetes the webhook's annotation decides, or the worker's condition. In a
    /// manifest cluster the label must request it, and the sidecar must have announced the feature.
    #[must_use]
    pub fn is_meshed(&self, key: &PodKey, pod: &PodInfo, on_kubernetes: bool) -> bool {
        if pod.host_network || pod.inbound_port.is_none() {
            return false;
        }
        if on_kubernetes {
            return pod.mesh.injected || pod.mesh.node.is_announced();
        }
        self.announced.get(key) == Some(&pod.uid) && self.mesh_mode(key, pod) == Ok(Some(MeshMode::Sidecar))
    }

    /// Records whether the sidecar that just connected for a pod supports local calls.
    pub fn announce_sidecar(&mut self, key: &PodKey, supports_local_calls: bool, changes: &mut MeshChanges) {
        let Some(pod) = self.pods.get(key) else { return };
        let changed = match supports_local_calls {
            true => self.announced.insert(key.clone(), pod.uid.clone()).as_ref() != Some(&pod.uid),
            false => self.announced.remove(key).is_some(),
        };
        if changed {
            changes.announcements = true;
            self.mark_pod_and_services(key, changes);
        }
    }

    /// The pods whose sidecars announced local calls.
    #[must_use]
    pub fn announced_pods(&self) -> &AnnouncedPods {
        &self.announced
    }

    /// Restores the announcements of the previous run. Call it before the source starts.
    pub fn restore_announced_pods(&mut self, announced: AnnouncedPods) {
        self.announced = announced;
    }

    /// Drops the restored announcements of pods that are gone. Call it after the initial sync.
    pub fn prune_announced_pods(&mut self, changes: &mut MeshChanges) {
        let before = self.announced.len();
        self.announced.retain(|key, uid| self.pods.get(key).is_some_and(|pod| pod.uid == *uid));
        changes.announcements |= self.announced.len() != before;
    }
}
