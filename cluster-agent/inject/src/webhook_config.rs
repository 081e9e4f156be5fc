//! Keeps the webhook's `caBundle` in sync with the cluster's roots, and warns when the API server does not call the webhook.
//!
//! A starting agent is not ready until the API server can verify it, so pods created after the agent is ready get sidecars.
//!
//! Invariant: only the leader writes, and only `caBundle` in Sealane's own webhook configurations.

use super::dry_run;
use data_encoding::BASE64;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Client;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_identity::roots_config_map;
use sealane_agent_k8s::leader_election::{LEADER_WRITE_TIMEOUT, Leadership};
use sealane_agent_k8s::{AgentEventRecorder, describe_api_error};
use sealane_core::labels::{INJECT_LABEL, MANAGER_NAME, STATUS_ANNOTATION};
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The name of the chart's MutatingWebhookConfiguration for the label `sealane.dev/inject`.
const WEBHOOK_CONFIGURATION_NAME: &str = "sealane-injection";
/// The name of the one for the label `sealane.dev/mesh`. An older chart neither creates it nor lets the agent read it.
const MESH_CONFIGURATION_NAME: &str = "sealane-mesh";
/// How the names of the chart's admission policies begin that deny a pod which needs a proxy and has missed the webhook.
const REQUIRE_PROXY_POLICY_PREFIX: &str = "sealane-require-proxy-";
/// The name of the Service through which the API server reaches the webhook.
pub(super) const WEBHOOK_SERVICE_NAME: &str = "sealane-webhook";

/// How often the webhook configuration is checked. A chart upgrade may have recreated it.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
/// How often the webhook configuration is checked while an unconfirmed `caBundle` keeps the agent unready.
const NOT_READY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a starting agent stays unready while it waits for the leader to write the `caBundle`, or for the webhook
/// configuration to exist. It is longer than a dead leader keeps the Lease.
const CA_BUNDLE_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to test that the API server reaches the webhook.
const REACHABILITY_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The not-ready reason of an agent that has just started.
pub(super) const CA_BUNDLE_PENDING_MESSAGE: &str =
    "the API server does not trust the certificate of the sidecar injection webhook yet";

/// The `caBundle` could not be confirmed or written.
#[derive(Debug, thiserror::Error)]
enum CaBundleError {
    /// The API server did not answer in time.
    #[error("the API server did not answer within {LEADER_WRITE_TIMEOUT:?}")]
    Timeout,
    /// The API server rejected the request.
    #[error("{}", describe_api_error(.0))]
    Call(kube::Error),
    /// The webhook configuration does not exist.
    #[error("there is no MutatingWebhookConfiguration {0}: the chart creates it with injection.enabled=true")]
    MissingConfiguration(&'static str),
    /// The `caBundle` is stale, and only the leader may write it.
    #[error("the replica that holds the Lease has not written the certificate yet")]
    NotLeader,
}

/// Reconciles the `caBundle` until stopped. Every replica publishes in `fails_open` whether the `failurePolicy` is `Ignore`.
pub(super) async fn run_ca_bundle_reconciler(
    client: Client,
    recorder: Option<AgentEventRecorder>,
    mut roots: watch::Receiver<PublishedRoots>,
    (mut leadership, not_ready): (Leadership, watch::Sender<Option<String>>),
    fails_open: watch::Sender<bool>,
    stop: CancellationToken,
) {
    let started = Instant::now();
    // Delay the first reachability check: the API server needs a moment to use a new `caBundle`.
    let (mut last_problem, mut due) = (None, started + RESYNC_INTERVAL * 2);
    let mut mesh_problem = None;
    let (mut pause, mut is_leader) = (Duration::ZERO, false);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
            () = leadership.writable(), if !is_leader => {}
            changed = roots.changed() => if changed.is_err() { return },
        }
        is_leader = leadership.may_write();
        let is_not_ready = not_ready.borrow().is_some();
        pause = if is_not_ready { NOT_READY_RETRY_INTERVAL } else { RESYNC_INTERVAL };
        let bundle = roots_config_map::text(&roots.borrow_and_update().bundle.roots);
        let result = write_ca_bundles(&client, &bundle, &leadership, &fails_open, &mut mesh_problem).await;
        if is_not_ready {
            not_ready.send_replace(not_ready_reason(&result, is_leader, started.elapsed()));
        }
        if matches!(result, Err(CaBundleError::NotLeader)) || !is_leader {
            continue;
        }
        let problem = result.err().map(|error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::warn!(%error, "cannot write the caBundle of the sidecar injection webhook");
        }
        last_problem = problem;
        if last_problem.is_none() && due <= Instant::now() {
            due = Instant::now() + REACHABILITY_CHECK_INTERVAL;
            if let Some(problem) = check_reachability(&client).await {
                tracing::warn!("{problem}");
                if let Some(recorder) = &recorder {
                    recorder.warn("InjectionUnreachable", &problem).await;
                }
            }
        }
    }
}

/// Why the agent is still not ready after `waited`; `None` if it is ready. A follower, or an agent without a webhook
/// configuration, waits at most `CA_BUNDLE_WAIT_TIMEOUT`.
fn not_ready_reason(result: &Result<(), CaBundleError>, is_leader: bool, waited: Duration) -> Option<String> {
    let error = result.as_ref().err()?;
    let is_not_ours = !is_leader || matches!(error, CaBundleError::MissingConfiguration(_));
    (!is_not_ours || waited < CA_BUNDLE_WAIT_TIMEOUT).then(|| format!("{CA_BUNDLE_PENDING_MESSAGE}: {error}"))
}

/// Reconciles both webhook configurations. If the one for the mesh is missing or forbidden, that is no error: it is logged
/// once, and remembered in `mesh_problem`.
async fn write_ca_bundles(
    client: &Client,
    bundle: &str,
    leadership: &Leadership,
    fails_open: &watch::Sender<bool>,
    mesh_problem: &mut Option<String>,
) -> Result<(), CaBundleError> {
    let (injection, mesh) = tokio::join!(
        write_ca_bundle(client, WEBHOOK_CONFIGURATION_NAME, bundle, leadership, Some(fails_open)),
        write_ca_bundle(client, MESH_CONFIGURATION_NAME, bundle, leadership, None),
    );
    injection?;
    let problem = match mesh {
        Ok(()) => None,
        Err(error @ CaBundleError::MissingConfiguration(_)) => Some(error.to_string()),
        Err(CaBundleError::Call(kube::Error::Api(status))) if status.code == 403 => {
            Some(status.message.clone())
        }
        Err(error) => return Err(error),
    };
    if let Some(error) = problem.as_ref().filter(|_| problem != *mesh_problem) {
        tracing::warn!(%error, "pods with the label sealane.dev/mesh get no sidecar");
    }
    *mesh_problem = problem;
    Ok(())
}

/// Writes the root certificates into one configuration's `caBundle` if they differ and this replica is the leader.
async fn write_ca_bundle(
    client: &Client,
    name: &'static str,
    bundle: &str,
    leadership: &Leadership,
    fails_open: Option<&watch::Sender<bool>>,
) -> Result<(), CaBundleError> {
    let api: Api<MutatingWebhookConfiguration> = Api::all(client.clone());
    let found = timeout(LEADER_WRITE_TIMEOUT, api.get_opt(name)).await.map_err(|_| CaBundleError::Timeout)?;
    let webhooks = found
        .map_err(CaBundleError::Call)?
        .ok_or(CaBundleError::MissingConfiguration(name))?
        .webhooks
        .unwrap_or_default();
    if let Some(fails_open) = fails_open {
        fails_open
            .send_replace(webhooks.iter().all(|webhook| webhook.failure_policy.as_deref() == Some("Ignore")));
    }
    let is_current = |ca_bundle: &Option<k8s_openapi::ByteString>| {
        ca_bundle.as_ref().is_some_and(|b| b.0 == bundle.as_bytes())
    };
    if webhooks.iter().all(|webhook| is_current(&webhook.client_config.ca_bundle)) {
        return Ok(());
    }
    if !leadership.may_write() {
        return Err(CaBundleError::NotLeader);
    }
    let ca = BASE64.encode(bundle.as_bytes());
    let entries = webhooks.iter().map(|w| json!({"name": w.name, "clientConfig": {"caBundle": ca}}));
    let body = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": name},
        "webhooks": entries.collect::<Vec<_>>(),
    });
    let params = PatchParams::apply(MANAGER_NAME).force();
    let written = timeout(LEADER_WRITE_TIMEOUT, api.patch(name, &params, &Patch::Apply(&body))).await;
    written.map_err(|_| CaBundleError::Timeout)?.map_err(CaBundleError::Call).map(drop)
}

/// Creates a pod as a dry run. Returns a warning if the API server did not call the webhook.
async fn check_reachability(client: &Client) -> Option<String> {
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": format!("{MANAGER_NAME}-reach-"), "labels": {INJECT_LABEL: "enabled"}},
        "spec": {"containers": [{
            "name": "app",
            "image": "app",
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        }], "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}},
    });
    let pod: DynamicObject = serde_json::from_value(pod).ok()?;
    // Use the namespace `default`, which every cluster has.
    let made = timeout(LEADER_WRITE_TIMEOUT, dry_run::create(client, "default", &pod)).await.ok()?;
    reachability_problem(made.map_err(|error| describe_api_error(&error)))
}

/// Returns a warning if the dry run shows that the webhook is unreachable: the pod was admitted or denied without it, or the
/// webhook call failed. Other errors are inconclusive.
fn reachability_problem(made: Result<DynamicObject, String>) -> Option<String> {
    let why = match made {
        Ok(pod) if pod.metadata.annotations.iter().flatten().any(|(name, _)| name == STATUS_ANNOTATION) => {
            return None;
        }
        Ok(_) => "it admitted a pod without calling the webhook".to_owned(),
        Err(error) if error.contains("failed calling webhook") => error,
        Err(error) if error.contains(REQUIRE_PROXY_POLICY_PREFIX) => {
            "it checked a pod without calling the webhook".to_owned()
        }
        Err(_) => return None,
    };
    Some(format!(
        "the API server does not reach the webhook that adds sidecars ({why}), so pods start without one: \
         allow it to connect to port 7452 of the agent pods"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Request, Response};
    use kube::client::Body;
    use sealane_agent_k8s::leader_election::ReplicaRole;
    use sealane_core::model::trust_bundle::Bundle;
    use serde_json::Value;
    use std::convert::Infallible;
    use std::sync::{Arc, Mutex};

    /// A mock API server that has the chart's webhook configuration and stores patches.
    fn api_server() -> (Client, Arc<Mutex<Option<Value>>>) {
        let stored: Arc<Mutex<Option<Value>>> = Arc::default();
        let state = stored.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let state = state.clone();
            async move {
                if request.method() == Method::PATCH {
                    let sent = request.into_body().collect_bytes().await.unwrap();
                    let sent: Value = serde_json::from_slice(&sent).unwrap();
                    *state.lock().unwrap() = Some(sent["webhooks"][0]["clientConfig"]["caBundle"].clone());
                }
                let mut config =
                    json!({"service": {"name": WEBHOOK_SERVICE_NAME, "namespace": "sealane-system"}});
                if let Some(bundle) = &*state.lock().unwrap() {
                    config["caBundle"] = bundle.clone();
                }
                let answer = json!({"metadata": {"name": WEBHOOK_CONFIGURATION_NAME}, "webhooks": [{"name": "pods.sealane.dev",
                    "admissionReviewVersions": ["v1"], "sideEffects": "None", "clientConfig": config}]});
                Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
            }
        });
        (Client::new(service, "default"), stored)
    }

    #[tokio::test(start_paused = true)]
    async fn leader_writes_ca_bundle_and_then_agent_is_ready() {
        let (client, stored) = api_server();
        let trust_domain = "east.fed".parse().unwrap();
        let bundle = Bundle { trust_domain, sequence: 1, refresh_hint_s: 60, roots: vec![vec![1, 2, 3]] };
        let expected = BASE64.encode(roots_config_map::text(&bundle.roots).as_bytes());
        let roots = watch::Sender::new(PublishedRoots { bundle, track_holders: false });
        let standing = watch::Sender::new(ReplicaRole::Follower);
        let not_ready = watch::Sender::new(Some(CA_BUNDLE_PENDING_MESSAGE.to_owned()));
        let mut last_problem = not_ready.subscribe();
        let stop = CancellationToken::new();
        let led = (Leadership::new(standing.subscribe()), not_ready);
        let kept_up = tokio::spawn(run_ca_bundle_reconciler(
            client,
            None,
            roots.subscribe(),
            led,
            watch::Sender::default(),
            stop.clone(),
        ));

        let is_not_ours = |last_problem: &Option<String>| {
            last_problem.as_ref().is_some_and(|why| why.contains("holds the Lease"))
        };
        last_problem.wait_for(is_not_ours).await.unwrap();
        assert_eq!(*stored.lock().unwrap(), None, "who does not hold the Lease writes nothing");

        standing.send_replace(ReplicaRole::Leader { term: 0, until: None, agent: None });
        last_problem.wait_for(Option::is_none).await.unwrap();
        assert_eq!(*stored.lock().unwrap(), Some(json!(expected)));
        stop.cancel();
        kept_up.await.unwrap();
    }

    #[test]
    fn only_leader_stays_unready_until_ca_bundle_is_written() {
        for is_leader in [true, false] {
            assert_eq!(not_ready_reason(&Ok(()), is_leader, Duration::ZERO), None);
            assert!(
                not_ready_reason(
                    &Err(CaBundleError::MissingConfiguration(WEBHOOK_CONFIGURATION_NAME)),
                    is_leader,
                    NOT_READY_RETRY_INTERVAL
                )
                .unwrap()
                .starts_with(CA_BUNDLE_PENDING_MESSAGE)
            );
            assert_eq!(
                not_ready_reason(
                    &Err(CaBundleError::MissingConfiguration(WEBHOOK_CONFIGURATION_NAME)),
                    is_leader,
                    CA_BUNDLE_WAIT_TIMEOUT
                ),
                None
            );
        }
        assert!(
            not_ready_reason(&Err(CaBundleError::Timeout), true, CA_BUNDLE_WAIT_TIMEOUT)
                .unwrap()
                .contains("did not answer")
        );
        assert_eq!(not_ready_reason(&Err(CaBundleError::NotLeader), false, CA_BUNDLE_WAIT_TIMEOUT), None);
    }

    #[test]
    fn only_pod_admitted_without_webhook_shows_it_is_unreachable() {
        let pod = |annotations: serde_json::Value| -> DynamicObject {
            serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
        };
        assert_eq!(reachability_problem(Ok(pod(json!({STATUS_ANNOTATION: "injected"})))), None);
        assert_eq!(reachability_problem(Err("exceeded quota".to_owned())), None);
        assert!(
            reachability_problem(Ok(pod(json!({}))))
                .unwrap()
                .contains("it admitted a pod without calling the webhook")
        );
        let refused = reachability_problem(Err("failed calling webhook \"x\": refused".to_owned()));
        assert!(refused.unwrap().contains("(failed calling webhook"));
        let denied = "ValidatingAdmissionPolicy 'sealane-require-proxy-access' denied request";
        assert!(
            reachability_problem(Err(denied.to_owned())).unwrap().contains("without calling the webhook")
        );
    }
}
