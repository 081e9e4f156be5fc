//! Decides which cluster imports from which.

use crate::identity::ClusterId;
use crate::model::endpoint::GatewayAddress;
use crate::model::service::InvalidExportReason;
use crate::name::{ClusterName, Namespace};
use crate::state::{Cluster, Shard, State};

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
    if importer.id == exporter || importer.interest.is_empty() {
        return false;
    }
    // Services are sorted by namespace, so caching the last result checks each namespace only once.
    let mut last_namespace: Option<(&Namespace, bool)> = None;
    state.services_of(exporter).any(|service| {
        let wanted = match last_namespace {
            Some((namespace, wanted)) if *namespace == service.namespace => wanted,
            _ => imports_namespace(importer, &service.namespace),
        };
        last_namespace = Some((&service.namespace, wanted));
        wanted
            && state
                .shard(service, exporter)
                .is_some_and(|s| check_export_visible(s, exporter, importer).is_ok())
    })
}

/// Whether the importer must not dial a gateway address. On Kubernetes, a loopback or link-local address would reach the
/// importer's own node instead of the exporter.
pub(super) fn is_unusable_address(importer: &Cluster, gateway: &GatewayAddress) -> bool {
    importer.uid.is_some() && gateway.is_host_local()
}
