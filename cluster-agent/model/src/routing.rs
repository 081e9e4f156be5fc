//! Routes and TrafficPolicies in this cluster: what each caller gets, and the conditions of each object. Pure.
//!
//! [`RoutingObjects`] holds the cluster's own objects. [`RouteTables`] joins them with the imports and exports, and compiles
//! only the parents that a change affects. [`RouteStatuses`] reports the result to the objects' authors.

mod backend_failover;
mod compat;
mod copies;
mod coverage;
mod facts;
mod federated;
mod findings;
mod gateway_policy;
mod inspect;
mod offline;
mod outage;
mod parent;
mod protocol_mismatch;
mod reason;
mod received;
mod status;
mod wire;

pub use compat::traffic_policy_v2_fields;
pub use coverage::ENFORCED_CONDITION;
pub use federated::{FEDERATED_CONDITION, ObjectsTooLarge};
pub use inspect::ReceivedStatus;
pub use offline::{OfflineReport, check_offline};
pub use outage::ExportLoss;
pub use protocol_mismatch::{NON_HTTP_NAMES, NON_HTTP_PORTS, PROTOCOL_CONDITION};
pub use received::ReceivedEffect;
pub use status::{ProxyNames, RouteStatuses, RouteSupport};

use crate::config_inputs::ProxyConfigInputs;
use crate::drain::Drains;
use crate::index::{ClusterIndex, IndexedRoute, RoutingObjects};
use crate::multimap::MultiMap;
use crate::shared_map::{self, SharedMap};
use facts::{ExportFacts, ImportFacts};
use parent::ParentRoutes;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_core::view::Import;
use sealane_route::compile::ParentStatus;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use sealane_route::table::Routing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Everything that the routes of a parent depend on.
#[derive(Debug, Clone, Default)]
struct RoutingInputs {
    objects: RoutingObjects,
    imports: SharedMap<ServiceKey, ImportFacts>,
    exports: SharedMap<ServiceKey, ExportFacts>,
}

/// The compiled routes and policies of all Services and imports. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RouteTables {
    inputs: RoutingInputs,
    parents: SharedMap<Target, ParentRoutes>,
    /// The parents whose routes name a Service or an import as a backend.
    dependents: MultiMap<ServiceKey, Target>,
    /// The parents that have a rate limit.
    rate_limited: MultiMap<Namespace, Target>,
}

/// A service's import, as the parent of routes.
#[must_use]
pub fn import_target(service: &ServiceKey) -> Target {
    Target { kind: TargetKind::Import, service: service.clone() }
}

pub(crate) fn service_target(service: &ServiceKey) -> Target {
    Target { kind: TargetKind::Service, service: service.clone() }
}

impl RouteTables {
    /// What steers the calls of a sidecar in `caller` to `parent`. Without a namespace, consumer routes are left out.
    #[must_use]
    pub fn routing_for(&self, parent: &Target, caller: Option<&Namespace>) -> Option<&Routing> {
        Some(&self.parents.get(parent)?.table_for(caller)?.routing)
    }

    /// What steers the calls to an import that cross this cluster's gateways.
    #[must_use]
    pub fn gateway_routing(&self, import: &ServiceKey) -> Option<&Routing> {
        Some(&self.parents.get(&import_target(import))?.gateway.as_ref()?.routing)
    }

    /// The imports that have routes or a policy, and the names of all routes' backends.
    pub(crate) fn routed_services(&self) -> impl Iterator<Item = &ServiceKey> {
        let imports = self.parents.keys().filter(|parent| parent.kind == TargetKind::Import);
        imports.map(|parent| &parent.service).chain(self.dependents.keys())
    }

    /// The cluster's own objects that these tables were compiled from.
    #[must_use]
    pub fn objects(&self) -> &RoutingObjects {
        &self.inputs.objects
    }

    /// The conditions of one of the cluster's own objects, in the order of its parents.
    #[must_use]
    pub fn statuses(&self, key: &ObjectKey) -> Vec<ParentStatus> {
        let parents =
            self.inputs.objects.get(key).into_iter().flat_map(|object| object.parents.iter().enumerate());
        let status = |(index, target): (usize, &Target)| {
            self.parents.get(target)?.statuses.iter().find(|s| s.parent == index && s.object == *key).cloned()
        };
        parents.map(|(index, parent)| (index, &parent.target)).filter_map(status).collect()
    }

    /// The tables as they would be with `object` added, or in place of the object with its key.
    #[must_use]
    pub fn with_object(&self, object: RoutingObject, index: &ClusterIndex) -> RouteTables {
        let (mut inputs, key) = (self.inputs.clone(), object.meta.key.clone());
        let route = IndexedRoute { object: Arc::new(object), stored: None };
        inputs.objects.set_route(&key, Some(route), &index.services);
        self.recompile(inputs)
    }

    /// The next version; `None` if no input changed. `imports` are the services that may have changed, each with its current import.
    pub(crate) fn next(
        &self,
        config: &ProxyConfigInputs<'_>,
        imports: &BTreeMap<ServiceKey, Option<Arc<Import>>>,
        drains: &Drains,
    ) -> Option<RouteTables> {
        let mut inputs = RoutingInputs { objects: config.catalog.routing.clone(), ..self.inputs.clone() };
        let mut differs = inputs.objects != self.inputs.objects;
        for (service, import) in imports {
            let before = self.inputs.imports.get(service).map(AsRef::as_ref);
            let import = import.as_ref().map(|import| ImportFacts::of(config, import, drains, before));
            differs |= shared_map::set(&mut inputs.imports, service, import);
            differs |= shared_map::set(&mut inputs.exports, service, ExportFacts::of(config, service));
        }
        differs.then(|| self.recompile(inputs))
    }

    fn recompile(&self, inputs: RoutingInputs) -> RouteTables {
        let affected = self.affected_parents(&inputs);
        let mut next = RouteTables { inputs, ..self.clone() };
        for target in affected {
            let routes = ParentRoutes::compile(&next.inputs, &target);
            for backend in self.parents.get(&target).iter().flat_map(|old| &old.backends) {
                next.dependents.remove(backend, &target);
            }
            for backend in routes.iter().flat_map(|new| &new.backends) {
                next.dependents.insert(backend.clone(), target.clone());
            }
            match routes.as_ref().is_some_and(|routes| routes.rate_limit_policy.is_some()) {
                true => next.rate_limited.insert(target.service.namespace.clone(), target.clone()),
                false => next.rate_limited.remove(&target.service.namespace, &target),
            }
            shared_map::set(&mut next.parents, &target, routes);
        }
        next
    }

    /// The parents whose routes may differ with the inputs `new`.
    fn affected_parents(&self, new: &RoutingInputs) -> BTreeSet<Target> {
        let old = &self.inputs;
        let changes = new.objects.changes_since(&old.objects);
        let mut affected = changes.parents;
        let imports = shared_map::changed(&old.imports, &new.imports);
        let exports = shared_map::changed(&old.exports, &new.exports);
        for service in imports.chain(exports).chain(&changes.services) {
            affected.extend([import_target(service), service_target(service)]);
            affected.extend(self.dependents.get(service).cloned());
        }
        for namespace in &changes.namespaces {
            let in_namespace = |service: &&ServiceKey| service.namespace == *namespace;
            affected.extend(new.imports.keys().filter(in_namespace).map(import_target));
            let backends = self.dependents.keys().filter(in_namespace);
            affected.extend(backends.flat_map(|backend| self.dependents.get(backend)).cloned());
        }
        affected
    }

    /// The Services of a namespace that have a rate limit, directly or through their import.
    pub(crate) fn rate_limited_services(&self, namespace: &Namespace) -> impl Iterator<Item = &ServiceKey> {
        self.rate_limited.get(namespace).map(|parent| &parent.service)
    }

    /// The Services whose rate limit differs from that in `before`.
    pub(crate) fn changed_rate_limits<'a>(
        &'a self,
        before: &'a RouteTables,
    ) -> impl Iterator<Item = &'a ServiceKey> {
        shared_map::changed(&before.parents, &self.parents)
            .filter(|parent| before.rate_limit_policy(parent) != self.rate_limit_policy(parent))
            .map(|parent| &parent.service)
    }

    /// The parents whose tables, or whose local backends' endpoints, may differ from those in `before`.
    pub(crate) fn changed_parents(&self, before: &RouteTables) -> BTreeSet<Target> {
        let backends = self.inputs.objects.changed_endpoints(&before.inputs.objects);
        let of_backends = backends.flat_map(|backend| self.dependents.get(backend));
        shared_map::changed(&before.parents, &self.parents).chain(of_backends).cloned().collect()
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
