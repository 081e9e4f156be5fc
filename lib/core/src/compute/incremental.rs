//! Finds the view items that a change can affect, so that cost scales with the change and not with the state.
//!
//! [`affected`] returns a superset that is cheap to compute. A publisher recomputes only those items
//! ([`crate::compute::ViewComputation::item`]) and compares. A property test checks this against the full computation.

use crate::apply::events::{ClusterFact, StateEvents};
use crate::compute::{ViewComputation, check_export_visible, imports_namespace};
use crate::identity::ClusterId;
use crate::name::{Namespace, ServiceKey};
use crate::state::{Cluster, Lease, State};
use crate::view::ViewKey;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The view items that may differ between two states, given the events between them.
///
/// Items of removed clusters are omitted, because their whole view is dropped.
#[must_use]
pub fn affected(before: &State, after: &State, events: &StateEvents) -> BTreeSet<(ClusterId, ViewKey)> {
    let mut reach = AffectedItems {
        before: ViewComputation::new(before),
        after: ViewComputation::new(after),
        suspects: BTreeSet::new(),
        items: BTreeSet::new(),
    };
    for ((service, exporter), event) in &events.shards {
        if event.export { reach.export(service, *exporter) } else { reach.endpoints(service, *exporter) }
    }
    for (cluster, facts) in &events.clusters {
        for fact in facts {
            reach.fact(*cluster, *fact);
        }
    }
    for (reporter, target) in &events.lanes {
        reach.lane(*reporter, *target);
    }
    events.ownership.iter().for_each(|service| reach.ownership(service));
    reach.verdicts();
    reach.items.retain(|(cluster, _)| after.clusters.contains_key(cluster));
    reach.items
}

#[cfg(test)]
mod tests;

struct AffectedItems<'a> {
    before: ViewComputation<'a>,
    after: ViewComputation<'a>,
    /// Clusters whose standing (live, suspect or withdrawn) may have changed.
    suspects: BTreeSet<ClusterId>,
    items: BTreeSet<(ClusterId, ViewKey)>,
}

impl<'a> AffectedItems<'a> {
    fn both(&self) -> [&'a State; 2] {
        [self.before.state(), self.after.state()]
    }

    fn either(&self, id: ClusterId) -> impl Iterator<Item = &'a Arc<Cluster>> {
        self.both().into_iter().filter_map(move |state| state.clusters.get(&id))
    }

    /// Marks the view items affected when only an export's endpoints changed: that service's import in each importer.
    fn endpoints(&mut self, service: &ServiceKey, exporter: ClusterId) {
        self.imports_of(service, exporter);
    }

    /// Marks the view items affected when an export was added, changed or removed.
    fn export(&mut self, service: &ServiceKey, exporter: ClusterId) {
        for cluster in self.after.state().interested_in(&service.namespace) {
            if imports_namespace(cluster, &service.namespace) {
                self.items.insert((cluster.id, ViewKey::Import(service.clone())));
                self.pair(cluster.id, exporter);
            }
        }
        // Recompute the export status of every exporter, since conflicts affect them all. Also mark this exporter's own
        // item, so that a removed export leaves its view.
        self.items.insert((exporter, ViewKey::Export(service.clone())));
        self.statuses(service);
        self.suspects.insert(exporter);
    }

    /// Marks the imports and the export statuses of a service whose owner or retained configuration changed.
    fn ownership(&mut self, service: &ServiceKey) {
        let interested = self.after.state().interested_in(&service.namespace);
        self.items.extend(interested.map(|cluster| (cluster.id, ViewKey::Import(service.clone()))));
        self.statuses(service);
    }

    fn fact(&mut self, cluster: ClusterId, fact: ClusterFact) {
        match fact {
            ClusterFact::Membership => self.membership(cluster),
            ClusterFact::Network => {
                self.exports_of(cluster);
                self.imports_by(cluster);
                self.mark_in_peer_views(cluster);
            }
            ClusterFact::Locality => self.exports_of(cluster),
            ClusterFact::Probes => self.mark_in_peer_views(cluster),
            ClusterFact::Gateways => {
                self.exports_of(cluster);
                self.mark_in_peer_views(cluster);
            }
            ClusterFact::Bundle => self.bundle(cluster),
            ClusterFact::Interest => self.interest(cluster),
            ClusterFact::Lease => self.lease(cluster),
            ClusterFact::Drain => {
                self.mark_in_peer_views(cluster);
                self.mark_peer(cluster, cluster);
            }
        }
    }

    /// Marks the view items affected when a member joined or was removed. Its exports have their own events, which also
    /// cover their importers. This handles the namespaces it imports into and its lane reports on other clusters.
    fn membership(&mut self, id: ClusterId) {
        let namespaces: BTreeSet<Namespace> =
            self.either(id).flat_map(|c| c.interest.iter().cloned()).collect();
        for namespace in &namespaces {
            self.interest_changed(id, namespace);
        }
        for other in self.after.state().clusters.keys().copied().filter(|other| *other != id) {
            self.mark_peer(other, id);
            self.mark_peer(id, other);
        }
        self.lease(id);
    }

    /// Marks the view items affected by a changed trust bundle. Imports depend only on whether a bundle exists. The
    /// cluster's entries in other clusters' views (peer items) carry the bundle's content.
    fn bundle(&mut self, id: ClusterId) {
        let had = |state: &State| state.clusters.get(&id).is_some_and(|cluster| cluster.bundle.is_some());
        let [before, after] = self.both();
        if had(before) != had(after) {
            self.exports_of(id);
        }
        self.mark_in_peer_views(id);
    }

    fn interest(&mut self, id: ClusterId) {
        let [before, after] = self.both();
        let interest = |state: &State| {
            state.clusters.get(&id).map(|cluster| cluster.interest.clone()).unwrap_or_default()
        };
        let (old, new) = (interest(before), interest(after));
        for namespace in old.symmetric_difference(&new) {
            self.interest_changed(id, namespace);
        }
    }

    /// Marks the view items affected when a cluster started or stopped importing into a namespace.
    fn interest_changed(&mut self, id: ClusterId, namespace: &Namespace) {
        for state in self.both() {
            for service in state.services_in(namespace) {
                self.items.insert((id, ViewKey::Import(service.clone())));
                for (exporter, _) in state.shards_of(&service).filter(|(exporter, _)| *exporter != id) {
                    self.items.insert((exporter, ViewKey::Export(service.clone())));
                    self.pair(id, exporter);
                    self.suspects.insert(exporter);
                }
            }
        }
    }

    /// Handles a changed lease. It may change the standing (live, suspect or withdrawn) of its cluster, and of the clusters
    /// whose reachability that cluster reports.
    fn lease(&mut self, id: ClusterId) {
        self.suspects.insert(id);
        let targets: Vec<ClusterId> =
            self.either(id).flat_map(|cluster| cluster.lanes.keys().copied()).collect();
        self.suspects.extend(targets);
    }

    /// Handles a changed lane verdict (whether one cluster's health checks reach another). It affects the reporting
    /// cluster's imports from the probed cluster, and possibly whether the probed cluster is withdrawn.
    fn lane(&mut self, reporter: ClusterId, target: ClusterId) {
        let verdict = |state: &State| {
            let lane = state.clusters.get(&reporter)?.lanes.get(&target)?;
            Some(lane.verdict)
        };
        let [before, after] = self.both();
        if verdict(before) == verdict(after) {
            return;
        }
        self.suspects.insert(target);
        if let Some(cluster) = after.clusters.get(&reporter) {
            self.imports_from(cluster, target);
        }
    }

    /// For each cluster whose standing (live, suspect or withdrawn) changed, marks the affected view items of every cluster
    /// that imports from or exports to it.
    fn verdicts(&mut self) {
        for id in std::mem::take(&mut self.suspects) {
            if self.standing_may_change(id) && self.before.standing(id) != self.after.standing(id) {
                self.exports_of(id);
                self.mark_in_peer_views(id);
            }
        }
    }

    /// Whether a cluster's standing (live, suspect or withdrawn) can differ between the two states. Other clusters' health
    /// check reports affect it only if its lease is not live.
    fn standing_may_change(&self, id: ClusterId) -> bool {
        let live =
            |state: &State| matches!(state.clusters.get(&id).map(|c| c.lease), Some(Lease::Live { .. }));
        let [before, after] = self.both();
        !(live(before) && live(after))
    }

    /// Marks for recomputation the imports of all services of this exporter, in every importer's view.
    fn exports_of(&mut self, exporter: ClusterId) {
        let services: Vec<ServiceKey> = self.after.state().services_of(exporter).cloned().collect();
        for service in &services {
            self.imports_of(service, exporter);
        }
    }

    /// Marks for recomputation the import of one service of this exporter, in every importer's view.
    fn imports_of(&mut self, service: &ServiceKey, exporter: ClusterId) {
        let state = self.after.state();
        let Some(shard) = state.shard(service, exporter) else { return };
        for cluster in state.interested_in(&service.namespace) {
            if imports_namespace(cluster, &service.namespace)
                && check_export_visible(shard, exporter, cluster).is_ok()
            {
                self.items.insert((cluster.id, ViewKey::Import(service.clone())));
            }
        }
    }

    /// Marks for recomputation all imports in a cluster's view.
    fn imports_by(&mut self, id: ClusterId) {
        let state = self.after.state();
        let Some(cluster) = state.clusters.get(&id) else { return };
        for namespace in cluster.interest.iter().filter(|namespace| imports_namespace(cluster, namespace)) {
            let services = state.services_in(namespace);
            self.items.extend(services.into_iter().map(|service| (id, ViewKey::Import(service))));
        }
    }

    /// Marks for recomputation one cluster's imports of the services that another exports.
    fn imports_from(&mut self, importer: &Cluster, exporter: ClusterId) {
        let state = self.after.state();
        for service in
            state.services_of(exporter).filter(|service| imports_namespace(importer, &service.namespace))
        {
            self.items.insert((importer.id, ViewKey::Import(service.clone())));
        }
    }

    fn statuses(&mut self, service: &ServiceKey) {
        for (exporter, _) in self.after.state().shards_of(service) {
            self.items.insert((exporter, ViewKey::Export(service.clone())));
        }
    }

    /// Marks for recomputation the entry about this cluster (its peer item) in the view of every cluster that imports from
    /// or exports to it.
    fn mark_in_peer_views(&mut self, id: ClusterId) {
        for other in self.after.state().clusters.keys().copied().filter(|other| *other != id) {
            if related(&self.before, id, other) || related(&self.after, id, other) {
                self.mark_peer(other, id);
            }
        }
    }

    /// If one cluster started or stopped importing from the other, marks for recomputation each one's entry (peer item) in
    /// the other's view.
    fn pair(&mut self, importer: ClusterId, exporter: ClusterId) {
        if imports(&self.before, importer, exporter) != imports(&self.after, importer, exporter) {
            self.mark_peer(importer, exporter);
            self.mark_peer(exporter, importer);
        }
    }

    fn mark_peer(&mut self, viewer: ClusterId, peer: ClusterId) {
        let names: Vec<_> = self.either(peer).map(|cluster| cluster.name.clone()).collect();
        self.items.extend(names.into_iter().map(|name| (viewer, ViewKey::Peer(name))));
    }
}

fn related(computation: &ViewComputation<'_>, a: ClusterId, b: ClusterId) -> bool {
    imports(computation, a, b) || imports(computation, b, a)
}

fn imports(computation: &ViewComputation<'_>, importer: ClusterId, exporter: ClusterId) -> bool {
    computation
        .state()
        .clusters
        .get(&importer)
        .is_some_and(|cluster| computation.imports_from(cluster, exporter))
}
