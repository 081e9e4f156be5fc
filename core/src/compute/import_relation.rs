//! Decides which cluster imports from which.

use crate::identity::ClusterId;
use crate::model::endpoint::GatewayAddress;
use crate::model::service::Invalid;
use crate::name::{ClusterName, Namespace};
use crate::state::{Cluster, Shard, State};

/// Why an export is not visible to an importer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Uncounted {
    Invalid(Invalid),
    NotAdmitted,
}

impl Uncounted {
    pub(super) fn sentence(&self, exporter: &ClusterName, importer: &ClusterName) -> String {
        match self {
            Uncounted::Invalid(reason @ Invalid::NoService) => format!(
                "the export is not valid ({}): cluster {exporter} has no Service with that name; create it, or remove \
                 the ServiceExport",
                reason.reason()
            ),
            Uncounted::Invalid(reason @ Invalid::InvalidServiceType) => format!(
                "the export is not valid ({}): the Service in cluster {exporter} has the type ExternalName; change its \
                 type, or remove the ServiceExport",
                reason.reason()
            ),
            Uncounted::NotAdmitted => {
                format!(
                    "cluster {exporter} exports it only to certain clusters, and {importer} is not one of them"
                )
            }
        }
    }
}

/// Whether a cluster imports into a namespace: the cluster has the namespace, and its import grant covers it.
pub(crate) fn wants(importer: &Cluster, namespace: &Namespace) -> bool {
    importer.interest.contains(namespace) && importer.imports.covers(namespace)
}

/// Checks that an export is visible to an importer. A cluster always sees its own exports.
pub(crate) fn counts(shard: &Shard, exporter: ClusterId, importer: &Cluster) -> Result<(), Uncounted> {
    if let Err(reason) = &shard.export.spec {
        return Err(Uncounted::Invalid(*reason));
    }
    match &shard.export.importers {
        Some(names) if exporter != importer.id && !names.contains(&importer.name) => {
            Err(Uncounted::NotAdmitted)
        }
        _ => Ok(()),
    }
}

/// Whether `importer` imports anything from `exporter`, another cluster.
pub(crate) fn imports_from(state: &State, importer: &Cluster, exporter: ClusterId) -> bool {
    if importer.id == exporter || importer.interest.is_empty() {
        return false;
    }
    // Services are sorted, so each namespace is checked once.
    let mut judged: Option<(&Namespace, bool)> = None;
    state.services_of(exporter).any(|service| {
        let wanted = match judged {
            Some((namespace, wanted)) if *namespace == service.namespace => wanted,
            _ => wants(importer, &service.namespace),
        };
        judged = Some((&service.namespace, wanted));
        wanted && state.shard(service, exporter).is_some_and(|s| counts(s, exporter, importer).is_ok())
    })
}

/// Whether the importer must not dial a gateway address. On Kubernetes, a loopback or link-local address would reach the
/// importer's own node, whatever the exporter meant.
pub(super) fn shuns(importer: &Cluster, gateway: &GatewayAddress) -> bool {
    importer.uid.is_some() && gateway.is_of_machine()
}
