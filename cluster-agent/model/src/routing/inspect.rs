//! Reads and simulates [`RouteTables`] for `sealane wait`, `explain` and `what-if`. Nothing here changes what proxies get.

use super::facts::ImportFacts;
use super::federated::{ReceivedObjects, own_backends};
use super::{RouteTables, import_target};
use crate::shared_map;
use sealane_core::model::routing::FederatedRouting;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, Target, TargetKind};
use std::sync::Arc;

/// Whether an object that another cluster sent applies here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivedEffect {
    /// It applies.
    Applied,
    /// The namespace refuses objects from other clusters.
    Refused,
    /// An object of this cluster replaces it.
    Replaced,
    /// Its cluster is withdrawn or unreachable.
    SenderDown,
    /// This cluster does not import a backend of the routes.
    BackendNotImported(Target),
    /// It is invalid here, or conflicts with another object.
    NotAccepted,
}

/// An object that another cluster sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedStatus {
    /// The object.
    pub key: ObjectKey,
    /// The import that carried it.
    pub service: ServiceKey,
    /// The cluster that sent it.
    pub sender: ClusterName,
    /// Its `spec` as it was sent.
    pub spec: Arc<str>,
    /// Whether it applies.
    pub effect: ReceivedEffect,
}

impl RouteTables {
    /// The objects that other clusters sent with an import.
    #[must_use]
    pub fn received_for(&self, service: &ServiceKey) -> Vec<ReceivedStatus> {
        let Some(import) = self.inputs.imports.get(service) else { return Vec::new() };
        let Some(received) = &import.received else { return Vec::new() };
        let status = |object: &RoutingObject| {
            Some(ReceivedStatus {
                key: object.meta.key.clone(),
                service: service.clone(),
                sender: received.sender().clone(),
                spec: received.sent_spec(&object.meta.key)?.clone(),
                effect: self.effect(service, import, received, object),
            })
        };
        received.objects.iter().filter_map(status).collect()
    }

    /// The objects with this key that other clusters sent.
    #[must_use]
    pub fn received(&self, key: &ObjectKey) -> Vec<ReceivedStatus> {
        let carries =
            |import: &ImportFacts| import.received.as_ref().is_some_and(|r| r.sent_spec(key).is_some());
        let imports =
            self.inputs.imports.iter().filter(|(s, import)| s.namespace == key.namespace && carries(import));
        imports
            .flat_map(|(service, _)| self.received_for(service))
            .filter(|status| status.key == *key)
            .collect()
    }

    fn effect(
        &self,
        service: &ServiceKey,
        import: &ImportFacts,
        received: &ReceivedObjects,
        object: &RoutingObject,
    ) -> ReceivedEffect {
        let (parent, key) = (import_target(service), &object.meta.key);
        let is_policy = key.kind == ObjectKind::TrafficPolicy;
        let replaces = |own: &RoutingObject| {
            let is_accepted = self.statuses(&own.meta.key).iter().any(|status| {
                own.parents[status.parent].target == parent
                    && status.conditions.first().is_some_and(|c| c.is_true)
            });
            is_accepted
                && own.meta.key.namespace == service.namespace
                && (own.meta.key.kind == ObjectKind::TrafficPolicy) == is_policy
        };
        let is_missing = |backend: &&Target| {
            let import = self.inputs.imports.get(&backend.service);
            !import
                .is_some_and(|i| backend.kind == TargetKind::Import || i.clusters.contains(received.sender()))
        };
        let name = format!("{}/{}", key.namespace, key.name);
        let is_in_table = self.routing_for(&parent, None).is_some_and(|table| match is_policy {
            true => table.policy.as_ref().is_some_and(|policy| policy.name == name),
            false => {
                table.ports.values().any(|p| p.kind == key.kind && p.rules.iter().any(|r| r.route == name))
            }
        });
        if self.inputs.objects.refuses_federated(&service.namespace) {
            ReceivedEffect::Refused
        } else if self.inputs.objects.of_parent(&parent).any(replaces) {
            ReceivedEffect::Replaced
        } else if import.is_sender_down {
            ReceivedEffect::SenderDown
        } else if is_in_table {
            ReceivedEffect::Applied
        } else {
            let missing =
                received.objects.iter().flat_map(own_backends).find(is_missing).filter(|_| !is_policy);
            missing.cloned().map_or(ReceivedEffect::NotAccepted, ReceivedEffect::BackendNotImported)
        }
    }

    /// The tables as they would be if an import carried `sent`.
    #[must_use]
    pub fn with_received(&self, service: &ServiceKey, sent: FederatedRouting) -> RouteTables {
        let mut inputs = self.inputs.clone();
        let import = inputs.imports.get(service).map(|import| ImportFacts {
            unready: sent.unready.clone(),
            received: Some(Arc::new(ReceivedObjects::parse(service, Arc::new(sent)))),
            ..ImportFacts::clone(import)
        });
        shared_map::set(&mut inputs.imports, service, import);
        self.recompile(inputs)
    }
}
