//! Computes the status of a cluster's own export.

use super::{Computation, counts, wants};
use crate::model::service::Invalid;
use crate::name::ServiceKey;
use crate::reply::{Refusal, RefusalCode};
use crate::state::{Cluster, Shard};
use crate::view::ExportStatus;

pub(super) fn status(
    computation: &Computation<'_>,
    own: &Cluster,
    service: &ServiceKey,
) -> Option<ExportStatus> {
    let state = computation.state();
    let shard = state.shard(service, own.id)?;
    let ready = shard.export.spec.as_ref().map(|_| ()).map_err(|reason| refusal(*reason, service));
    // Every valid export takes part, regardless of importer lists: the exporters must resolve the conflict.
    let conflicts = match &ready {
        Ok(()) => computation.merged(service).map(|merged| merged.conflicts).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let importers = state.clusters.values().filter(|other| admits(shard, own, other, service));
    let importers = importers.map(|other| other.name.clone()).collect();
    Some(ExportStatus { service: service.clone(), ready, conflicts, importers, strict: shard.strict })
}

fn admits(shard: &Shard, own: &Cluster, other: &Cluster, service: &ServiceKey) -> bool {
    other.id != own.id && wants(other, &service.namespace) && counts(shard, own.id, other).is_ok()
}

fn refusal(reason: Invalid, service: &ServiceKey) -> Refusal {
    let why = match reason {
        Invalid::NoService => format!("there is no Service {service}, or the agent cannot read it"),
        Invalid::InvalidServiceType => {
            format!("Service {service} has the type ExternalName, which cannot be exported")
        }
    };
    Refusal::new(RefusalCode::Invalid, format!("{}: {why}", reason.reason()))
}
