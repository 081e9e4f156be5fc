//! Counts and lists imports without computing views.

use super::{check_export_visible, imports_namespace};
use crate::identity::ClusterId;
use crate::name::{Namespace, ServiceKey};
use crate::state::{Cluster, Shard, State};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Whether the view of a cluster has an import of a service.
pub(super) fn imports(state: &State, importer: &Cluster, service: &ServiceKey) -> bool {
    imports_namespace(importer, &service.namespace)
        && state.shards_of(service).any(|(exporter, shard)| is_counted(exporter, shard, importer))
}

fn is_counted(exporter: ClusterId, shard: &Shard, importer: &Cluster) -> bool {
    check_export_visible(shard, exporter, importer).is_ok()
}

/// Counts the imports of many clusters. It scans each imported namespace once.
#[derive(Debug)]
pub struct ImportCounter<'a> {
    state: &'a State,
    namespaces: RefCell<BTreeMap<Namespace, NamespaceServices<'a>>>,
}

/// The exported services of one namespace.
#[derive(Debug, Default)]
struct NamespaceServices<'a> {
    /// The number of services that any cluster may import.
    open: usize,
    /// The exports of each service that not every cluster may import, because they are invalid or restricted to certain
    /// clusters.
    others: Vec<Vec<(ClusterId, &'a Shard)>>,
}

impl<'a> NamespaceServices<'a> {
    fn of(state: &'a State, namespace: &Namespace) -> Self {
        let mut services = NamespaceServices::default();
        let is_open = |shard: &Shard| shard.export.spec.is_ok() && shard.export.importers.is_none();
        let shards: Vec<_> = state.shards_in(namespace).collect();
        for exports in shards.chunk_by(|one, other| one.0 == other.0) {
            if exports.iter().any(|(_, _, shard)| is_open(shard)) {
                services.open += 1;
            } else {
                services
                    .others
                    .push(exports.iter().map(|(_, exporter, shard)| (*exporter, *shard)).collect());
            }
        }
        services
    }
}

impl<'a> ImportCounter<'a> {
    /// Creates a counter over the replicated state.
    #[must_use]
    pub fn of(state: &'a State) -> Self {
        ImportCounter { state, namespaces: RefCell::default() }
    }

    /// How many services a cluster imports.
    #[must_use]
    pub fn count(&self, importer: &Cluster) -> usize {
        let (mut imports, mut scanned) = (0, self.namespaces.borrow_mut());
        for namespace in importer.interest.iter().filter(|namespace| imports_namespace(importer, namespace)) {
            let services = scanned
                .entry(namespace.clone())
                .or_insert_with(|| NamespaceServices::of(self.state, namespace));
            let others = services.others.iter().filter(|exports| {
                exports.iter().any(|(exporter, shard)| is_counted(*exporter, shard, importer))
            });
            imports += services.open + others.count();
        }
        imports
    }
}
