//! Reads, applies and deletes the objects of one Gateway.
//!
//! Invariant: every write names the version or the UID that was read, so an object of someone else is never changed.

use super::defaults::WorkloadDefaults;
use super::objects::{WorkloadKind, WorkloadSpec, is_owned};
use crate::kubernetes::api::{CREATE_ONLY_VERSION, SinkRequestError, with_write_timeout};
use kube::Client;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::workload_name;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_core::labels::MANAGER_NAME;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio_util::sync::CancellationToken;

/// Why an object of a Gateway could not be reconciled.
#[derive(Debug, thiserror::Error)]
pub(super) enum WorkloadError {
    #[error("The {0:?} {1} was not created by Sealane: delete it, or give the Gateway another name")]
    NameTaken(WorkloadKind, String),
    #[error("Cannot write the Gateway's {0:?}: {1}")]
    Request(WorkloadKind, SinkRequestError),
    #[error(
        "The agent may not list the Secrets or ConfigMaps of this namespace: restore its Role sealane-ingress"
    )]
    InputsForbidden,
    #[error("This replica of the agent may no longer write")]
    NotLeader,
}

impl WorkloadError {
    /// Whether the error says nothing about the Gateway, whose status therefore stays as it is.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::NameTaken(..) | Self::InputsForbidden => false,
            Self::Request(_, error) => {
                error.status().is_none_or(|status| matches!(status.code, 409 | 429 | 503 | 504))
            }
            Self::NotLeader => true,
        }
    }
}

/// The last apply of each object, which is repeated only if its body or the object has changed since.
pub(super) type AppliedObjects = BTreeMap<WorkloadKind, AppliedObject>;

#[derive(Debug)]
pub(super) struct AppliedObject {
    body: Value,
    result: Value,
}

/// The fields of an object that an apply may have to restore.
fn writable_fields(object: &LenientObject) -> Value {
    let LenientObject { metadata, data } = object;
    json!([
        metadata.labels,
        metadata.annotations,
        metadata.owner_references,
        data["spec"],
        data["automountServiceAccountToken"]
    ])
}

fn has_extra_port(live: &Value, desired: &Value) -> bool {
    let ports = live["spec"]["ports"].as_array().zip(desired["spec"]["ports"].as_array());
    let is_same = |a: &Value, b: &Value| a["port"] == b["port"] && a["protocol"] == b["protocol"];
    ports.is_some_and(|(live, desired)| {
        live.iter().any(|port| !desired.iter().any(|other| is_same(port, other)))
    })
}

pub(super) struct WorkloadWriter {
    pub(super) client: Client,
    pub(super) defaults: WorkloadDefaults,
    pub(super) leadership: Leadership,
    pub(super) stop: CancellationToken,
}

impl WorkloadWriter {
    fn may_write(&self) -> bool {
        self.leadership.may_write() && !self.stop.is_cancelled()
    }

    /// Creates or repairs one object. Returns its `spec` and `status`.
    pub(super) async fn apply(
        &self,
        kind: WorkloadKind,
        spec: &WorkloadSpec,
        applied: &mut AppliedObjects,
    ) -> Result<Value, WorkloadError> {
        let (api, name) = (self.api(kind, &spec.gateway), &spec.infrastructure.name);
        let live = self.request(kind, api.get_opt(name)).await?;
        let body = spec.object(kind, &self.defaults, live.as_ref().unwrap_or(&LenientObject::default()));
        let mut patch = body.clone();
        patch["metadata"]["resourceVersion"] = match live {
            None => json!(CREATE_ONLY_VERSION),
            Some(live) if !is_owned(&live.metadata) => {
                return Err(WorkloadError::NameTaken(kind, name.clone()));
            }
            // An apply merges ports by number, so it cannot remove a port that someone else has edited.
            Some(live) if has_extra_port(&live.data, &body) => {
                let replace = Patch::Merge(json!({
                    "metadata": {"resourceVersion": live.metadata.resource_version},
                    "spec": {"ports": body["spec"]["ports"]},
                }));
                let replaced =
                    self.request(kind, api.patch(name, &PatchParams::apply(MANAGER_NAME), &replace)).await?;
                json!(replaced.metadata.resource_version)
            }
            Some(live) => match applied.get(&kind) {
                Some(last) if last.body == body && last.result == writable_fields(&live) => {
                    return Ok(live.data);
                }
                _ => json!(live.metadata.resource_version),
            },
        };
        let (params, patch) = (PatchParams::apply(MANAGER_NAME).force(), Patch::Apply(patch));
        let written = self.request(kind, api.patch(name, &params, &patch)).await?;
        applied.insert(kind, AppliedObject { body, result: writable_fields(&written) });
        Ok(written.data)
    }

    /// Keeps a PodDisruptionBudget unless the pods have another one: Kubernetes evicts no pod that has two.
    pub(super) async fn apply_budget(
        &self,
        spec: &WorkloadSpec,
        applied: &mut AppliedObjects,
    ) -> Result<(), WorkloadError> {
        let kind = WorkloadKind::PodDisruptionBudget;
        let budgets = self.request(kind, self.api(kind, &spec.gateway).list(&ListParams::default())).await?;
        match budgets.iter().any(|budget| spec.is_selected_by(budget)) {
            true => self.delete_one(kind, &spec.gateway).await,
            false => self.apply(kind, spec, applied).await.map(drop),
        }
    }

    /// Deletes the objects that the agent created for a Gateway.
    pub(super) async fn delete(&self, gateway: &ObjectName) -> Result<(), WorkloadError> {
        for kind in WorkloadKind::ALL {
            self.delete_one(kind, gateway).await?;
        }
        Ok(())
    }

    async fn delete_one(&self, kind: WorkloadKind, gateway: &ObjectName) -> Result<(), WorkloadError> {
        let (api, name) = (self.api(kind, gateway), workload_name(&gateway.name));
        let Some(LenientObject { metadata, .. }) = self.request(kind, api.get_opt(&name)).await? else {
            return Ok(());
        };
        if is_owned(&metadata) && metadata.deletion_timestamp.is_none() {
            let preconditions = Some(Preconditions { uid: metadata.uid, resource_version: None });
            let params = DeleteParams { preconditions, ..DeleteParams::background() };
            self.request(kind, api.delete(&name, &params)).await?;
        }
        Ok(())
    }

    fn api(&self, kind: WorkloadKind, gateway: &ObjectName) -> Api<LenientObject> {
        Api::namespaced_with(self.client.clone(), &gateway.namespace, &kind.resource())
    }

    async fn request<T>(
        &self,
        kind: WorkloadKind,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<T, WorkloadError> {
        if !self.may_write() {
            return Err(WorkloadError::NotLeader);
        }
        with_write_timeout(request).await.map_err(|error| WorkloadError::Request(kind, error))
    }
}
