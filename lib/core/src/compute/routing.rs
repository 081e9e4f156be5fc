//! Selects the routes and TrafficPolicies that an importer receives.
//!
//! Invariant: only the oldest valid export of the whole federation may send them. An importer that this export does not admit
//! gets none, so no member gains the right by exporting the same name.

use super::ViewComputation;
use super::candidates::ServiceExporter;
use crate::model::routing::{FederatedObject, FederatedRouting};
use crate::name::{ClusterName, ServiceKey};
use crate::state::{Cluster, LaneVerdict, State};
use crate::view::{Standing, UnreachableReason};
use std::collections::BTreeMap;

/// The cluster that may send a service's routes and policies.
#[derive(Debug, Clone, Copy)]
pub struct RoutingOwner<'a> {
    /// The cluster of the oldest valid export.
    pub cluster: &'a Cluster,
    /// The objects that it sends; often none.
    pub objects: &'a [FederatedObject],
}

/// The owner of a service's routes; `None` if the service has no valid export.
#[must_use]
pub fn routing_owner<'a>(state: &'a State, service: &ServiceKey) -> Option<RoutingOwner<'a>> {
    let valid = state.shards_of(service).filter_map(|(id, shard)| {
        let objects = &shard.export.spec.as_ref().ok()?.routing;
        Some((shard.observed, RoutingOwner { cluster: state.clusters.get(&id)?, objects }))
    });
    valid.min_by_key(|(observed, owner)| (*observed, &owner.cluster.name)).map(|(_, owner)| owner)
}

/// A move of the right to send a service's routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingOwnerChange {
    /// The service.
    pub service: ServiceKey,
    /// The previous owner.
    pub before: ClusterName,
    /// The new owner.
    pub after: ClusterName,
    /// How many objects of the previous owner no longer apply.
    pub objects_before: usize,
    /// How many objects of the new owner apply instead.
    pub objects_after: usize,
}

impl RoutingOwnerChange {
    /// The move between two states; `None` if the owner stays, or if neither owner sends anything.
    #[must_use]
    pub fn between(before: &State, after: &State, service: &ServiceKey) -> Option<Self> {
        let (old, new) = (routing_owner(before, service)?, routing_owner(after, service)?);
        let has_objects = !old.objects.is_empty() || !new.objects.is_empty();
        (old.cluster.id != new.cluster.id && has_objects).then(|| RoutingOwnerChange {
            service: service.clone(),
            before: old.cluster.name.clone(),
            after: new.cluster.name.clone(),
            objects_before: old.objects.len(),
            objects_after: new.objects.len(),
        })
    }
}

/// The objects for one importer. `exporters` are sorted, oldest first. `unreached` is that of the import.
pub(super) fn for_importer(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    exporters: &[ServiceExporter<'_>],
    unreached: &BTreeMap<ClusterName, UnreachableReason>,
) -> Option<FederatedRouting> {
    let (owner, spec) = exporters.iter().find_map(|e| Some((e, e.shard.export.spec.as_ref().ok()?)))?;
    if spec.routing.is_empty()
        || owner.counted.is_err()
        || is_unavailable(computation, importer, owner.cluster, unreached)
    {
        return None;
    }
    let has_policy = spec.routing.iter().any(FederatedObject::is_traffic_policy);
    let counted = exporters.iter().filter(|exporter| has_policy && exporter.counted.is_ok());
    let unready = counted.filter_map(|exporter| {
        let count: u32 = exporter.shard.endpoints.iter().map(|endpoint| u32::from(!endpoint.ready)).sum();
        (count > 0).then(|| (exporter.cluster.name.clone(), count))
    });
    Some(FederatedRouting {
        cluster: owner.cluster.name.clone(),
        objects: spec.routing.clone(),
        unready: unready.collect(),
    })
}

/// Whether the owner is withdrawn, or unreachable for the importer. Its routes then lapse, so that calls can fail over.
fn is_unavailable(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    owner: &Cluster,
    unreached: &BTreeMap<ClusterName, UnreachableReason>,
) -> bool {
    if importer.id == owner.id {
        return false;
    }
    let is_down = match importer.lanes.get(&owner.id).map(|lane| lane.verdict) {
        Some(LaneVerdict::Down) => true,
        Some(LaneVerdict::Up) => false,
        None => computation.standing(owner.id) == Standing::Withdrawn,
    };
    is_down || owner.bundle.is_none() || unreached.get(&owner.name) == Some(&UnreachableReason::NoGateway)
}
