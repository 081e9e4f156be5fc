//! Reads and simulates [`RouteTables`] for `sealane wait`, `explain` and `what-if`. Nothing here changes what proxies get.

use super::facts::ImportFacts;
use super::federated::ReceivedObjects;
use super::{ReceivedEffect, RouteTables, import_target};
use crate::shared_map;
use sealane_core::model::routing::FederatedRouting;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_route::object::{ObjectKey, RoutingObject, Target};
use std::sync::Arc;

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
    /// If it applies: a backend or mirror that this cluster does not import.
    pub missing_backend: Option<Target>,
}

impl RouteTables {
    /// The objects that other clusters sent with an import.
    #[must_use]
    pub fn received_for(&self, service: &ServiceKey) -> Vec<ReceivedStatus> {
        let Some(import) = self.inputs.imports.get(service) else { return Vec::new() };
        let Some(received) = &import.received else { return Vec::new() };
        let parent = self.parents.get(&import_target(service));
        let status = |object: &RoutingObject| {
            let outcome = parent?.received.as_ref()?;
            Some(ReceivedStatus {
                key: object.meta.key.clone(),
                service: service.clone(),
                sender: received.sender().clone(),
                spec: received.sent(&object.meta.key)?.spec.clone(),
                effect: outcome.effects.get(&object.meta.key)?.clone(),
                missing_backend: outcome.missing_backends.get(&object.meta.key).cloned(),
            })
        };
        received.objects.iter().filter_map(status).collect()
    }

    /// One of the objects that another cluster sent with an import.
    #[must_use]
    pub fn received_object(&self, service: &ServiceKey, key: &ObjectKey) -> Option<&RoutingObject> {
        self.inputs
            .imports
            .get(service)?
            .received
            .as_ref()?
            .objects
            .iter()
            .find(|object| object.meta.key == *key)
    }

    /// The objects with this key that other clusters sent.
    #[must_use]
    pub fn received(&self, key: &ObjectKey) -> Vec<ReceivedStatus> {
        let carries = |import: &ImportFacts| import.received.as_ref().is_some_and(|r| r.sent(key).is_some());
        let imports =
            self.inputs.imports.iter().filter(|(s, import)| s.namespace == key.namespace && carries(import));
        imports
            .flat_map(|(service, _)| self.received_for(service))
            .filter(|status| status.key == *key)
            .collect()
    }

    /// The tables as they would be if an import carried `sent`.
    #[must_use]
    pub fn with_received(
        &self,
        own: &ClusterName,
        service: &ServiceKey,
        sent: FederatedRouting,
    ) -> RouteTables {
        let mut inputs = self.inputs.clone();
        let import = inputs.imports.get(service).map(|import| ImportFacts {
            unready: sent.unready.clone(),
            received: Some(ReceivedObjects::of(service, own, Arc::new(sent), None)),
            ..ImportFacts::clone(import)
        });
        shared_map::set(&mut inputs.imports, service, import);
        self.recompile(inputs)
    }
}
