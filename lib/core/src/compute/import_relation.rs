//! Decides which cluster imports from which.

use crate::identity::ClusterId;
use crate::model::endpoint::GatewayAddress;
use crate::model::service::InvalidExportReason;
use crate::name::{ClusterName, Namespace, ServiceKey};
use crate::state::{Cluster, Shard, State};
use std::collections::BTreeMap;

/// Why an export is not visible to an importer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ExportExclusion {
    Invalid(InvalidExportReason),
    NotAdmitted,
}

impl ExportExclusion {
    pub(super) fn message(&self, exporter: &ClusterName, importer: &ClusterName) -> String {
        match self {
            ExportExclusion::Invalid(reason @ InvalidExportReason::NoService) => format!(
                "the export is not valid ({}): cluster {exporter} has no Service with that name; create it, or remove \
                 the ServiceExport",
                reason.reason()
            ),
            ExportExclusion::Invalid(reason @ InvalidExportReason::InvalidServiceType) => format!(
                "the export is not valid ({}): the Service in cluster {exporter} has the type ExternalName; change its \
                 type, or remove the ServiceExport",
                reason.reason()
            ),
            ExportExclusion::NotAdmitted => {
                format!(
                    "cluster {exporter} exports it only to certain clusters, and {importer} is not one of them"
                )
            }
        }
    }
}

/// Whether a cluster imports into a namespace: the cluster has the namespace, and its import grant covers it.
pub(crate) fn imports_namespace(importer: &Cluster, namespace: &Namespace) -> bool {
    importer.interest.contains(namespace) && importer.imports.covers(namespace)
}

/// Checks that an export is visible to an importer. A cluster always sees its own exports.
pub(crate) fn check_export_visible(
    shard: &Shard,
    exporter: ClusterId,
    importer: &Cluster,
) -> Result<(), ExportExclusion> {
    if let Err(reason) = &shard.export.spec {
        return Err(ExportExclusion::Invalid(*reason));
    }
    match &shard.export.importers {
        Some(names) if exporter != importer.id && !names.contains(&importer.name) => {
            Err(ExportExclusion::NotAdmitted)
        }
        _ => Ok(()),
    }
}

/// Whether `importer` imports anything from `exporter`, another cluster.
pub(crate) fn imports_from(state: &State, importer: &Cluster, exporter: ClusterId) -> bool {
    // Intersect the two sorted lists of namespaces, and skip ahead in each.
    let mut wanted = importer.interest.first().filter(|_| importer.id != exporter);
    while let Some(namespace) = wanted {
        let mut services = state.services_from(exporter, ServiceKey::first_of(namespace)).peekable();
        let Some(next) = services.peek().map(|service| &service.namespace) else { break };
        let services = services.take_while(|service| service.namespace == *namespace);
        if imports_any(state, importer, exporter, services) {
            return true;
        }
        wanted = importer.interest.range(next..).find(|later| *later != namespace);
    }
    false
}

/// The other clusters that import anything from `exporter`, in ID order. Cheaper than asking [`imports_from`] about each.
pub(super) fn importers_of(state: &State, exporter: ClusterId) -> impl Iterator<Item = &Cluster> {
    let services: Vec<&ServiceKey> = state.services_of(exporter).collect();
    let mut importers: BTreeMap<ClusterId, &Cluster> = BTreeMap::new();
    for services in services.chunk_by(|one, other| one.namespace == other.namespace) {
        if importers.len() + 1 == state.clusters.len() {
            break;
        }
        for importer in state.interested_in(&services[0].namespace) {
            let is_new = importer.id != exporter && !importers.contains_key(&importer.id);
            if is_new && imports_any(state, importer, exporter, services.iter().copied()) {
                importers.insert(importer.id, importer);
            }
        }
    }
    importers.into_values()
}

/// Whether `importer` imports one of these services from `exporter`.
fn imports_any<'a>(
    state: &State,
    importer: &Cluster,
    exporter: ClusterId,
    services: impl Iterator<Item = &'a ServiceKey>,
) -> bool {
    let granted = services.filter(|service| imports_namespace(importer, &service.namespace));
    let mut shards = granted.filter_map(|service| state.shard(service, exporter));
    shards.any(|shard| check_export_visible(shard, exporter, importer).is_ok())
}

/// Whether the importer must not dial a gateway address. On Kubernetes, a loopback or link-local address would reach the
/// importer's own node instead of the exporter.
pub(super) fn is_unusable_address(importer: &Cluster, gateway: &GatewayAddress) -> bool {
    importer.uid.is_some() && gateway.is_host_local()
}
