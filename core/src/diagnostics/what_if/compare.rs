//! Compares a simulated state with the real one, to find the callers whose traffic would move.

use super::Supposed;
use crate::apply::events::ClusterFact;
use crate::compute::Computation;
use crate::compute::incremental::affected;
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use crate::state::State;
use crate::view::ViewKey;
use std::collections::{BTreeMap, BTreeSet};

/// The result of a what-if comparison.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Difference {
    /// The traffic shifts: lost services first, then by service and cluster.
    pub shifts: Vec<Shift>,
    /// The number of possibly affected imports that were not checked.
    pub left: usize,
}

/// A change in where one cluster's callers of a service would go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shift {
    /// The callers' cluster.
    pub importer: ClusterName,
    /// The called service.
    pub service: ServiceKey,
    /// The currently preferred clusters. Empty if the service is unreachable.
    pub before: BTreeSet<ClusterName>,
    /// The preferred clusters in the simulation.
    pub after: BTreeSet<ClusterName>,
}

impl Shift {
    /// Whether the callers would lose the service.
    #[must_use]
    pub fn loses(&self) -> bool {
        self.after.is_empty()
    }
}

/// Compares a simulated state with the real one. Checks at most `max` imports, starting with the services that have the
/// fewest exporters left. Callers in clusters assumed to be down are ignored.
#[must_use]
pub fn compare(state: &State, supposed: &Supposed, most: usize) -> Difference {
    let mut services: Vec<(usize, ServiceKey, BTreeSet<ClusterId>)> = imports(state, supposed)
        .into_iter()
        .map(|(service, importers)| (serving(supposed, &service), service, importers))
        .collect();
    services.sort();
    let all: usize = services.iter().map(|(.., importers)| importers.len()).sum();
    let (now, then) = (Computation::new(state), supposed.computation());
    let mut shifts = Vec::new();
    let pairs = services.iter().flat_map(|(_, service, ids)| ids.iter().map(move |id| (service, *id)));
    for (service, id) in pairs.take(most) {
        shifts.extend(shift(&now, &then, service, id));
    }
    shifts
        .sort_by_cached_key(|shift: &Shift| (!shift.loses(), shift.service.clone(), shift.importer.clone()));
    Difference { shifts, left: all.saturating_sub(most) }
}

/// The imports that may differ, by service.
fn imports(state: &State, supposed: &Supposed) -> BTreeMap<ServiceKey, BTreeSet<ClusterId>> {
    let (after, events) = (&supposed.state, &supposed.events);
    let mut imports: BTreeMap<ServiceKey, BTreeSet<ClusterId>> = BTreeMap::new();
    for (id, key) in affected(state, after, events) {
        if let ViewKey::Import(service) = key {
            imports.entry(service).or_default().insert(id);
        }
    }
    // Some clients leave their cluster through its own gateways. The view does not show that, so `affected` misses these
    // imports.
    let doors = events.clusters.iter().filter(|(_, facts)| facts.contains(&ClusterFact::Gateways));
    for cluster in doors.filter_map(|(id, _)| after.clusters.get(id)) {
        for service in cluster.interest.iter().flat_map(|namespace| after.services_in(namespace)) {
            imports.entry(service).or_default().insert(cluster.id);
        }
    }
    for importers in imports.values_mut() {
        importers.retain(|id| !supposed.down.contains(id));
    }
    imports
}

/// The number of clusters that would still have a ready endpoint of a service.
fn serving(supposed: &Supposed, service: &ServiceKey) -> usize {
    let shards = supposed.state.shards_of(service).filter(|(id, _)| !supposed.down.contains(id));
    shards.filter(|(_, shard)| shard.endpoints.values().any(|endpoint| endpoint.ready)).count()
}

fn shift(
    now: &Computation<'_>,
    then: &Computation<'_>,
    service: &ServiceKey,
    id: ClusterId,
) -> Option<Shift> {
    let called = |computation: &Computation<'_>| {
        let importer = computation.state().clusters.get(&id);
        importer.map(|importer| computation.called(importer, service)).unwrap_or_default()
    };
    let (before, after) = (called(now), called(then));
    let importer = then.state().clusters.get(&id)?.name.clone();
    (before != after).then(|| Shift { importer, service: service.clone(), before, after })
}
