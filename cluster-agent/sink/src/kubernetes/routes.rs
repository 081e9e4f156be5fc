//! Writes the status of routes and TrafficPolicies.
//!
//! Invariant: only the leader writes, and only at the resource version that the source last saw. So a write never overwrites
//! another controller's newer entry.

use super::api::{SinkRequestError, with_write_timeout};
use kube::Client;
use kube::api::{Api, ApiResource, Patch, PatchParams};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_model::routing::RouteStatuses;
use sealane_core::labels::MANAGER_NAME;
use sealane_route::kind::ObjectKind;
use sealane_route::object::ObjectKey;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The range of the delay before failed writes are retried.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How often an idle reconciler checks whether a new leader term has begun.
const TERM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Reconciles the status of routes and TrafficPolicies until stopped.
pub async fn run_route_status_reconciler(
    client: Client,
    mut statuses: watch::Receiver<Option<RouteStatuses>>,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let (mut seen, mut last_term, mut last_error) = (RouteStatuses::default(), None, String::new());
    let (mut failed, mut retry_at) = (BTreeSet::new(), Instant::now());
    let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let Some(term) = stop.run_until_cancelled(leadership.wait_for_term()).await else { return };
        if last_term.replace(term) != Some(term) {
            seen = RouteStatuses::default();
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
            let Err(error) = write(&client, &seen, &key).await else { continue };
            if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                tracing::warn!(object = %key, %error, "cannot write the status of a route or a TrafficPolicy");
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

fn resource(kind: ObjectKind, api_version: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or_default();
    let plural = match kind {
        ObjectKind::TrafficPolicy => "trafficpolicies".to_owned(),
        route => format!("{}s", route.as_str().to_lowercase()),
    };
    ApiResource {
        group: group.to_owned(),
        version: version.to_owned(),
        api_version: api_version.to_owned(),
        kind: kind.as_str().to_owned(),
        plural,
    }
}

/// Writes an object's status, if the object exists and its status differs.
async fn write(client: &Client, statuses: &RouteStatuses, key: &ObjectKey) -> Result<(), SinkRequestError> {
    let Some(stored) = statuses.tables.objects().stored_status(key) else { return Ok(()) };
    let Some(status) = statuses.status(key, &stored.status, clock::now()) else { return Ok(()) };
    let is_stored =
        |(field, list): (&String, &serde_json::Value)| stored.status.get(field).unwrap_or(&json!([])) == list;
    if status.as_object().into_iter().flatten().all(is_stored) {
        return Ok(());
    }
    let resource = resource(key.kind, &stored.api_version);
    let api: Api<LenientObject> = Api::namespaced_with(client.clone(), key.namespace.as_str(), &resource);
    let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
    let patch =
        Patch::Merge(json!({"metadata": {"resourceVersion": stored.resource_version}, "status": status}));
    match with_write_timeout(api.patch_status(&key.name, &params, &patch)).await {
        // The object changed or was deleted. The source delivers that change, which starts the next write.
        Err(error) if error.status().is_some_and(|status| matches!(status.code, 404 | 409)) => Ok(()),
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use sealane_agent_model::index::StoredStatus;
    use sealane_agent_model::routing::testing::route_statuses;
    use serde_json::Value;
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::sync::mpsc;

    #[tokio::test(start_paused = true)]
    async fn status_is_patched_at_the_seen_version_until_it_is_stored() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let has_failed = AtomicBool::new(false);
        let service = tower::service_fn(move |request: Request<Body>| {
            let (sender, code) =
                (sender.clone(), if has_failed.swap(true, Ordering::Relaxed) { 200 } else { 500 });
            async move {
                let path = request.uri().path().to_owned();
                let body = request.into_body().collect_bytes().await.unwrap();
                sender.send((path, serde_json::from_slice::<Value>(&body).unwrap())).unwrap();
                let answer = json!({"metadata": {}, "status": "Failure", "code": code}).to_string();
                Ok::<_, Infallible>(
                    Response::builder().status(code).body(Body::from(answer.into_bytes())).unwrap(),
                )
            }
        });
        let at = |version: &str, status: Value| {
            let api_version = "gateway.networking.k8s.io/v1".to_owned();
            Some(route_statuses(Some(StoredStatus {
                api_version,
                resource_version: version.to_owned(),
                status,
            })))
        };
        let foreign = json!({"controllerName": "example.org/edge"});
        let (statuses, stop) =
            (watch::Sender::new(at("5", json!({"parents": [foreign]}))), CancellationToken::new());
        let (client, leadership) = (Client::new(service, "default"), Leadership::single_replica());
        let task =
            tokio::spawn(run_route_status_reconciler(client, statuses.subscribe(), leadership, stop.clone()));
        requests.recv().await.unwrap();
        let (path, patch) = requests.recv().await.unwrap();
        assert_eq!(path, "/apis/gateway.networking.k8s.io/v1/namespaces/shop/httproutes/canary/status");
        assert_eq!(
            (&patch["metadata"]["resourceVersion"], &patch["status"]["parents"][0]),
            (&json!("5"), &foreign)
        );
        assert_eq!(patch["status"]["parents"][1]["controllerName"], "sealane.dev/mesh");

        statuses.send_replace(at("6", patch["status"].clone()));
        tokio::time::sleep(MAX_RETRY_DELAY * 2).await;
        assert!(requests.is_empty(), "the status is stored");
        statuses.send_replace(at("7", Value::Null));
        assert_eq!(requests.recv().await.unwrap().1["metadata"]["resourceVersion"], "7");
        stop.cancel();
        task.await.unwrap();
    }
}
