//! Writes the status of objects that other controllers may write too.
//!
//! Invariant: only the leader writes, and only at the resource version that the source last saw. So a write never overwrites
//! another controller's newer entry.

use super::api::{SinkRequestError, with_write_timeout};
use kube::Client;
use kube::api::{Api, ApiResource, GroupVersionKind, Patch, PatchParams};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_core::labels::MANAGER_NAME;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The range of the delay before failed writes are retried.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How often an idle reconciler checks whether a new leader term has begun.
const TERM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot of the desired and the stored status of some objects.
pub(super) trait StatusSnapshot: Clone + Default {
    type Key: Ord;

    /// The objects whose desired or stored status may differ from that in `before`.
    fn changed_since(&self, before: &Self) -> BTreeSet<Self::Key>;

    /// What to write; `None` if the object is gone, or is not ours.
    fn patch(&self, key: &Self::Key) -> Option<StatusPatch<'_>>;
}

/// The desired status of one object, with the version of the object from which it was made.
pub(super) struct StatusPatch<'a> {
    pub(super) kind: &'static str,
    pub(super) object: ObjectName,
    pub(super) api_version: &'a str,
    pub(super) resource_version: &'a str,
    pub(super) stored: &'a Value,
    /// The fields of `status` to replace.
    pub(super) desired: Value,
}

/// Reconciles the statuses until stopped.
pub(super) async fn run_status_writer<S: StatusSnapshot>(
    client: Client,
    mut statuses: watch::Receiver<Option<S>>,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let (mut seen, mut last_term, mut last_error) = (S::default(), None, String::new());
    let (mut failed, mut retry_at) = (BTreeSet::new(), Instant::now());
    let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let Some(term) = stop.run_until_cancelled(leadership.wait_for_term()).await else { return };
        if last_term.replace(term) != Some(term) {
            seen = S::default();
        }
        let now = statuses.borrow_and_update().clone().unwrap_or_default();
        let mut due = now.changed_since(&seen);
        seen = now;
        let is_retry = retry_at <= Instant::now();
        if is_retry {
            due.append(&mut failed);
        }
        while !stop.is_cancelled()
            && leadership.may_write()
            && let Some(key) = due.pop_first()
        {
            let Some(patch) = seen.patch(&key) else { continue };
            let Err(error) = write(&client, &patch).await else { continue };
            if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                tracing::warn!(kind = patch.kind, object = %patch.object, %error, "cannot write a status");
            }
            failed.insert(key);
            if error.status().is_none() {
                // The API server is unreachable, so the other writes would fail too.
                break;
            }
        }
        failed.append(&mut due);
        if failed.is_empty() {
            backoff.reset();
        } else if is_retry {
            retry_at = Instant::now() + backoff.next_delay();
        }
        let wake = if failed.is_empty() { Instant::now() + TERM_CHECK_INTERVAL } else { retry_at };
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep_until(wake) => {}
            () = watch_ext::next_change(&mut statuses) => {}
        }
    }
}

/// Writes an object's status, if it differs.
async fn write(client: &Client, patch: &StatusPatch<'_>) -> Result<(), SinkRequestError> {
    let is_stored = |(field, list): (&String, &Value)| patch.stored.get(field).unwrap_or(&json!([])) == list;
    if patch.desired.as_object().into_iter().flatten().all(is_stored) {
        return Ok(());
    }
    let (group, version) = patch.api_version.split_once('/').unwrap_or_default();
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, patch.kind));
    let api: Api<LenientObject> = match patch.object.namespace.as_str() {
        "" => Api::all_with(client.clone(), &resource),
        namespace => Api::namespaced_with(client.clone(), namespace, &resource),
    };
    let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
    let body = Patch::Merge(
        json!({"metadata": {"resourceVersion": patch.resource_version}, "status": patch.desired}),
    );
    match with_write_timeout(api.patch_status(&patch.object.name, &params, &body)).await {
        // The object changed or was deleted. The source delivers that change, which starts the next write.
        Err(error) if error.status().is_some_and(|status| matches!(status.code, 404 | 409)) => Ok(()),
        result => result.map(drop),
    }
}
