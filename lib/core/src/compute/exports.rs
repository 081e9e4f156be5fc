//! Computes the status of a cluster's own export.

use super::{ViewComputation, check_export_visible, imports_namespace};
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
    let config = state.service_config(service);
    let ready = shard.export.spec.as_ref().map_err(|reason| refusal(*reason, service)).and_then(|spec| {
        let missing = spec.protection.missing_policy(config.required_policy());
        missing.map_or(Ok(()), |policy| Err(missing_policy(policy, service)))
    });
    // Compute conflicts over every valid export, even if its importer list hides it from some clusters: the exporters must
    // resolve the conflict.
    let conflicts = match &shard.export.spec {
        Ok(_) => computation.merged(service).map(|merged| merged.conflicts).unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    let importers = state
        .interested_in(&service.namespace)
        .filter(|other| ready.is_ok() && admits(shard, own, other, service));
    let importers = importers.map(|other| other.name.clone()).collect();
    let objects = shard.export.routing();
    let owner = config.owner.filter(|_| !objects.is_empty());
    Some(ExportStatus {
        service: service.clone(),
        ready,
        conflicts,
        importers,
        strict: shard.strict,
        routing_owner: owner.map(|owner| owner.cluster.name.clone()),
        is_routing_in_force: owner.is_some() && objects.iter().all(|object| config.includes(object)),
        required_policy: config.required_policy().map(str::to_owned),
    })
}

fn admits(shard: &Shard, own: &Cluster, other: &Cluster, service: &ServiceKey) -> bool {
    other.id != own.id
        && imports_namespace(other, &service.namespace)
        && check_export_visible(shard, own.id, other).is_ok()
}

fn missing_policy(policy: &str, service: &ServiceKey) -> Refusal {
    let why = format!(
        "MissingPolicy: {service} requires the AccessPolicy {policy:?}, so this cluster gets no calls until it has a valid one of that \
         name, in Enforce mode, that selects all pods of the Service. An agent before 0.5 cannot report its policies"
    );
    Refusal::new(RefusalCode::Forbidden, why)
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
