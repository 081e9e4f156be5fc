//! Writes the status of routes and TrafficPolicies.

use super::status_writer::{StatusPatch, StatusSnapshot, StatusUpdate, run_status_writer};
use kube::Client;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::routing::RouteStatuses;
use sealane_route::object::ObjectKey;
use sealane_trust::clock;
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Reconciles the status of routes and TrafficPolicies until stopped.
pub async fn run_route_status_reconciler(
    client: Client,
    statuses: watch::Receiver<Option<RouteStatuses>>,
    leadership: Leadership,
    stop: CancellationToken,
) {
    run_status_writer(client, statuses, leadership, stop).await;
}

impl StatusSnapshot for RouteStatuses {
    type Key = ObjectKey;

    fn changed_since(&self, before: &Self) -> BTreeSet<ObjectKey> {
        RouteStatuses::changed_since(self, before)
    }

    fn patch(&self, key: &ObjectKey) -> Option<StatusPatch<'_>> {
        let stored = self.stored_status(key)?;
        Some(StatusPatch {
            kind: key.kind.kind(),
            object: ObjectName { namespace: key.namespace.to_string(), name: key.name.clone() },
            version: stored.api_version.rsplit('/').next()?,
            update: StatusUpdate::MergeFields {
                resource_version: &stored.resource_version,
                stored: &stored.status,
                desired: self.status(key, &stored.status, clock::now())?,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::status_writer::MAX_RETRY_DELAY;
    use http::{Request, Response};
    use kube::client::Body;
    use sealane_agent_model::index::StoredStatus;
    use sealane_agent_model::routing::testing::route_statuses;
    use serde_json::{Value, json};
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
