//! Selects the routes and TrafficPolicies that an importer receives.
//!
//! Invariant: it gets only objects that are [in force](ServiceConfig), and each only if an export that admits it has that object.
//! The state of a sender's cluster does not matter: each agent resolves the backends among the senders that can serve.

use super::candidates::ServiceExporter;
use crate::model::routing::{FederatedObject, FederatedRouting, RouteSender};
use crate::name::{ClusterName, ServiceKey};
use crate::state::{ServiceConfig, State};

/// A change of a service's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingOwnerChange {
    /// The service.
    pub service: ServiceKey,
    /// The previous owner.
    pub before: ClusterName,
    /// The new owner.
    pub after: ClusterName,
    /// How many objects are no longer in force.
    pub objects_before: usize,
    /// How many objects come into force.
    pub objects_after: usize,
}

impl RoutingOwnerChange {
    /// The change between two states; `None` if the owner stays, or if the service has no objects in either.
    #[must_use]
    pub fn between(before: &State, after: &State, service: &ServiceKey) -> Option<Self> {
        let (old, new) = (before.service_config(service), after.service_config(service));
        let (old_owner, new_owner) = (old.owner?.cluster, new.owner?.cluster);
        let has_objects = old.objects().chain(new.objects()).next().is_some();
        (old_owner.id != new_owner.id && has_objects).then(|| RoutingOwnerChange {
            service: service.clone(),
            before: old_owner.name.clone(),
            after: new_owner.name.clone(),
            objects_before: old.objects().filter(|object| !new.includes(object)).count(),
            objects_after: new.objects().filter(|object| !old.includes(object)).count(),
        })
    }
}

/// The objects for one importer. `exporters` are sorted, oldest first.
pub(super) fn for_importer(
    config: ServiceConfig<'_>,
    exporters: &[ServiceExporter<'_>],
) -> Option<FederatedRouting> {
    config.objects().next()?;
    let mut counted: Vec<_> = exporters.iter().filter(|exporter| exporter.counted.is_ok()).collect();
    counted.sort_by_key(|exporter| config.owner.is_none_or(|owner| owner.cluster.id != exporter.cluster.id));
    let sends = |exporter: &ServiceExporter<'_>, object: &FederatedObject| {
        exporter.shard.export.routing().iter().any(|own| own.is_copy_of(object))
    };
    let objects: Vec<FederatedObject> = config
        .objects()
        .filter(|object| counted.iter().any(|exporter| sends(exporter, object)))
        .cloned()
        .collect();
    let senders = counted.iter().filter_map(|exporter| {
        let positions = (0..).zip(&objects).filter(|(_, object)| sends(exporter, object)).map(|(at, _)| at);
        let sender = RouteSender { cluster: exporter.cluster.name.clone(), objects: positions.collect() };
        (!sender.objects.is_empty()).then_some((sender, exporter.lacks_policy))
    });
    let senders: Vec<_> = senders.collect();
    let cluster = senders.iter().min_by_key(|(_, lacks_policy)| *lacks_policy)?.0.cluster.clone();
    let has_policy = objects.iter().any(FederatedObject::is_traffic_policy);
    let unready =
        counted.iter().filter(|exporter| has_policy && !exporter.lacks_policy).filter_map(|exporter| {
            let count: u32 = exporter.shard.endpoints.iter().map(|endpoint| u32::from(!endpoint.ready)).sum();
            (count > 0).then(|| (exporter.cluster.name.clone(), count))
        });
    let senders = senders.into_iter().map(|(sender, _)| sender).collect();
    Some(FederatedRouting { cluster, unready: unready.collect(), objects, senders })
}
