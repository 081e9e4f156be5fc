//! Deletes the legacy gateway StatefulSet of the first chart version once the gateway Deployment of the same name is ready.
//!
//! Helm cannot do this: it deletes unrendered objects before the replacement is known to work. So the chart keeps rendering
//! an existing StatefulSet and annotates it. Invariant: only an annotated StatefulSet is deleted, and only at the observed
//! resource version. A rollback to the first version removes the annotation and keeps its gateway. A rollback to an
//! annotated revision recreates the StatefulSet, so this loop runs as long as the agent does.
//!
//! `helm upgrade --wait` needs all rendered objects to be ready at once, and fails if the StatefulSet is gone earlier. So it
//! stays until the agents are ready too, and a little longer.

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::api::{Api, ApiResource, DeleteParams, Preconditions};
use sealane_agent_k8s::leader_election::{Leadership, leader_request};
use sealane_agent_k8s::object::LenientObject;
use sealane_core::name::Namespace;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The name of both the StatefulSet and the Deployment.
const GATEWAY_WORKLOAD_NAME: &str = "sealane-gateway";
/// The name of the agents' StatefulSet.
const AGENT_STATEFULSET_NAME: &str = "sealane-agent";
/// The annotation that the chart puts on the legacy StatefulSet.
const LEGACY_GATEWAY_ANNOTATION: &str = "sealane.dev/former-gateway";
/// Poll interval while a legacy gateway exists.
const READINESS_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Poll interval while no legacy gateway exists.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How long the gateway Deployment and the agents must have been ready before the legacy gateway is deleted. Helm polls
/// every two seconds.
const MIN_READY_PERIOD: Duration = Duration::from_secs(15);

/// Deletes the legacy gateway whenever one exists and is no longer needed.
pub(super) async fn retire(
    client: Client,
    namespace: Namespace,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    let mut workloads = LegacyGatewayReaper::of(client, namespace.as_str());
    let mut last_problem = String::new();
    while stop.run_until_cancelled(leadership.writable()).await.is_some() {
        let pause = match workloads.reconcile(&leadership).await {
            Ok(true) => IDLE_POLL_INTERVAL,
            Ok(false) => READINESS_POLL_INTERVAL,
            Err(problem) => {
                if problem != last_problem {
                    tracing::warn!(problem, "cannot tell whether the legacy gateway is still needed");
                    last_problem = problem;
                }
                READINESS_POLL_INTERVAL
            }
        };
        if stop.run_until_cancelled(sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// API access to the chart's workloads.
struct LegacyGatewayReaper {
    sets: Api<LenientObject>,
    deployments: Api<LenientObject>,
    /// Since when the gateway Deployment and the agents have been ready, while a legacy gateway exists.
    ready_since: Option<Instant>,
}

impl LegacyGatewayReaper {
    fn of(client: Client, namespace: &str) -> Self {
        let (sets, deployments) =
            (ApiResource::erase::<StatefulSet>(&()), ApiResource::erase::<Deployment>(&()));
        LegacyGatewayReaper {
            sets: Api::namespaced_with(client.clone(), namespace, &sets),
            deployments: Api::namespaced_with(client, namespace, &deployments),
            ready_since: None,
        }
    }

    /// Checks once and deletes the legacy gateway if due. Returns whether it is gone.
    async fn reconcile(&mut self, leadership: &Leadership) -> Result<bool, String> {
        let set =
            leader_request("get the StatefulSet sealane-gateway", self.sets.get_opt(GATEWAY_WORKLOAD_NAME))
                .await?
                .flatten();
        let Some(set) = set.filter(|set| is_legacy_gateway(&set.metadata)) else {
            self.ready_since = None;
            return Ok(true);
        };
        let are_ready = self.are_ready().await;
        if are_ready != Ok(true) {
            self.ready_since = None;
            return are_ready;
        }
        let since = *self.ready_since.get_or_insert_with(Instant::now);
        if since.elapsed() < MIN_READY_PERIOD || !leadership.may_write() {
            return Ok(false);
        }
        // Delete only the observed UID and resource version: Helm may be rolling back right now.
        let ObjectMeta { uid, resource_version, .. } = set.metadata;
        let this = Preconditions { uid, resource_version };
        // The legacy gateway's pod terminates as in a rollout, and its volume is deleted with it.
        let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
        let deleted = leader_request(
            "delete the StatefulSet sealane-gateway",
            self.sets.delete(GATEWAY_WORKLOAD_NAME, &params),
        )
        .await?;
        if deleted.is_some() {
            self.ready_since = None;
            tracing::info!("deleted the legacy gateway: the Deployment sealane-gateway is ready");
        }
        Ok(deleted.is_some())
    }

    /// Whether the gateways and the agents are fully rolled out. An agent installed without the chart has no StatefulSet.
    async fn are_ready(&self) -> Result<bool, String> {
        let gateways = leader_request(
            "get the Deployment sealane-gateway",
            self.deployments.get_opt(GATEWAY_WORKLOAD_NAME),
        );
        if !gateways.await?.flatten().is_some_and(|gateways| is_complete(&gateways)) {
            return Ok(false);
        }
        let agents =
            leader_request("get the StatefulSet sealane-agent", self.sets.get_opt(AGENT_STATEFULSET_NAME))
                .await?;
        Ok(agents.flatten().is_none_or(|agents| is_rolled_out(&agents)))
    }
}

/// Whether the chart annotated the object as the legacy gateway.
fn is_legacy_gateway(meta: &ObjectMeta) -> bool {
    meta.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LEGACY_GATEWAY_ANNOTATION))
}

/// Whether all gateway replicas are updated and have been ready for `minReadySeconds`, so that every node knows them.
fn is_complete(gateways: &LenientObject) -> bool {
    let (wanted, status) = (replicas(gateways), &gateways.data["status"]);
    wanted > 0
        && gateways.metadata.deletion_timestamp.is_none()
        && is_observed(gateways)
        && ["replicas", "updatedReplicas", "availableReplicas"].iter().all(|count| status[count] == wanted)
}

/// Whether all agent replicas are updated and ready.
fn is_rolled_out(agents: &LenientObject) -> bool {
    let (wanted, status) = (replicas(agents), &agents.data["status"]);
    // The Kubernetes API omits replica counts that are zero.
    let has_all = |count: &&str| status[count].as_i64().unwrap_or_default() == wanted;
    is_observed(agents) && ["updatedReplicas", "readyReplicas"].iter().all(has_all)
}

/// The desired replica count of a workload.
fn replicas(workload: &LenientObject) -> i64 {
    workload.data["spec"]["replicas"].as_i64().unwrap_or(1)
}

/// Whether a workload's status reflects its current generation.
fn is_observed(workload: &LenientObject) -> bool {
    let observed = workload.data["status"]["observedGeneration"].as_i64();
    observed.is_some() && observed >= workload.metadata.generation
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn replacement_must_be_ready_and_fully_rolled_out() {
        let complete = |path: &str, value: Value| {
            let mut gateways = json!({
                "metadata": {"generation": 2, "deletionTimestamp": null},
                "spec": {"replicas": 2, "selector": {}, "template": {}},
                "status": {"observedGeneration": 2, "replicas": 2, "updatedReplicas": 2, "availableReplicas": 2},
            });
            *gateways.pointer_mut(path).unwrap() = value;
            is_complete(&serde_json::from_value(gateways).unwrap())
        };
        assert!(complete("/status/availableReplicas", json!(2)));
        for (path, value) in [
            ("/status/availableReplicas", json!(1)),
            ("/status/updatedReplicas", json!(1)),
            ("/status/replicas", json!(3)),
            ("/status/observedGeneration", json!(1)),
            ("/status", Value::Null),
            ("/spec/replicas", json!(0)),
            ("/metadata/deletionTimestamp", json!("2026-01-01T00:00:00Z")),
        ] {
            assert!(!complete(path, value), "{path}");
        }
    }

    /// The legacy gateway must outlast the agents' rollout, because `helm --wait` waits for every rendered object to be
    /// ready.
    #[tokio::test(start_paused = true)]
    async fn legacy_gateway_stays_until_agents_are_ready_for_a_while() {
        static READY: AtomicBool = AtomicBool::new(false);
        let service = tower::service_fn(|request: Request<Body>| async move {
            let status = |ready: i32| {
                json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2, "availableReplicas": 2,
                    "readyReplicas": ready})
            };
            let ready = if READY.load(Ordering::Relaxed) { 2 } else { 1 };
            let (name, status) = match request.uri().path().rsplit('/').next() {
                Some(AGENT_STATEFULSET_NAME) => (AGENT_STATEFULSET_NAME, status(ready)),
                _ => (GATEWAY_WORKLOAD_NAME, status(2)),
            };
            let metadata = json!({"name": name, "uid": name, "resourceVersion": "7", "generation": 1,
                "annotations": {LEGACY_GATEWAY_ANNOTATION: "true"}});
            let mut answer = json!({"metadata": metadata, "status": status,
                "spec": {"replicas": 2, "selector": {}, "template": {}, "serviceName": name}});
            if request.method() == Method::DELETE {
                let sent = request.into_body().collect_bytes().await.unwrap();
                let sent: Value = serde_json::from_slice(&sent).unwrap();
                assert_eq!(
                    sent["preconditions"],
                    json!({"uid": GATEWAY_WORKLOAD_NAME, "resourceVersion": "7"})
                );
                answer = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
            }
            Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
        });
        let client = Client::new(service, "default");
        let mut workloads = LegacyGatewayReaper::of(client, "sealane-system");
        let leadership = Leadership::single_replica();
        for is_ready in [true, false, true] {
            READY.store(is_ready, Ordering::Relaxed);
            assert_eq!(workloads.reconcile(&leadership).await, Ok(false));
            tokio::time::advance(MIN_READY_PERIOD / 2).await;
            assert_eq!(workloads.reconcile(&leadership).await, Ok(false));
        }
        tokio::time::advance(MIN_READY_PERIOD / 2).await;
        assert_eq!(workloads.reconcile(&leadership).await, Ok(true));
        assert_eq!(workloads.reconcile(&leadership).await, Ok(false), "one that is made anew stays as long");
    }

    /// A StatefulSet without the legacy gateway annotation must stay. It is, for example, the first chart version's gateway
    /// after a rollback.
    #[test]
    fn gateway_without_annotation_is_not_deleted() {
        let with = |annotations: Value| {
            is_legacy_gateway(&serde_json::from_value(json!({"annotations": annotations})).unwrap())
        };
        assert!(with(json!({LEGACY_GATEWAY_ANNOTATION: "true"})));
        assert!(!with(json!({"meta.helm.sh/release-name": "sealane-cluster"})) && !with(Value::Null));
    }
}
