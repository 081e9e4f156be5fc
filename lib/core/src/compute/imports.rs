//! Merges exports into one import, and reports their conflicts (KEP-1645).

use super::{conflicts, ports};
use crate::identity::ClusterId;
use crate::model::service::{Export, ExportSpec, IpFamily};
use crate::name::{ClusterName, ServiceKey};
use crate::state::{Shard, State};
use crate::view::Conflict;
use std::collections::BTreeSet;

/// The result of merging the exports of one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergedExport {
    /// The merged properties that importers see.
    pub spec: ExportSpec,
    /// The cluster of the oldest export, whose properties win.
    pub oldest: ClusterName,
    /// All clusters with a valid export of the service.
    pub clusters: BTreeSet<ClusterName>,
    /// The conflicts between the service's exports. Each conflict applies to all of the merged exports.
    pub conflicts: Vec<Conflict>,
}

/// A valid export to merge, with its cluster's name.
pub(super) type ValidExport<'a> = (&'a ClusterName, &'a ExportSpec);

/// Merges those exports of a service that the filter `counted` accepts, oldest first. `None` if none is valid.
pub(super) fn merge_all(
    state: &State,
    service: &ServiceKey,
    counted: impl Fn(ClusterId, &Shard) -> bool,
) -> Option<MergedExport> {
    let shards = state.shards_of(service).filter(|(id, shard)| counted(*id, shard));
    let mut exports: Vec<(u64, &ClusterName, &Export)> = shards
        .filter_map(|(id, shard)| Some((shard.observed, &state.clusters.get(&id)?.name, &*shard.export)))
        .collect();
    exports.sort_by_key(|(observed, name, _)| (*observed, *name));
    let exports: Vec<_> = exports.into_iter().map(|(_, name, export)| (name, export)).collect();
    merge(&exports)
}

/// Merges the exports of one service, oldest first. Invalid exports are ignored. Returns `None` if none is valid.
#[must_use]
pub fn merge(exports: &[(&ClusterName, &Export)]) -> Option<MergedExport> {
    let valid_exports: Vec<ValidExport<'_>> =
        exports.iter().filter_map(|(name, export)| Some((*name, export.spec.as_ref().ok()?))).collect();
    let (oldest, first) = *valid_exports.first()?;
    let spec = ExportSpec {
        ports: ports::union(valid_exports.iter().map(|(_, spec)| spec.ports.as_slice())),
        ip_families: families(&valid_exports).map(|(_, families)| families.to_vec()).unwrap_or_default(),
        ..first.clone()
    };
    let conflicts = conflicts::conflicts(&valid_exports, &spec);
    let clusters = valid_exports.iter().map(|(name, _)| (*name).clone()).collect();
    Some(MergedExport { spec, oldest: oldest.clone(), clusters, conflicts })
}

/// The IP families of the oldest export, in its order. They determine the import's addresses, and a newer export removes
/// none. An export without families (no endpoint yet) is skipped.
pub(super) fn families<'a>(valid_exports: &[ValidExport<'a>]) -> Option<(&'a ClusterName, &'a [IpFamily])> {
    let oldest = valid_exports.iter().find(|(_, spec)| !spec.ip_families.is_empty())?;
    Some((oldest.0, &oldest.1.ip_families))
}
