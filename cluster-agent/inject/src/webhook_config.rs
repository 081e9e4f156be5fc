//! Keeps the webhook's `caBundle` in sync with the cluster's roots, and warns when the API server does not call the webhook.
//!
//! A starting agent is not ready until the API server can verify it, so pods created after the agent is ready get sidecars.
//!
//! Invariant: only the leader writes, and only `caBundle` in Sealane's own webhook configuration.

use super::dry_run;
use data_encoding::BASE64;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Client;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use sealane_agent_identity::root_rotation::reconciler::Published;
use sealane_agent_identity::roots_config_map;
use sealane_agent_k8s::leader_election::{Leadership, WRITE};
use sealane_agent_k8s::{Bell, why};
use sealane_core::labels::{LABEL, MANAGER, STATUS};
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The name of the chart's MutatingWebhookConfiguration.
const CONFIGURATION: &str = "sealane-injection";
/// The name of the Service through which the API server reaches the webhook.
pub(super) const SERVICE: &str = "sealane-webhook";

/// How often the configuration is checked. A chart upgrade may have recreated it.
const LOOK: Duration = Duration::from_secs(10);
/// The check interval while this blocks readiness.
const SOON: Duration = Duration::from_secs(1);
/// How long readiness waits for another party's write. It is longer than a dead leader keeps the Lease.
const PATIENCE: Duration = Duration::from_secs(20);
/// How often to test that the API server reaches the webhook.
const REACH: Duration = Duration::from_secs(600);

/// The not-ready reason of an agent that has just started.
pub(super) const UNTOLD: &str =
    "the API server does not trust the certificate of the sidecar injection webhook yet";

/// The `caBundle` could not be confirmed or written.
#[derive(Debug, thiserror::Error)]
enum HookError {
    /// The API server did not answer in time.
    #[error("the API server did not answer within {WRITE:?}")]
    Silent,
    /// The API server rejected the request.
    #[error("{}", why(.0))]
    Call(kube::Error),
    /// The webhook configuration does not exist.
    #[error(
        "there is no MutatingWebhookConfiguration {CONFIGURATION}: the chart creates it with injection.enabled=true"
    )]
    Absent,
    /// The `caBundle` is stale, and only the leader may write it.
    #[error("the replica that holds the Lease has not written the certificate yet")]
    Anothers,
}

/// Reconciles the `caBundle` until stopped. Every replica publishes in `fails_open` whether the `failurePolicy` is `Ignore`.
pub(super) async fn keep(
    client: Client,
    bell: Option<Bell>,
    mut roots: watch::Receiver<Published>,
    (mut leadership, awaited): (Leadership, watch::Sender<Option<String>>),
    fails_open: watch::Sender<bool>,
    stop: CancellationToken,
) {
    let begun = Instant::now();
    // Delay the first reachability check: the API server needs a moment to use a new `caBundle`.
    let (mut told, mut due) = (None, begun + LOOK * 2);
    let (mut pause, mut leads) = (Duration::ZERO, false);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
            () = leadership.writable(), if !leads => {}
            changed = roots.changed() => if changed.is_err() { return },
        }
        leads = leadership.may_write();
        let is_awaited = awaited.borrow().is_some();
        pause = if is_awaited { SOON } else { LOOK };
        let bundle = roots_config_map::text(&roots.borrow_and_update().bundle.roots);
        let result = set(&client, &bundle, &leadership, &fails_open).await;
        if is_awaited {
            awaited.send_replace(unready(&result, leads, begun.elapsed()));
        }
        if matches!(result, Err(HookError::Anothers)) || !leads {
            continue;
        }
        let problem = result.err().map(|error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != told) {
            tracing::warn!(%error, "cannot write the caBundle of the sidecar injection webhook");
        }
        told = problem;
        if told.is_none() && due <= Instant::now() {
            due = Instant::now() + REACH;
            if let Some(problem) = unreached(&client).await {
                tracing::warn!("{problem}");
                if let Some(bell) = &bell {
                    bell.warn("InjectionUnreachable", &problem).await;
                }
            }
        }
    }
}

/// The not-ready reason after `waited`. A write that is not this agent's job does not block readiness forever.
fn unready(result: &Result<(), HookError>, leads: bool, waited: Duration) -> Option<String> {
    let error = result.as_ref().err()?;
    let is_anothers = !leads || matches!(error, HookError::Absent);
    (!is_anothers || waited < PATIENCE).then(|| format!("{UNTOLD}: {error}"))
}

/// Writes the roots into the configuration if they differ and this replica is the leader.
async fn set(
    client: &Client,
    bundle: &str,
    leadership: &Leadership,
    fails_open: &watch::Sender<bool>,
) -> Result<(), HookError> {
    let api: Api<MutatingWebhookConfiguration> = Api::all(client.clone());
    let found = timeout(WRITE, api.get_opt(CONFIGURATION)).await.map_err(|_| HookError::Silent)?;
    let webhooks = found.map_err(HookError::Call)?.ok_or(HookError::Absent)?.webhooks.unwrap_or_default();
    fails_open
        .send_replace(webhooks.iter().all(|webhook| webhook.failure_policy.as_deref() == Some("Ignore")));
    let is_told =
        |given: &Option<k8s_openapi::ByteString>| given.as_ref().is_some_and(|b| b.0 == bundle.as_bytes());
    if webhooks.iter().all(|webhook| is_told(&webhook.client_config.ca_bundle)) {
        return Ok(());
    }
    if !leadership.may_write() {
        return Err(HookError::Anothers);
    }
    let ca = BASE64.encode(bundle.as_bytes());
    let entries = webhooks.iter().map(|w| json!({"name": w.name, "clientConfig": {"caBundle": ca}}));
    let body = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": CONFIGURATION},
        "webhooks": entries.collect::<Vec<_>>(),
    });
    let params = PatchParams::apply(MANAGER).force();
    let written = timeout(WRITE, api.patch(CONFIGURATION, &params, &Patch::Apply(&body))).await;
    written.map_err(|_| HookError::Silent)?.map_err(HookError::Call).map(drop)
}

/// Creates a pod as a dry run. Returns a warning if the API server did not call the webhook.
async fn unreached(client: &Client) -> Option<String> {
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": format!("{MANAGER}-reach-"), "labels": {LABEL: "enabled"}},
        "spec": {"containers": [{
            "name": "app",
            "image": "app",
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        }], "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}},
    });
    let pod: DynamicObject = serde_json::from_value(pod).ok()?;
    // Use the namespace `default`, which every cluster has.
    let made = timeout(WRITE, dry_run::create(client, "default", &pod)).await.ok()?;
    judge(made.map_err(|error| why(&error)))
}

/// Only an admitted pod, or a failed webhook call, is conclusive.
fn judge(made: Result<DynamicObject, String>) -> Option<String> {
    let why = match made {
        Ok(pod) if pod.metadata.annotations.iter().flatten().any(|(name, _)| name == STATUS) => return None,
        Ok(_) => "it admitted a pod without calling the webhook".to_owned(),
        Err(error) if error.contains("failed calling webhook") => error,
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
    use sealane_agent_k8s::leader_election::Standing;
    use sealane_core::model::trust_bundle::Bundle;
    use serde_json::Value;
    use std::convert::Infallible;
    use std::sync::{Arc, Mutex};

    /// A mock API server that has the chart's webhook configuration and stores patches.
    fn api_server() -> (Client, Arc<Mutex<Option<Value>>>) {
        let kept: Arc<Mutex<Option<Value>>> = Arc::default();
        let state = kept.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let state = state.clone();
            async move {
                if request.method() == Method::PATCH {
                    let sent = request.into_body().collect_bytes().await.unwrap();
                    let sent: Value = serde_json::from_slice(&sent).unwrap();
                    *state.lock().unwrap() = Some(sent["webhooks"][0]["clientConfig"]["caBundle"].clone());
                }
                let mut config = json!({"service": {"name": SERVICE, "namespace": "sealane-system"}});
                if let Some(bundle) = &*state.lock().unwrap() {
                    config["caBundle"] = bundle.clone();
                }
                let answer = json!({"metadata": {"name": CONFIGURATION}, "webhooks": [{"name": "pods.sealane.dev",
                    "admissionReviewVersions": ["v1"], "sideEffects": "None", "clientConfig": config}]});
                Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
            }
        });
        (Client::new(service, "default"), kept)
    }

    #[tokio::test(start_paused = true)]
    async fn the_certificate_is_told_once_the_lease_is_held_and_then_the_agent_is_ready() {
        let (client, kept) = api_server();
        let trust_domain = "east.fed".parse().unwrap();
        let bundle = Bundle { trust_domain, sequence: 1, refresh_hint_s: 60, roots: vec![vec![1, 2, 3]] };
        let expected = BASE64.encode(roots_config_map::text(&bundle.roots).as_bytes());
        let roots = watch::Sender::new(Published { bundle, matters: false });
        let standing = watch::Sender::new(Standing::Follower);
        let awaited = watch::Sender::new(Some(UNTOLD.to_owned()));
        let mut told = awaited.subscribe();
        let stop = CancellationToken::new();
        let led = (Leadership::new(standing.subscribe()), awaited);
        let kept_up =
            tokio::spawn(keep(client, None, roots.subscribe(), led, watch::Sender::default(), stop.clone()));

        let is_anothers =
            |told: &Option<String>| told.as_ref().is_some_and(|why| why.contains("holds the Lease"));
        told.wait_for(is_anothers).await.unwrap();
        assert_eq!(*kept.lock().unwrap(), None, "who does not hold the Lease writes nothing");

        standing.send_replace(Standing::Leader { term: 0, until: None, agent: None });
        told.wait_for(Option::is_none).await.unwrap();
        assert_eq!(*kept.lock().unwrap(), Some(json!(expected)));
        stop.cancel();
        kept_up.await.unwrap();
    }

    #[test]
    fn only_the_replica_that_writes_is_unready_until_the_api_server_knows_the_webhook() {
        for leads in [true, false] {
            assert_eq!(unready(&Ok(()), leads, Duration::ZERO), None);
            assert!(unready(&Err(HookError::Absent), leads, SOON).unwrap().starts_with(UNTOLD));
            assert_eq!(unready(&Err(HookError::Absent), leads, PATIENCE), None);
        }
        assert!(unready(&Err(HookError::Silent), true, PATIENCE).unwrap().contains("did not answer"));
        assert_eq!(unready(&Err(HookError::Anothers), false, PATIENCE), None);
    }

    #[test]
    fn only_a_pod_that_was_made_without_us_shows_that_nobody_asks() {
        let pod = |annotations: serde_json::Value| -> DynamicObject {
            serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
        };
        assert_eq!(judge(Ok(pod(json!({STATUS: "injected"})))), None);
        assert_eq!(judge(Err("exceeded quota".to_owned())), None);
        assert!(judge(Ok(pod(json!({})))).unwrap().contains("it admitted a pod without calling the webhook"));
        let refused = judge(Err("failed calling webhook \"x\": refused".to_owned()));
        assert!(refused.unwrap().contains("(failed calling webhook"));
    }
}
