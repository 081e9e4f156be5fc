//! Writes the conditions of ForeignMeshes and ForeignServices. Only the leader writes.

use super::api::{SinkRequestError, with_write_timeout};
use kube::Client;
use kube::api::{Api, ApiResource, GroupVersionKind, Patch, PatchParams};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_model::desired::{Condition, ConditionDraft};
use sealane_agent_model::index::foreign::ForeignObjects;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::labels::MANAGER_NAME;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often the conditions are compared without a change, which retries failed writes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// The reports, with the objects from which they were made.
pub type ForeignStatuses = (Arc<ForeignObjects>, Vec<ForeignReport>);

/// Reconciles the conditions until stopped.
pub async fn run_foreign_status_reconciler(
    client: Client,
    mut statuses: watch::Receiver<ForeignStatuses>,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let mut last_error = String::new();
    while stop.run_until_cancelled(leadership.wait_for_term()).await.is_some() {
        let (objects, reports) = statuses.borrow_and_update().clone();
        for report in reports.iter().take_while(|_| !stop.is_cancelled() && leadership.may_write()) {
            if let Err(error) = write(&client, &objects, report).await
                && std::mem::replace(&mut last_error, error.to_string()) != last_error
            {
                tracing::warn!(kind = report.kind.as_str(), object = %report.object, %error, "cannot write a status");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
            () = watch_ext::next_change(&mut statuses) => {}
        }
    }
}

fn conditions(report: &ForeignReport, stored: &[Condition], generation: Option<i64>) -> Vec<Condition> {
    let (reason, message) = (report.health.as_str(), report.message.clone());
    let accepted = match report.health {
        ForeignHealth::NotAccepted => ConditionDraft::new("Accepted", "False", reason, message.clone()),
        _ => ConditionDraft::new("Accepted", "True", "Accepted", String::new()),
    };
    let ready = ConditionDraft::new(
        "Ready",
        if report.health.is_usable() { "True" } else { "False" },
        reason,
        message,
    );
    [accepted, ready].map(|draft| draft.stamp(stored, generation, clock::now())).into()
}

/// Writes an object's conditions, if they differ.
async fn write(
    client: &Client,
    objects: &ForeignObjects,
    report: &ForeignReport,
) -> Result<(), SinkRequestError> {
    let key = &report.object;
    let (plural, stored) = match report.kind {
        ForeignKind::Mesh => {
            ("foreignmeshes", objects.meshes.get(key).map(|o| (&o.conditions, o.generation)))
        }
        ForeignKind::Service => {
            ("foreignservices", objects.services.get(key).map(|o| (&o.conditions, o.generation)))
        }
        ForeignKind::Export => return Ok(()),
    };
    let Some((stored, generation)) = stored else { return Ok(()) };
    let conditions = conditions(report, stored, generation);
    if conditions == *stored {
        return Ok(());
    }
    let kind = GroupVersionKind::gvk("sealane.dev", "v1alpha1", report.kind.as_str());
    let resource = ApiResource::from_gvk_with_plural(&kind, plural);
    let api: Api<LenientObject> = Api::namespaced_with(client.clone(), key.namespace.as_str(), &resource);
    let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
    let patch = Patch::Merge(json!({"status": {"conditions": conditions}}));
    match with_write_timeout(api.patch_status(key.name.as_str(), &params, &patch)).await {
        Err(error) if error.status().is_some_and(|status| status.code == 404) => Ok(()),
        result => result.map(drop),
    }
}
