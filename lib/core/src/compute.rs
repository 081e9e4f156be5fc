//! Pure computation of a cluster's view and report from the state.
//!
//! A view is a map of items, each computed independently. `explain`, the full view and the incremental path share the same
//! candidate selection, so an explanation cannot disagree with the data plane.

mod candidates;
mod conflicts;
mod endpoints;
mod exports;
mod gateway_weights;
mod import_relation;
mod importable;
mod imports;
pub mod incremental;
pub mod liveness;
mod peers;
mod ports;
pub mod reachability;
pub mod report;
mod routing;
#[cfg(test)]
mod tests;

pub(crate) use candidates::effective_locality;
pub use endpoints::local_candidates;
pub(crate) use import_relation::{check_export_visible, imports_from, imports_namespace};
pub use importable::ImportCounter;
pub use imports::{MergedExport, merge};
pub use routing::RoutingOwnerChange;

use crate::identity::ClusterId;
use crate::model::service::{FailoverPriority, TrafficPolicy};
use crate::name::{ClusterName, ServiceKey};
use crate::state::{Cluster, State};
use crate::view::{Standing, View, ViewItem, ViewKey};
use import_relation::importers_of;
use reachability::{ClientGroup, access};
use report::{NotImportedReason, ServiceReport, ViewExplanation};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Computes views over one state, and caches what many view items share: each cluster's standing (live, suspect or
/// withdrawn) and which cluster imports from which.
///
/// Create one for each batch of view items of one revision. It lives as long as it borrows the state.
#[derive(Debug)]
pub struct ViewComputation<'a> {
    state: &'a State,
    standings: RefCell<BTreeMap<ClusterId, Standing>>,
    relations: RefCell<BTreeMap<(ClusterId, ClusterId), bool>>,
}

impl<'a> ViewComputation<'a> {
    /// Creates a view computation over the replicated state, with empty caches.
    #[must_use]
    pub fn new(state: &'a State) -> Self {
        ViewComputation { state, standings: RefCell::default(), relations: RefCell::default() }
    }

    /// Creates a view computation in which `standings` override whether clusters count as live, suspect or withdrawn.
    pub fn with_standings(state: &'a State, standings: BTreeMap<ClusterId, Standing>) -> Self {
        ViewComputation { standings: RefCell::new(standings), ..ViewComputation::new(state) }
    }

    /// The state from which views are computed.
    #[must_use]
    pub fn state(&self) -> &'a State {
        self.state
    }

    /// The whole view of a cluster. Empty for a non-member.
    #[must_use]
    pub fn view(&self, cluster: ClusterId) -> View {
        let keys = self.keys(cluster);
        self.cache_relations(cluster, &keys);
        let items = keys.into_iter();
        View { items: items.filter_map(|key| Some((key.clone(), self.item(cluster, &key)?))).collect() }
    }

    /// One item of a cluster's view; `None` where the view has no such item.
    #[must_use]
    pub fn item(&self, cluster: ClusterId, key: &ViewKey) -> Option<ViewItem> {
        let cluster = self.state.clusters.get(&cluster)?;
        Some(match key {
            ViewKey::Import(service) => {
                ViewItem::Import(Arc::new(candidates::import(self, cluster, service)?))
            }
            ViewKey::Export(service) => ViewItem::Export(Arc::new(exports::status(self, cluster, service)?)),
            ViewKey::Peer(name) => ViewItem::Peer(Arc::new(peers::peer(self, cluster, name)?)),
        })
    }

    /// Whether a cluster's view has an import of this service. Much cheaper than computing the import.
    #[must_use]
    pub fn imports(&self, cluster: ClusterId, service: &ServiceKey) -> bool {
        let cluster = self.state.clusters.get(&cluster);
        cluster.is_some_and(|cluster| importable::imports(self.state, cluster, service))
    }

    /// Why a cluster does not import a service. `None` if it does, or is not a member. Much cheaper than `explain`.
    #[must_use]
    pub fn not_imported(&self, importer: ClusterId, service: &ServiceKey) -> Option<NotImportedReason> {
        let importer = self.state.clusters.get(&importer)?;
        let mut shards = self.state.shards_of(service);
        let exported =
            shards.any(|(exporter, shard)| check_export_visible(shard, exporter, importer).is_ok());
        candidates::not_imported(importer, service, exported)
    }

    /// Merges all valid exports of a service, ignoring importer lists. `None` if there are none.
    #[must_use]
    pub fn merged(&self, service: &ServiceKey) -> Option<MergedExport> {
        imports::merge_all(self.state, service, |_, _| true)
    }

    /// Explains a cluster's candidates for a service. `None` if the cluster is not a member.
    #[must_use]
    pub fn explain(&self, importer: ClusterId, service: &ServiceKey) -> Option<ServiceReport> {
        Some(candidates::report(self, self.state.clusters.get(&importer)?, service))
    }

    /// The `explain` report of every exported service, for one importing cluster. Empty for a non-member.
    #[must_use]
    pub fn report(&self, importer: ClusterId) -> ViewExplanation {
        let services = self.state.services();
        let reports =
            services.filter_map(|service| Some((service.clone(), self.explain(importer, service)?)));
        ViewExplanation { services: reports.collect() }
    }

    /// The clusters that the importer's callers try first for a service, among those that some client can reach. With zone
    /// preference, each caller's zone decides which of these clusters is nearest.
    pub fn preferred_clusters(&self, importer: &Cluster, service: &ServiceKey) -> BTreeSet<ClusterName> {
        let Some(import) = candidates::import(self, importer, service) else { return BTreeSet::new() };
        let environment = candidates::reach_context(self.state, importer, &import);
        let traffic = TrafficPolicy::from_annotations(&import.annotations).unwrap_or_default();
        let mut first: (FailoverPriority, BTreeSet<ClusterName>) = (FailoverPriority::Last, BTreeSet::new());
        for candidate in &import.candidates {
            if matches!(
                access(&import, candidate, &environment).gap(environment.dataplane),
                Some((ClientGroup::All, _))
            ) {
                continue;
            }
            let turn = traffic.priority(candidate.tier, true);
            let turn = if candidate.draining { turn.of_draining() } else { turn };
            if turn < first.0 {
                first = (turn, BTreeSet::new());
            }
            if turn == first.0 {
                first.1.insert(candidate.cluster.clone());
            }
        }
        first.1
    }

    /// All keys that a cluster's view may contain.
    fn keys(&self, cluster: ClusterId) -> BTreeSet<ViewKey> {
        let Some(own) = self.state.clusters.get(&cluster) else { return BTreeSet::new() };
        let namespaces = own.interest.iter().filter(|namespace| imports_namespace(own, namespace));
        let imports = namespaces.flat_map(|namespace| self.state.services_in(namespace)).map(ViewKey::Import);
        let exports = self.state.services_of(cluster).cloned().map(ViewKey::Export);
        let peers = self.state.by_name.keys().cloned().map(ViewKey::Peer);
        imports.chain(exports).chain(peers).collect()
    }

    /// Fills the relation cache for one cluster in one pass, which is cheaper than asking about each pair.
    fn cache_relations(&self, cluster: ClusterId, keys: &BTreeSet<ViewKey>) {
        let importers: BTreeSet<ClusterId> =
            importers_of(self.state, cluster).map(|importer| importer.id).collect();
        let mut may_export = BTreeSet::new();
        for key in keys {
            if let ViewKey::Import(service) = key {
                may_export.extend(self.state.shards_of(service).map(|(exporter, _)| exporter));
            }
        }
        let mut relations = self.relations.borrow_mut();
        for other in self.state.clusters.keys() {
            relations.insert((*other, cluster), importers.contains(other));
            if !may_export.contains(other) {
                relations.insert((cluster, *other), false);
            }
        }
    }

    /// A cluster's standing (live, suspect or withdrawn), cached for this computation.
    #[must_use]
    pub fn standing(&self, cluster: ClusterId) -> Standing {
        if let Some(cached) = self.standings.borrow().get(&cluster) {
            return *cached;
        }
        let standing = liveness::standing(self.state, cluster);
        self.standings.borrow_mut().insert(cluster, standing);
        standing
    }

    /// Whether one cluster imports anything from another.
    pub(crate) fn imports_from(&self, importer: &Cluster, exporter: ClusterId) -> bool {
        let pair = (importer.id, exporter);
        if let Some(cached) = self.relations.borrow().get(&pair) {
            return *cached;
        }
        let related = imports_from(self.state, importer, exporter);
        self.relations.borrow_mut().insert(pair, related);
        related
    }
}

/// The whole view of a cluster, with the report on every exported service. Empty for a non-member.
#[must_use]
pub fn compute(state: &State, cluster: ClusterId) -> (View, ViewExplanation) {
    let computation = ViewComputation::new(state);
    (computation.view(cluster), computation.report(cluster))
}

/// One item of a cluster's view. For many items of one state use [`ViewComputation`].
#[must_use]
pub fn compute_item(state: &State, cluster: ClusterId, key: &ViewKey) -> Option<ViewItem> {
    ViewComputation::new(state).item(cluster, key)
}

/// Explains a cluster's candidates for a service. `None` if the importer is not a member.
#[must_use]
pub fn explain(state: &State, importer: ClusterId, service: &ServiceKey) -> Option<ServiceReport> {
    ViewComputation::new(state).explain(importer, service)
}
