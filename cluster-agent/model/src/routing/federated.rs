//! Routes and TrafficPolicies that travel with an export: which are sent, and which an importer accepts.
//!
//! Invariant: a received object has only the import that carried it as a parent, and only backends in that import's namespace.

use super::reason::RouteReason;
use super::{RoutingInputs, import_target};
use crate::index::{RoutingObjects, ServiceInfo, is_object_name};
use sealane_core::diagnostics::requests::{MAX_SUMMARY_ENTRIES, RoutingObjectSummary};
use sealane_core::model::routing::{FederatedObject, FederatedRouting, MAX_FEDERATED_BYTES};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::name_list;
use sealane_route::compile::RouteCondition;
use sealane_route::kind::ObjectKind;
use sealane_route::limits::MAX_REGEXES_PER_PORT;
use sealane_route::object::{
    BackendRef, ObjectContent, ObjectKey, ObjectMetadata, RoutingObject, Target, TargetKind,
};
use sealane_route::table::{Rule, WeightedBackend};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The type of the condition that says whether an object travels.
pub const FEDERATED_CONDITION: &str = "sealane.dev/Federated";
/// The longest summary of an object, in bytes.
const MAX_SUMMARY_BYTES: usize = 200;

/// The objects of one export exceed [`MAX_FEDERATED_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectsTooLarge {
    bytes: usize,
}

impl ObjectsTooLarge {
    pub(super) fn message(self, service: &ServiceKey) -> String {
        format!(
            "the objects for {service} have {} bytes, and at most {MAX_FEDERATED_BYTES} can be federation-wide",
            self.bytes
        )
    }
}

/// Whether an object asks to travel with the export of `parent`, and may do so.
pub(super) fn travels_with(object: &RoutingObject, parent: &Target) -> bool {
    object.is_federated()
        && parent.kind == TargetKind::Import
        && object.meta.key.namespace == parent.service.namespace
}

impl RoutingObjects {
    /// Describes the objects for the web UI, once for each parent.
    #[must_use]
    pub fn summaries(&self) -> Vec<RoutingObjectSummary> {
        let of_object = |object: &Arc<RoutingObject>| {
            let of_parent = |parent: &sealane_route::object::ParentRef| RoutingObjectSummary {
                service: parent.target.service.clone(),
                object: object.meta.key.to_string(),
                summary: summary(object),
                is_federated: object.is_federated(),
            };
            object.parents.iter().map(of_parent).collect::<BTreeSet<_>>()
        };
        self.all().flat_map(of_object).take(MAX_SUMMARY_ENTRIES).collect()
    }

    /// The objects that travel with the export of `service`. Without its Service `own`, no backend counts as a subset of it.
    ///
    /// # Errors
    /// Fails with their size if it exceeds [`MAX_FEDERATED_BYTES`]. Then none travels, because a part of the routes would
    /// answer the other requests with 404.
    pub fn federated(
        &self,
        service: &ServiceKey,
        own: Option<&ServiceInfo>,
    ) -> Result<Vec<FederatedObject>, ObjectsTooLarge> {
        let parent = import_target(service);
        let objects = self.of_parent(&parent).filter(|o| travels_with(o, &parent) && o.content.is_ok());
        let subset_or_parent = |backend: &Target| {
            let services = self.service(&backend.service).zip(own);
            let is_subset = services.is_some_and(|(backend, own)| backend.is_subset_of(own));
            [service.name.clone()].into_iter().chain(is_subset.then(|| backend.service.name.clone()))
        };
        let encode = |object: &RoutingObject| FederatedObject {
            kind: object.meta.key.kind.as_str().to_owned(),
            name: object.meta.key.name.clone(),
            generation: object.meta.generation,
            created: object.meta.created,
            spec: object.canonical_spec(),
            summary: summary(object),
            parent_subsets: own_backends(object)
                .filter(|backend| backend.kind == TargetKind::Service)
                .flat_map(subset_or_parent)
                .collect(),
        };
        let mut objects: Vec<FederatedObject> = objects.map(encode).collect();
        objects.sort();
        let bytes = objects.iter().map(FederatedObject::size).sum();
        if bytes > MAX_FEDERATED_BYTES { Err(ObjectsTooLarge { bytes }) } else { Ok(objects) }
    }
}

/// The backends and weights of each rule, or the settings of a policy.
fn summary(object: &RoutingObject) -> String {
    let backend = |backend: &WeightedBackend<BackendRef>| {
        let name = backend.backend.target.as_ref().map_or("invalid", |target| target.service.name.as_str());
        format!("{name} {}", backend.weight)
    };
    let rule = |rule: &Rule<BackendRef>| match rule.backends.as_slice() {
        [] => "no backend".to_owned(),
        backends => backends.iter().map(backend).collect::<Vec<_>>().join(", "),
    };
    let mut text = match &object.content {
        Ok(ObjectContent::Policy(spec)) => {
            let settings = [
                (!spec.clusters.is_empty(), "clusters"),
                (spec.spill_below_healthy_percent.is_some(), "spillBelowHealthyPercent"),
                (spec.failover_on_errors.is_some(), "failoverOnErrors"),
                (spec.affinity.is_some(), "affinity"),
                (spec.retries.is_some(), "retries"),
                (spec.circuit_breaker.is_some(), "circuitBreaker"),
                (spec.rate_limit.is_some(), "rateLimit"),
                (spec.faults.is_some(), "faults"),
            ];
            settings
                .iter()
                .filter_map(|(is_set, name)| is_set.then_some(*name))
                .collect::<Vec<_>>()
                .join(", ")
        }
        _ => object.rules().iter().map(rule).collect::<Vec<_>>().join("; "),
    };
    if text.len() > MAX_SUMMARY_BYTES {
        text.truncate(text.floor_char_boundary(MAX_SUMMARY_BYTES - 3));
        text.push_str("...");
    }
    text
}

/// The objects in force that came with an import.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ReceivedObjects {
    sent: Arc<FederatedRouting>,
    own: ClusterName,
    pub(super) objects: Arc<[RoutingObject]>,
}

impl ReceivedObjects {
    /// The objects for the cluster `own`. Those that `before` has are not parsed again.
    pub(super) fn of(
        import: &ServiceKey,
        own: &ClusterName,
        sent: Arc<FederatedRouting>,
        before: Option<&Arc<Self>>,
    ) -> Arc<Self> {
        let before = before.filter(|before| before.sent.objects == sent.objects);
        if let Some(same) = before
            .filter(|before| (&before.sent.cluster, &before.sent.senders) == (&sent.cluster, &sent.senders))
        {
            return same.clone();
        }
        let objects = before.map_or_else(|| Self::parse(import, &sent), |before| before.objects.clone());
        Arc::new(ReceivedObjects { sent, own: own.clone(), objects })
    }

    /// Parses untrusted objects in the namespace of `import`.
    fn parse(import: &ServiceKey, sent: &FederatedRouting) -> Arc<[RoutingObject]> {
        let parent = import_target(import);
        let parse = |(sent, spec): (&FederatedObject, Value)| {
            let kind = ObjectKind::parse(&sent.kind).filter(|_| is_object_name(&sent.name))?;
            let meta = ObjectMetadata {
                key: ObjectKey { kind, namespace: import.namespace.clone(), name: sent.name.clone() },
                generation: sent.generation,
                created: sent.created,
                scope: Some("federation".to_owned()),
            };
            let mut object = RoutingObject::parse(meta, &spec);
            object.parents.retain(|reference| reference.target == parent);
            (!object.parents.is_empty()).then_some(object)
        };
        let fits = sent.objects.iter().map(FederatedObject::size).sum::<usize>() <= MAX_FEDERATED_BYTES;
        let specs = sent.objects.iter().filter(|_| fits);
        let specs: Vec<(_, Value)> =
            specs.filter_map(|o| Some((o, serde_json::from_str(&o.spec).ok()?))).collect();
        let fits = Self::fit_regex_limit(specs.iter().map(|(_, spec)| spec.to_string()));
        specs.into_iter().filter(|_| fits).filter_map(parse).collect()
    }

    /// Counts in normalized JSON, because parsing compiles each expression into far more memory than its text has.
    pub(super) fn fit_regex_limit(specs: impl Iterator<Item = impl AsRef<str>>) -> bool {
        specs.map(|spec| spec.as_ref().matches("\"RegularExpression\"").count()).sum::<usize>()
            <= MAX_REGEXES_PER_PORT
    }

    /// Says how many objects were dropped, if any.
    pub(super) fn parse_problem(&self) -> Option<String> {
        let (sent, dropped) = (self.sent.objects.len(), self.sent.objects.len() - self.objects.len());
        (dropped > 0).then(|| format!("{dropped} of {sent} objects cannot be read or exceed a limit"))
    }

    fn position(&self, key: &ObjectKey) -> Option<usize> {
        self.sent.objects.iter().position(|sent| sent.kind == key.kind.as_str() && sent.name == key.name)
    }

    /// An object as it was sent.
    pub(super) fn sent(&self, key: &ObjectKey) -> Option<&FederatedObject> {
        self.sent.objects.get(self.position(key)?)
    }

    /// The clusters that send an object, in their order.
    pub(super) fn senders(&self, key: &ObjectKey) -> impl Iterator<Item = &ClusterName> + use<'_> {
        self.position(key).into_iter().flat_map(|position| self.sent.senders_of(position))
    }

    /// Whether a cluster other than this one sends an object.
    pub(super) fn has_other_sender(&self, key: &ObjectKey) -> bool {
        self.senders(key).any(|sender| *sender != self.own)
    }

    /// The first sender that may serve the import.
    pub(super) fn sender(&self) -> &ClusterName {
        &self.sent.cluster
    }
}

/// The backends of a travelling object that are in its own namespace. The others are invalid everywhere.
pub(super) fn own_backends(object: &RoutingObject) -> impl Iterator<Item = &Target> {
    object.backends().filter(|backend| backend.service.namespace == object.meta.key.namespace)
}

pub(super) fn federated(reason: RouteReason, message: String) -> RouteCondition {
    reason.condition(FEDERATED_CONDITION, message)
}

/// The condition of an object that asks to travel, but whose parent is not an import of its own namespace.
pub(super) fn wrong_parent_condition() -> RouteCondition {
    let message = "Holds only in this cluster: to be federation-wide, its parent must be a ServiceImport in its own namespace";
    federated(RouteReason::UnsupportedParent, message.to_owned())
}

/// The condition of the objects that ask to travel with the export of `parent`.
pub(super) fn export_condition(inputs: &RoutingInputs, parent: &Target) -> RouteCondition {
    let local = |reason, why: String| federated(reason, format!("Holds only in this cluster: {why}"));
    let service = &parent.service;
    let Some(export) = inputs.exports.get(service) else {
        return local(RouteReason::NotExported, format!("this cluster does not export {service}"));
    };
    if let Err(too_large) = inputs.objects.federated(service, None) {
        return local(RouteReason::TooLarge, too_large.message(service));
    }
    // An export that only lacks its required policy is not ready, but the servers still store its objects.
    match export.status.as_ref().map(|status| (&status.routing_owner, &status.ready)) {
        Some((Some(_), _)) => {
            federated(RouteReason::Federated, format!("Is sent to the clusters that import {service}"))
        }
        Some((None, Err(refusal))) => local(
            RouteReason::NotExported,
            format!("the export of {service} is not ready: {}", refusal.message),
        ),
        _ => local(RouteReason::Pending, "the servers have not stored it".to_owned()),
    }
}

/// Why some importer of `parent` cannot call a backend of a federation-wide route; `None` if all can.
pub(super) fn backend_condition(
    inputs: &RoutingInputs,
    parent: &Target,
    route: &RoutingObject,
    senders: &[&ClusterName],
) -> Option<RouteCondition> {
    let export = inputs.exports.get(&parent.service)?;
    let importers = &export.status.as_ref()?.importers;
    own_backends(route).find_map(|backend| {
        let status = inputs.exports.get(&backend.service).and_then(|export| export.status.as_ref());
        let mut exporters =
            inputs.imports.get(&backend.service).into_iter().flat_map(|import| import.exporters.keys());
        let is_shared = exporters.any(|cluster| {
            *cluster != export.cluster && (backend.kind == TargetKind::Import || senders.contains(&cluster))
        });
        let Some(status) = status.filter(|status| status.ready.is_ok()) else {
            let message =
                format!("Other clusters cannot call the backend {backend}: this cluster does not export it");
            return (!is_shared).then(|| federated(RouteReason::BackendNotExported, message));
        };
        let missing = importers.difference(&status.importers).filter(|cluster| **cluster != export.cluster);
        let names = name_list(missing.map(ClusterName::as_str));
        let message =
            format!("Calls from {names} to the backend {backend} may fail: its export does not admit them");
        (!names.is_empty()).then(|| federated(RouteReason::BackendNotImported, message))
    })
}
