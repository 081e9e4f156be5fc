//! The cluster's own routes, TrafficPolicies and ReferenceGrants, with the Services that they name.

use super::{GrantKey, IndexedRoute, ReferenceGrant, ServiceInfo, StoredStatus};
use crate::multimap::MultiMap;
use crate::shared_map::{self, SharedMap};
use imbl::OrdMap;
use sealane_agent_ingress::inputs::{CrossNamespaceRef, ObjectName};
use sealane_core::name::{Namespace, ServiceKey};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The objects of the cluster that routing depends on. Cloning is cheap, and a comparison costs as much as the difference.
#[derive(Debug, Clone, Default)]
pub struct RoutingObjects {
    objects: SharedMap<ObjectKey, RoutingObject>,
    stored: SharedMap<ObjectKey, StoredStatus>,
    grants: SharedMap<GrantKey, ReferenceGrant>,
    /// The namespaces that refuse routes from other clusters.
    refusing: SharedMap<Namespace, ()>,
    /// The Gateways of Sealane's classes, as `namespace/name`.
    gateways: Arc<BTreeSet<String>>,
    /// The TrafficPolicies whose route or rule no Gateway has.
    missing_targets: SharedMap<ObjectKey, ()>,
    /// The Services that an object names.
    services: SharedMap<ServiceKey, ServiceInfo>,
    /// For each of those Services, a counter that grows when its endpoints may have changed.
    endpoint_versions: OrdMap<ServiceKey, u64>,
    /// The Services that are both a parent of an object, and a backend of a Gateway's route.
    ingress_backends: SharedMap<ServiceKey, ()>,
    by_parent: MultiMap<Target, ObjectKey>,
    by_service: MultiMap<ServiceKey, ObjectKey>,
}

/// The difference between two versions of [`RoutingObjects`].
pub(crate) struct ObjectChanges {
    /// The old and new parents of the changed objects.
    pub(crate) parents: BTreeSet<Target>,
    pub(crate) services: BTreeSet<ServiceKey>,
    /// The namespaces whose ReferenceGrants or labels changed.
    pub(crate) namespaces: BTreeSet<Namespace>,
}

fn is_same<K: Ord, V: PartialEq>(one: &OrdMap<K, V>, other: &OrdMap<K, V>) -> bool {
    shared_map::changed(one, other).next().is_none()
}

impl PartialEq for RoutingObjects {
    fn eq(&self, other: &Self) -> bool {
        is_same(&self.objects, &other.objects)
            && is_same(&self.stored, &other.stored)
            && is_same(&self.grants, &other.grants)
            && is_same(&self.refusing, &other.refusing)
            && self.gateways == other.gateways
            && is_same(&self.missing_targets, &other.missing_targets)
            && is_same(&self.ingress_backends, &other.ingress_backends)
            && is_same(&self.services, &other.services)
            && is_same(&self.endpoint_versions, &other.endpoint_versions)
    }
}

pub(super) fn named_services(object: &RoutingObject) -> impl Iterator<Item = &ServiceKey> {
    let targets = object.parents.iter().map(|parent| &parent.target).chain(object.backends());
    targets.filter(|target| target.kind == TargetKind::Service).map(|target| &target.service)
}

impl RoutingObjects {
    /// The route or TrafficPolicy with this key.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<RoutingObject>> {
        self.objects.get(key)
    }

    /// All routes and TrafficPolicies.
    pub fn all(&self) -> impl Iterator<Item = &Arc<RoutingObject>> {
        self.objects.values()
    }

    /// An object's status in the API server.
    #[must_use]
    pub fn stored_status(&self, key: &ObjectKey) -> Option<&Arc<StoredStatus>> {
        self.stored.get(key)
    }

    /// The objects that have `parent` as a parent.
    pub fn of_parent<'a>(&'a self, parent: &Target) -> impl Iterator<Item = &'a RoutingObject> + use<'a> {
        self.by_parent.get(parent).filter_map(|key| self.objects.get(key)).map(AsRef::as_ref)
    }

    /// The objects that name a Service as a parent or as a backend.
    pub(super) fn naming(&self, service: &ServiceKey) -> impl Iterator<Item = &Arc<RoutingObject>> {
        self.by_service.get(service).filter_map(|key| self.objects.get(key))
    }

    /// The TrafficPolicies of a namespace.
    pub(crate) fn traffic_policies(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = &Arc<RoutingObject>> {
        let kind = ObjectKind::TrafficPolicy;
        let following =
            self.objects.range(ObjectKey { kind, namespace: namespace.clone(), name: String::new() }..);
        following
            .take_while(move |(key, _)| key.kind == kind && key.namespace == *namespace)
            .map(|(_, object)| object)
    }

    /// Whether a Gateway exists and has a class of Sealane.
    #[must_use]
    pub fn has_gateway(&self, namespace: &Namespace, name: &str) -> bool {
        self.gateways.contains(&format!("{namespace}/{name}"))
    }

    pub(crate) fn set_gateways<'a>(&mut self, names: impl Iterator<Item = &'a ObjectName>) {
        self.gateways = Arc::new(names.map(ToString::to_string).collect());
    }

    pub(crate) fn has_same_gateways(&self, other: &Self) -> bool {
        self.gateways == other.gateways
    }

    /// Whether a TrafficPolicy names a route or a rule that no Gateway has.
    pub(crate) fn lacks_target(&self, policy: &ObjectKey) -> bool {
        self.missing_targets.contains_key(policy)
    }

    /// Looks up the targets of the TrafficPolicies that depend on a changed route or policy. `routes` are those of Gateways.
    pub(super) fn resolve_route_targets(
        &mut self,
        changed: &ObjectKey,
        routes: &SharedMap<ObjectKey, IndexedRoute>,
    ) {
        let is_missing = |policy: &RoutingObject| {
            policy.route_target.as_ref().is_some_and(|target| {
                routes.get(&target.route).is_none_or(|route| !target.is_in(&route.object))
            })
        };
        let policies = match changed.kind {
            ObjectKind::TrafficPolicy => vec![changed.clone()],
            _ => {
                let of_route = self.traffic_policies(&changed.namespace).filter(|policy| {
                    policy.route_target.as_ref().is_some_and(|target| target.route == *changed)
                });
                of_route.map(|policy| policy.meta.key.clone()).collect()
            }
        };
        for key in policies {
            let missing = self.objects.get(&key).filter(|policy| is_missing(policy)).map(|_| ());
            shared_map::set(&mut self.missing_targets, &key, missing);
        }
    }

    /// Adds, replaces or removes a route or a TrafficPolicy. `services` are all Services of the cluster.
    pub(crate) fn set_route(
        &mut self,
        key: &ObjectKey,
        route: Option<IndexedRoute>,
        services: &BTreeMap<ServiceKey, ServiceInfo>,
    ) {
        let (new, stored) = route.map(|route| (route.object, route.stored)).unzip();
        shared_map::set(&mut self.stored, key, stored.flatten());
        if self.objects.get(key) == new.as_ref() {
            return;
        }
        let old = self.objects.remove(key);
        if let Some(old) = &old {
            old.parents.iter().for_each(|parent| self.by_parent.remove(&parent.target, key));
            named_services(old).for_each(|service| self.by_service.remove(service, key));
        }
        if let Some(new) = &new {
            new.parents.iter().for_each(|parent| self.by_parent.insert(parent.target.clone(), key.clone()));
            named_services(new).for_each(|service| self.by_service.insert(service.clone(), key.clone()));
            self.objects.insert(key.clone(), new.clone());
        }
        for service in old.iter().chain(&new).flat_map(|object| named_services(object)) {
            self.set_service(service, services.get(service));
        }
    }

    /// Records the current version of a Service, if an object names it.
    pub(crate) fn set_service(&mut self, key: &ServiceKey, service: Option<&ServiceInfo>) {
        if self.by_service.contains_key(key) {
            shared_map::set(&mut self.services, key, service.cloned());
        } else if self.services.contains_key(key) || self.endpoint_versions.contains_key(key) {
            self.services.remove(key);
            self.endpoint_versions.remove(key);
        }
    }

    pub(super) fn set_ingress_backend(&mut self, service: &ServiceKey, is_backend: bool) {
        let is_parent =
            self.by_parent.contains_key(&Target { kind: TargetKind::Service, service: service.clone() });
        shared_map::set(&mut self.ingress_backends, service, (is_backend && is_parent).then_some(()));
    }

    pub(crate) fn is_ingress_backend(&self, parent: &Target) -> bool {
        parent.kind == TargetKind::Service && self.ingress_backends.contains_key(&parent.service)
    }

    pub(crate) fn mark_endpoints_changed(&mut self, service: &ServiceKey) {
        if self.services.contains_key(service) {
            *self.endpoint_versions.entry(service.clone()).or_default() += 1;
        }
    }

    /// Finds a ReferenceGrant.
    #[must_use]
    pub fn grant(&self, key: &GrantKey) -> Option<&ReferenceGrant> {
        self.grants.get(key).map(AsRef::as_ref)
    }

    pub(crate) fn set_grant(&mut self, key: &GrantKey, grant: Option<ReferenceGrant>) {
        shared_map::set(&mut self.grants, key, grant);
    }

    pub(crate) fn set_refuses_federated(&mut self, namespace: &Namespace, refuses: bool) {
        shared_map::set(&mut self.refusing, namespace, refuses.then_some(()));
    }

    pub(crate) fn refuses_federated(&self, namespace: &Namespace) -> bool {
        self.refusing.contains_key(namespace)
    }

    pub(crate) fn service(&self, key: &ServiceKey) -> Option<&ServiceInfo> {
        self.services.get(key).map(AsRef::as_ref)
    }

    /// Whether a ReferenceGrant lets `route` name `backend`.
    pub(crate) fn is_granted(&self, route: &ObjectKey, backend: &Target) -> bool {
        let (to_group, to_kind) = match backend.kind {
            TargetKind::Service => ("", "Service"),
            TargetKind::Import => ("multicluster.x-k8s.io", "ServiceImport"),
        };
        let ServiceKey { namespace, name } = &backend.service;
        self.permits(CrossNamespaceRef {
            from_kind: route.kind.as_str(),
            from_namespace: route.namespace.as_str(),
            to_group,
            to_kind,
            to: &ObjectName { namespace: namespace.to_string(), name: name.to_string() },
        })
    }

    /// Whether a ReferenceGrant permits a reference.
    pub(crate) fn permits(&self, reference: CrossNamespaceRef<'_>) -> bool {
        let Ok(namespace) = &Namespace::parse(&reference.to.namespace) else { return false };
        let grants = self.grants.range(GrantKey { namespace: namespace.clone(), name: String::new() }..);
        grants.take_while(|(key, _)| key.namespace == *namespace).any(|(_, grant)| grant.permits(reference))
    }

    pub(crate) fn changes_since(&self, old: &Self) -> ObjectChanges {
        let keys = shared_map::changed(&old.objects, &self.objects);
        let objects = keys.flat_map(|key| old.objects.get(key).into_iter().chain(self.objects.get(key)));
        let grants = shared_map::changed(&old.grants, &self.grants).map(|key| &key.namespace);
        ObjectChanges {
            parents: objects.flat_map(|object| &object.parents).map(|parent| parent.target.clone()).collect(),
            services: shared_map::changed(&old.services, &self.services)
                .chain(shared_map::changed(&old.ingress_backends, &self.ingress_backends))
                .cloned()
                .collect(),
            namespaces: grants.chain(shared_map::changed(&old.refusing, &self.refusing)).cloned().collect(),
        }
    }

    /// The objects whose content or stored status differs from that in `old`.
    pub(crate) fn changed_objects<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = &'a ObjectKey> {
        shared_map::changed(&old.objects, &self.objects)
            .chain(shared_map::changed(&old.stored, &self.stored))
            .chain(shared_map::changed(&old.missing_targets, &self.missing_targets))
    }

    /// The Services whose endpoints may differ from those at `old`.
    pub(crate) fn changed_endpoints<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = &'a ServiceKey> {
        shared_map::changed(&old.endpoint_versions, &self.endpoint_versions)
    }
}
