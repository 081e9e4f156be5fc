//! Computes the status of a cluster's own export.

use super::{ViewComputation, check_export_visible, imports_namespace, routing_owner};
use crate::model::service::InvalidExportReason;
use crate::name::ServiceKey;
use crate::reply::{Refusal, RefusalCode};
use crate::state::{Cluster, Shard};
use crate::view::ExportStatus;

pub(super) fn status(
    computation: &ViewComputation<'_>,
    own: &Cluster,
    service: &ServiceKey,
) -> Option<ExportStatus> {
    let state = computation.state();
    let shard = state.shard(service, own.id)?;
    let ready = shard.export.spec.as_ref().map(|_| ()).map_err(|reason| refusal(*reason, service));
    // Compute conflicts over every valid export, even if its importer list hides it from some clusters: the exporters must
    // resolve the conflict.
    let conflicts = match &ready {
        Ok(()) => computation.merged(service).map(|merged| merged.conflicts).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let importers =
        state.interested_in(&service.namespace).filter(|other| admits(shard, own, other, service));
    let importers = importers.map(|other| other.name.clone()).collect();
    let owner = (!shard.export.routing().is_empty()).then(|| routing_owner(state, service)).flatten();
    Some(ExportStatus {
        service: service.clone(),
        ready,
        conflicts,
        importers,
        strict: shard.strict,
        routing_owner: owner.map(|owner| owner.cluster.name.clone()),
    })
}

fn admits(shard: &Shard, own: &Cluster, other: &Cluster, service: &ServiceKey) -> bool {
    other.id != own.id
        && imports_namespace(other, &service.namespace)
        && check_export_visible(shard, own.id, other).is_ok()
}

fn refusal(reason: InvalidExportReason, service: &ServiceKey) -> Refusal {
    let why = match reason {
        InvalidExportReason::NoService => {
            format!("there is no Service {service}, or the agent cannot read it")
        }
        InvalidExportReason::InvalidServiceType => {
            format!("Service {service} has the type ExternalName, which cannot be exported")
        }
    };
    Refusal::new(RefusalCode::Invalid, format!("{}: {why}", reason.reason()))
}
