//! Compares a simulated state with the real one, to find the callers whose traffic would move.

use super::{OnlyCopy, WhatIfState};
use sealane_core::apply::events::ClusterFact;
use sealane_core::compute::incremental::affected;
use sealane_core::compute::{RoutingOwnerChange, ViewComputation};
use sealane_core::identity::ClusterId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::view::ViewKey;
use std::collections::{BTreeMap, BTreeSet};

/// The result of a what-if comparison.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WhatIfDiff {
    /// The changes in where calls would go. Services that become unreachable come first; the rest are sorted by service and
    /// cluster.
    pub shifts: Vec<TrafficShift>,
    /// The number of possibly affected imports that the what-if comparison skipped because of its limit.
    pub skipped: usize,
    /// The services for which another cluster would get the right to send routes.
    pub owner_changes: Vec<RoutingOwnerChange>,
    /// The objects that would end with the deleted exports.
    pub lost_copies: Vec<OnlyCopy>,
    /// The exporters that would get no more calls, because they lack a required policy.
    pub unprotected: Vec<UnprotectedExporters>,
}

/// Exporters that do not report a required AccessPolicy. Agents before 0.5 report none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnprotectedExporters {
    /// The service.
    pub service: ServiceKey,
    /// The policy's name.
    pub policy: String,
    /// The exporters.
    pub clusters: BTreeSet<ClusterName>,
}

/// The exporters that lack a required policy in `after`, and did not in `before`.
fn unprotected(before: &State, after: &State, service: &ServiceKey) -> Vec<UnprotectedExporters> {
    let missing = |state: &State, id: ClusterId| {
        let required = state.service_config(service).required_policy();
        state.exporter(service, id)?.spec.protection.missing_policy(required).map(str::to_owned)
    };
    let mut by_policy = BTreeMap::<String, BTreeSet<ClusterName>>::new();
    for cluster in after.exporters(service).map(|exporter| exporter.cluster) {
        if let (None, Some(policy)) = (missing(before, cluster.id), missing(after, cluster.id)) {
            by_policy.entry(policy).or_default().insert(cluster.name.clone());
        }
    }
    let entry = |(policy, clusters)| UnprotectedExporters { service: service.clone(), policy, clusters };
    by_policy.into_iter().map(entry).collect()
}

/// A change in where one cluster's callers of a service would go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficShift {
    /// The callers' cluster.
    pub importer: ClusterName,
    /// The called service.
    pub service: ServiceKey,
    /// The clusters that the callers try first in the real state. Empty if the service is unreachable.
    pub before: BTreeSet<ClusterName>,
    /// The clusters that the callers would try first in the what-if simulation.
    pub after: BTreeSet<ClusterName>,
}

impl TrafficShift {
    /// Whether the service would be unreachable for these callers in the simulation.
    #[must_use]
    pub fn loses(&self) -> bool {
        self.after.is_empty()
    }
}

/// Compares a simulated state with the real one. Checks at most `max` imports, starting with the services that have the
/// fewest exporters left. Callers in clusters assumed to be down are ignored.
#[must_use]
pub fn compare(state: &State, what_if: &WhatIfState, max: usize) -> WhatIfDiff {
    let mut services: Vec<(usize, ServiceKey, BTreeSet<ClusterId>)> = imports(state, what_if)
        .into_iter()
        .map(|(service, importers)| (serving(what_if, &service), service, importers))
        .collect();
    services.sort();
    let all: usize = services.iter().map(|(.., importers)| importers.len()).sum();
    let (now, then) = (ViewComputation::new(state), what_if.computation());
    let mut shifts = Vec::new();
    let pairs = services.iter().flat_map(|(_, service, ids)| ids.iter().map(move |id| (service, *id)));
    for (service, id) in pairs.take(max) {
        shifts.extend(shift(&now, &then, service, id));
    }
    shifts.sort_by_cached_key(|shift: &TrafficShift| {
        (!shift.loses(), shift.service.clone(), shift.importer.clone())
    });
    let changed: BTreeSet<&ServiceKey> = what_if.events.shards.keys().map(|(service, _)| service).collect();
    let after = &what_if.state;
    let owner_changes =
        changed.iter().filter_map(|service| RoutingOwnerChange::between(state, after, service));
    let lost =
        |service: &&ServiceKey| OnlyCopy::of(state, service, |id| after.exporter(service, id).is_none());
    WhatIfDiff {
        shifts,
        skipped: all.saturating_sub(max),
        // With equal copies, the same objects stay in force.
        owner_changes: owner_changes.filter(|it| it.objects_before + it.objects_after > 0).collect(),
        lost_copies: changed.iter().filter_map(lost).collect(),
        unprotected: changed.iter().flat_map(|service| unprotected(state, after, service)).collect(),
    }
}

/// The importing clusters of each service whose routing may differ between the real and the simulated state.
fn imports(state: &State, what_if: &WhatIfState) -> BTreeMap<ServiceKey, BTreeSet<ClusterId>> {
    let (after, events) = (&what_if.state, &what_if.events);
    let mut imports: BTreeMap<ServiceKey, BTreeSet<ClusterId>> = BTreeMap::new();
    for (id, key) in affected(state, after, events) {
        if let ViewKey::Import(service) = key {
            imports.entry(service).or_default().insert(id);
        }
    }
    // Also check all imports of a cluster whose gateways changed: its clients without a sidecar leave through them. The view
    // does not show that, so `affected` misses these imports.
    let gateway_changes = events.clusters.iter().filter(|(_, facts)| facts.contains(&ClusterFact::Gateways));
    for cluster in gateway_changes.filter_map(|(id, _)| after.clusters.get(id)) {
        for service in cluster.interest.iter().flat_map(|namespace| after.services_in(namespace)) {
            imports.entry(service).or_default().insert(cluster.id);
        }
    }
    for importers in imports.values_mut() {
        importers.retain(|id| !what_if.down.contains(id));
    }
    imports
}

/// The number of clusters that would still have a ready endpoint of a service.
fn serving(what_if: &WhatIfState, service: &ServiceKey) -> usize {
    let shards = what_if.state.shards_of(service).filter(|(id, _)| !what_if.down.contains(id));
    shards.filter(|(_, shard)| shard.endpoints.has_ready()).count()
}

fn shift(
    now: &ViewComputation<'_>,
    then: &ViewComputation<'_>,
    service: &ServiceKey,
    id: ClusterId,
) -> Option<TrafficShift> {
    let called = |computation: &ViewComputation<'_>| {
        let importer = computation.state().clusters.get(&id);
        importer.map(|importer| computation.preferred_clusters(importer, service)).unwrap_or_default()
    };
    let (before, after) = (called(now), called(then));
    let importer = then.state().clusters.get(&id)?.name.clone();
    (before != after).then(|| TrafficShift { importer, service: service.clone(), before, after })
}
