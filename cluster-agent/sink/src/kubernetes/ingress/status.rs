//! Joins the translated statuses with the state of the Gateways' Services and Deployments.

use super::programmed::WorkloadStatus;
use crate::ingress_changes::changed_statuses;
use crate::kubernetes::status_writer::{StatusPatch, StatusSnapshot, StatusUpdate};
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_ingress::output::ObjectStatus;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::ingress_status::render;
use sealane_trust::clock;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct IngressStatuses {
    pub(super) state: Option<Arc<IngressState>>,
    pub(super) workloads: BTreeMap<ObjectName, WorkloadStatus>,
}

impl StatusSnapshot for IngressStatuses {
    type Key = (IngressKind, ObjectName);

    fn changed_since(&self, before: &Self) -> BTreeSet<Self::Key> {
        let mut changed = changed_statuses(before.state.as_deref(), self.state.as_deref());
        let workloads = self.workloads.iter().filter(|(name, now)| before.workloads.get(*name) != Some(*now));
        changed.extend(workloads.map(|(name, _)| (IngressKind::Gateway, name.clone())));
        changed
    }

    fn patch(&self, key: &Self::Key) -> Option<StatusPatch<'_>> {
        let (state, (kind, name)) = (self.state.as_ref()?, key);
        let object = state.objects.get(*kind, name)?;
        let mut status = match state.translation.statuses.get(key) {
            Some(status) => ObjectStatus::clone(status),
            // An empty status removes the ancestors that the agent wrote earlier.
            None if *kind == IngressKind::BackendTlsPolicy => ObjectStatus::default(),
            None => return None,
        };
        let mut addresses = None;
        if *kind == IngressKind::Gateway && state.translation.gateways.contains_key(name) {
            // The stored status stays until this leader has read the Gateway's objects.
            let workload = self.workloads.get(name)?;
            addresses = workload.addresses.as_ref();
            if let Some(problem) = &workload.problem
                && let Some(programmed) =
                    status.conditions.iter_mut().find(|c| c.kind == problem.kind && c.is_true)
            {
                programmed.clone_from(problem);
            }
        }
        let mut desired = render(*kind, &status, &object.status, clock::now());
        if let Some(addresses) = addresses {
            desired["addresses"] = json!(addresses);
        }
        Some(StatusPatch {
            kind: kind.kind(),
            object: name.clone(),
            version: object.api_version.rsplit('/').next()?,
            update: StatusUpdate::MergeFields {
                resource_version: &object.resource_version,
                stored: &object.status,
                desired,
            },
        })
    }
}
