//! The objects that only Gateways need.
//!
//! They stay out of the catalog. So no key can reach the servers, and a change wakes no sidecar's stream.

use super::{IndexedObject, IndexedRoute};
use crate::multimap::MultiMap;
use crate::shared_map::{self, SharedMap};
use imbl::OrdMap;
use sealane_agent_ingress::inputs::{CONTROLLER_NAME, IngressKind, ObjectName};
use sealane_agent_ingress::objects::{IngressObject, IngressObjects};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, TargetKind};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How much of what Gateways need the source has read. The default suits manifests, which are read all at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum IngressSync {
    /// The agent runs no Gateways.
    Disabled,
    /// A first list is still missing.
    Listing,
    /// All is read, except for the Secrets or ConfigMaps of these namespaces, which the agent may not list.
    Forbidden(BTreeSet<Namespace>),
    /// All is read.
    #[default]
    Complete,
}

/// Counters that grow with the changes of an [`IngressIndex`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IngressVersions {
    /// Of all that a translation reads, except for the routes.
    pub(crate) inputs: u64,
    /// Of the routes, without their status.
    pub(crate) routes: u64,
    /// Of the objects with their stored status.
    pub(crate) stored: u64,
    endpoints: u64,
}

/// The part of the cluster index for Gateways.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct IngressIndex {
    /// Gateways and the other kinds that only they need.
    pub objects: IngressObjects,
    /// The routes that have a Gateway or a ListenerSet as a parent, or still have a status for one.
    pub routes: SharedMap<ObjectKey, IndexedRoute>,
    /// The TrafficPolicies that target a route.
    route_policies: SharedMap<ObjectKey, Arc<RoutingObject>>,
    sync: IngressSync,
    versions: IngressVersions,
    routes_by_backend: MultiMap<ServiceKey, ObjectKey>,
    /// For each backend Service, the version at which its endpoints last may have changed.
    pub(crate) endpoint_versions: OrdMap<ServiceKey, u64>,
}

fn local_backends(route: &RoutingObject) -> impl Iterator<Item = &ServiceKey> {
    route.backends().filter(|backend| backend.kind == TargetKind::Service).map(|backend| &backend.service)
}

impl IndexedObject {
    /// Parses an object of a kind that only Gateways need; `None` for a Secret or a ConfigMap that no Gateway can use.
    #[must_use]
    pub fn of_ingress(kind: IngressKind, whole: &Value) -> Option<Self> {
        let object = IngressObject::parse(kind, whole);
        object.is_relevant().then(|| Self::Ingress(Arc::new(object)))
    }
}

impl IngressIndex {
    /// How much the source has read.
    #[must_use]
    pub fn sync(&self) -> &IngressSync {
        &self.sync
    }

    /// Records how much the source has read.
    pub fn set_sync(&mut self, sync: IngressSync) {
        self.sync = sync;
        self.invalidate();
    }

    /// A value that differs after each change.
    #[must_use]
    pub fn versions(&self) -> IngressVersions {
        self.versions
    }

    /// Records that the translation may be out of date.
    pub(super) fn invalidate(&mut self) {
        self.versions.inputs += 1;
    }

    pub(super) fn set_object(&mut self, object: Arc<IngressObject>) {
        if !self.objects.get(object.kind, &object.name).is_some_and(|old| old.has_same_content(&object)) {
            self.invalidate();
        }
        self.versions.stored += u64::from(self.objects.set(object));
    }

    pub(super) fn remove_object(&mut self, kind: IngressKind, name: &ObjectName) {
        if self.objects.remove(kind, name) {
            self.invalidate();
        }
    }

    pub(super) fn set_route(&mut self, key: &ObjectKey, route: Option<&IndexedRoute>) {
        let policy =
            route.map(|route| Arc::clone(&route.object)).filter(|object| object.route_target.is_some());
        if shared_map::set(&mut self.route_policies, key, policy) {
            self.invalidate();
        }
        let is_needed = |route: &&IndexedRoute| {
            let has_status = route.stored.as_ref().is_some_and(|stored| stored.has_entry_of(CONTROLLER_NAME));
            self.sync != IngressSync::Disabled
                && key.kind != ObjectKind::TrafficPolicy
                && (has_status || !route.object.gateway_parents.is_empty())
        };
        let mut new = route.filter(is_needed).cloned();
        match (self.routes.get(key).map(|old| old.object.clone()), &mut new) {
            (None, None) => return,
            // Only the status has changed. The translation knows an unchanged route by its pointer.
            (Some(old), Some(new)) if old == new.object => new.object = old,
            (old, new) => {
                self.index_backends(key, old.as_deref(), new.as_ref().map(|new| &*new.object));
                self.versions.routes += 1;
            }
        }
        self.versions.stored += u64::from(shared_map::set(&mut self.routes, key, new));
    }

    fn index_backends(&mut self, key: &ObjectKey, old: Option<&RoutingObject>, new: Option<&RoutingObject>) {
        for service in old.into_iter().flat_map(local_backends) {
            self.routes_by_backend.remove(service, key);
            if !self.routes_by_backend.contains_key(service) {
                self.endpoint_versions.remove(service);
            }
        }
        for service in new.into_iter().flat_map(local_backends) {
            self.routes_by_backend.insert(service.clone(), key.clone());
            self.mark_endpoints_changed(service);
        }
    }

    pub(super) fn is_backend(&self, service: &ServiceKey) -> bool {
        self.routes_by_backend.contains_key(service)
    }

    pub(super) fn mark_endpoints_changed(&mut self, service: &ServiceKey) {
        if self.is_backend(service) {
            self.versions.endpoints += 1;
            self.endpoint_versions.insert(service.clone(), self.versions.endpoints);
        }
    }
}
