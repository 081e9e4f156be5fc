//! Which callers would go elsewhere.

use super::Supposed;
use crate::apply::events::ClusterFact;
use crate::compute::Computation;
use crate::compute::incremental::affected;
use crate::identity::ClusterId;
use crate::name::{ClusterName, ServiceKey};
use crate::state::State;
use crate::view::ViewKey;
use std::collections::{BTreeMap, BTreeSet};

/// What would be different.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Difference {
    /// The callers that would go elsewhere: first those that would lose a service, then by service and cluster.
    pub shifts: Vec<Shift>,
    /// How many imports may differ too, and were not looked at.
    pub left: usize,
}

/// The callers of a service in one cluster, which would go elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shift {
    /// Where the callers are.
    pub importer: ClusterName,
    /// Whom they call.
    pub service: ServiceKey,
    /// The clusters that they go to first as things are; none where they can not call the service.
    pub before: BTreeSet<ClusterName>,
    /// The clusters that they would go to first.
    pub after: BTreeSet<ClusterName>,
}

impl Shift {
    /// Whether they would lose the service.
    #[must_use]
    pub fn loses(&self) -> bool {
        self.after.is_empty()
    }
}

/// What is different in a supposed state. At most so many imports are looked at, those of services with the fewest exporters left
/// first. Callers in clusters that are supposed to be down do not count.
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
    // Some clients leave their cluster through its own gateways. Its view does not say so, so nothing else names these imports.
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

/// How many clusters would still have a ready endpoint of a service.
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
