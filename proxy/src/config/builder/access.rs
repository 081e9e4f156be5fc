//! Keeps the policies of each pod up to date for as long as a backend or a connection uses them.
//!
//! An export lists the policies of its pods, but connections outlive exports. So a sidecar also gets the policies of its own pod in
//! every delta, and a gateway asks for those of the *unlisted* pods: the pods that have left an export while they have connections.
//!
//! An export that requires a policy has handles of its own. They are no longer updated once the policy is missing, so earlier snapshots
//! and open connections keep that policy until they have ended.

use crate::authz::pod_access::PodAccess;
use crate::config::items::{InboundItem, TargetItem};
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_proto::MAX_UNLISTED_PODS;
use sealane_route::access::AccessTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

#[derive(Debug, Default)]
pub(super) struct AccessRegistry {
    /// The policies for a sidecar's local and plaintext callers.
    pub(super) own_pod: Arc<PodAccess>,
    /// Whether the agent sends the policies of the sidecar's pod. They then apply to all backends.
    has_own_access: bool,
    endpoints: BTreeMap<EntryKey, EndpointEntry>,
    unlisted: BTreeSet<EntryKey>,
    /// Rises whenever the policies of a pod change, or an export lacks its required policy.
    pub(super) version: u64,
}

/// An endpoint, and its export if that has a required policy.
type EntryKey = (EndpointId, Option<ServiceKey>);

fn entry_key(export: &InboundItem, target: &TargetItem) -> EntryKey {
    let has_required_policy = export.required_policy.as_ref().is_some_and(|required| !required.is_missing);
    (target.endpoint.clone(), has_required_policy.then(|| export.service.clone()))
}

fn listed_targets(export: Option<&InboundItem>) -> impl Iterator<Item = (EntryKey, &TargetItem)> {
    export.into_iter().flat_map(|export| {
        export.ports.values().flatten().map(move |target| (entry_key(export, target), target))
    })
}

#[derive(Debug, Default)]
struct EndpointEntry {
    access: Weak<PodAccess>,
    /// How many ports of exports list the endpoint.
    listings: usize,
    /// The name by which a gateway asks for the pod's policies.
    pod: Option<Arc<str>>,
}

impl AccessRegistry {
    /// Sets the policies of a sidecar's pod. `fallback` is what an older agent says about them in other parts of the configuration.
    pub(super) fn set_own(&mut self, own: Option<&AccessTable>, fallback: Option<&AccessTable>) {
        self.has_own_access = own.is_some();
        if let Some(table) = own.or(fallback) {
            self.version += u64::from(self.own_pod.set(table));
        }
        let Some(table) = own else { return };
        for access in self.endpoints.values().filter_map(|entry| entry.access.upgrade()) {
            self.version += u64::from(access.set(table));
        }
    }

    /// Replaces the handle of the own policies with a copy, so that earlier snapshots keep their policies.
    pub(super) fn unshare_own(&mut self) {
        let table = std::mem::take(&mut self.own_pod).table();
        self.own_pod.set(&table);
    }

    /// The handle for an export's endpoint. It gets the policies that the export lists.
    pub(super) fn of_target(&mut self, export: &InboundItem, target: &TargetItem) -> Arc<PodAccess> {
        let entry = self.endpoints.entry(entry_key(export, target)).or_default();
        let access = entry.access.upgrade().unwrap_or_default();
        entry.access = Arc::downgrade(&access);
        let table = if self.has_own_access { &self.own_pod.table() } else { &target.access };
        self.version += u64::from(access.set(table));
        access
    }

    /// Counts the listings of each endpoint when an export is added, replaced or deleted.
    pub(super) fn replace_export(&mut self, old: Option<&InboundItem>, new: Option<&InboundItem>) {
        for (key, target) in listed_targets(new) {
            self.unlisted.remove(&key);
            let entry = self.endpoints.entry(key).or_default();
            entry.listings += 1;
            // A pod that gets a proxy keeps its name here, because the gateway may still terminate older connections to it.
            entry.pod = target.pod.clone().or(entry.pod.take());
        }
        for (key, _) in listed_targets(old) {
            let Some(entry) = self.endpoints.get_mut(&key) else { continue };
            entry.listings -= 1;
            self.unlisted.extend((entry.listings == 0).then_some(key));
        }
        if let Some(refused) = new.filter(|export| export.missing_policy().is_some()) {
            self.endpoints.retain(|(_, export), _| export.as_ref() != Some(&refused.service));
            self.version += 1;
        }
    }

    /// Sets the policies of unlisted pods, and forgets the pods that nothing uses.
    pub(super) fn update_unlisted(&mut self, by_pod: &BTreeMap<String, AccessTable>) {
        self.unlisted.retain(|endpoint| {
            let Some(entry) = self.endpoints.get(endpoint) else { return false };
            let Some(access) = entry.access.upgrade() else {
                self.endpoints.remove(endpoint);
                return false;
            };
            if let Some(table) = entry.pod.as_deref().and_then(|pod| by_pod.get(pod)) {
                self.version += u64::from(access.set(table));
            }
            true
        });
    }

    /// The unlisted pods that are still in use.
    pub(super) fn unlisted_pods(&self) -> Vec<String> {
        let entries = self.unlisted.iter().filter_map(|endpoint| self.endpoints.get(endpoint));
        let used = entries.filter(|entry| entry.access.strong_count() > 0);
        let pods: BTreeSet<&str> = used.filter_map(|entry| entry.pod.as_deref()).collect();
        pods.into_iter().take(MAX_UNLISTED_PODS).map(str::to_owned).collect()
    }
}
