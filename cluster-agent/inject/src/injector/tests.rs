use super::*;
use crate::plan::tests::settings;
use http::{Method, Request, Response};
use kube::client::Body;
use sealane_agent_model::index::{FieldErrors, IndexedEgressPolicy, IndexedPolicy};
use sealane_agent_source::SourceStatusPublisher;
use sealane_core::labels::{INJECT_LABEL, MESH_LABEL, MIRROR_ANNOTATION, STATUS_ANNOTATION};
use sealane_core::node_mode::WAIT_CONTAINER;
use serde_json::json;
use std::convert::Infallible;

const LATE: &str = "the API server did not answer a dry run in time";

/// How the API server keeps the checks from succeeding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApiFault {
    /// Each request takes five seconds.
    Slow,
    /// A dry run takes 2.5 s, as with a slow webhook of another product.
    SlowDryRun,
    /// Every request succeeds at once.
    None,
    /// A dry run fails with 500.
    FailedDryRun,
    /// A dry run refuses the pod, and for another reason without a sidecar.
    RefusedDryRun,
}

/// An API server whose namespace has `labels`.
fn api_server(fault: ApiFault, labels: Value) -> kube::Client {
    let namespaces = json!({"metadata": {}, "items": [{"metadata": {"name": "shop", "labels": labels}}]});
    let service = tower::service_fn(move |request: Request<Body>| {
        let namespaces = namespaces.clone();
        async move {
            let is_dry_run = request.method() == Method::POST;
            let sent = request.into_body().collect_bytes().await.unwrap();
            let pod: Value = serde_json::from_slice(&sent).unwrap_or_default();
            let failure = |code: u16, message: &str| {
                (0, code, json!({"kind": "Status", "status": "Failure", "code": code, "message": message}))
            };
            let (delay_ms, code, body) = match (fault, is_dry_run) {
                (ApiFault::Slow, false) => (5_000, 200, namespaces),
                (_, false) => (0, 200, namespaces),
                (ApiFault::None, true) => (0, 200, pod),
                (ApiFault::Slow, true) => (5_000, 200, pod),
                (ApiFault::SlowDryRun, true) => (2_500, 200, pod),
                (ApiFault::FailedDryRun, true) => failure(500, "failed calling webhook"),
                (ApiFault::RefusedDryRun, true) if patch::has_sidecar(&pod) => failure(403, "unknown image"),
                (ApiFault::RefusedDryRun, true) => failure(403, "exceeded quota"),
            };
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    kube::Client::new(service, "default")
}

/// `index` is `None` before the initial sync.
fn injector_of(client: kube::Client, index: Option<ClusterIndex>, fails_open: bool) -> Arc<SidecarInjector> {
    let source = SourceStatusPublisher::default();
    if index.is_some() {
        source.ready();
    }
    let index = Arc::new(RwLock::new(index.unwrap_or_default()));
    let ranges = watch::channel(vec!["10.96.0.0/12".parse().unwrap()]).1;
    SidecarInjector::new(
        client,
        settings("east"),
        index,
        source.sync_state(),
        ranges,
        watch::channel(fails_open).1,
    )
}

/// An injector without policies, whose API server admits every pod slowly.
fn injector(fails_open: bool) -> Arc<SidecarInjector> {
    injector_of(api_server(ApiFault::Slow, json!({})), Some(ClusterIndex::default()), fails_open)
}

/// An index with the policy `shop/p`.
fn with_policy(kind: &str, spec: Value) -> ClusterIndex {
    let object = json!({"metadata": {"name": "p", "namespace": "shop"}, "spec": spec});
    let object = serde_json::from_value(object).unwrap();
    let (mut index, mut errors) = (ClusterIndex::default(), FieldErrors::new());
    if kind == "AccessPolicy" {
        index.policies.extend([IndexedPolicy::reduce(object, &mut errors).unwrap()]);
    } else {
        let (key, policy) = IndexedEgressPolicy::reduce(object, &mut errors).unwrap();
        index.egress_policies.insert(key, Arc::new(policy));
    }
    assert_eq!(errors, []);
    index
}

fn with_strict_policy() -> Option<ClusterIndex> {
    Some(with_policy("AccessPolicy", json!({"mtls": "Strict"})))
}

fn pod(labels: Value) -> Value {
    json!({"metadata": {"labels": labels, "annotations": {}}, "spec": {"containers": [{"name": "app"}]}})
}

fn meshed_pod() -> Value {
    pod(json!({MESH_LABEL: "sidecar"}))
}

/// The admitted pod, or the message that denies it. An error of the webhook is neither, because the API server may ignore it.
async fn admit(injector: &Arc<SidecarInjector>, pod: Value) -> Result<Value, String> {
    let outcome = injector.decide("shop", pod.clone(), false).await.unwrap();
    outcome.denial.map_or_else(|| Ok(patch::apply(&pod, &outcome.changes).unwrap()), Err)
}

async fn admitted_status(injector: &Arc<SidecarInjector>, pod: Value) -> Result<Value, String> {
    Ok(admit(injector, pod).await?["metadata"]["annotations"][STATUS_ANNOTATION].clone())
}

async fn status(
    injector: &Arc<SidecarInjector>,
    annotations: Value,
    is_dry_run: bool,
) -> Result<Value, String> {
    let pod = json!({"metadata": {"labels": {INJECT_LABEL: "enabled"}, "annotations": annotations},
        "spec": {"containers": [{"name": "app"}]}});
    let start = Instant::now();
    let outcome =
        injector.decide("shop", pod.clone(), is_dry_run).await.map_err(|error| error.to_string())?;
    assert!(start.elapsed() < Duration::from_secs(3));
    Ok(patch::apply(&pod, &outcome.changes)?["metadata"]["annotations"][STATUS_ANNOTATION].clone())
}

#[tokio::test(start_paused = true)]
async fn with_a_slow_api_server_the_first_pod_gets_a_status_and_later_pods_get_sidecars() {
    let warning = json!(format!("not injected: {LATE}; replace the pod"));
    for (fails_open, first) in [(true, Ok(warning)), (false, Err(LATE.to_owned()))] {
        let injector = injector(fails_open);
        assert_eq!(status(&injector, json!({}), false).await, first);
        tokio::time::sleep(CHECK_TIMEOUT).await;
        assert_eq!(status(&injector, json!({}), false).await, Ok(json!("injected")));
        tokio::time::sleep(CACHE_TTL * 2).await;
        assert_eq!(status(&injector, json!({}), false).await, first);
    }
}

#[tokio::test(start_paused = true)]
async fn the_dry_run_annotation_exempts_only_dry_runs() {
    let (injector, marked) = (injector(false), json!({DRY_RUN_ANNOTATION: "true"}));
    assert_eq!(status(&injector, marked.clone(), true).await, Ok(Value::Null));
    assert!(status(&injector, marked, false).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn after_a_timeout_only_a_pod_without_an_enforced_policy_starts_without_its_sidecar() {
    let deny = json!([{"deny": {"namespaces": ["guest"]}}]);
    let (access, egress) =
        (|spec| Some(with_policy("AccessPolicy", spec)), |spec| Some(with_policy("EgressPolicy", spec)));
    let imports_only = || pod(json!({INJECT_LABEL: "enabled"}));
    for (case, index, pod, is_required) in [
        ("deny", access(json!({"rules": deny})), meshed_pod(), true),
        ("strict", with_strict_policy(), imports_only(), true),
        ("egress", egress(json!({"rules": []})), meshed_pod(), true),
        ("not synced", None, meshed_pod(), true),
        ("audit", access(json!({"mode": "Audit", "mtls": "Audit", "rules": deny})), meshed_pod(), false),
        ("egress audit", egress(json!({"mode": "Audit", "rules": []})), meshed_pod(), false),
        ("egress of imports only", egress(json!({"rules": []})), imports_only(), false),
        (
            "other pods",
            access(json!({"podSelector": {"matchLabels": {"app": "db"}}, "rules": deny})),
            meshed_pod(),
            false,
        ),
    ] {
        let injector = injector_of(api_server(ApiFault::SlowDryRun, json!({})), index, true);
        let expected = if is_required {
            "injected".to_owned()
        } else {
            format!("not injected: {LATE}; replace the pod")
        };
        assert_eq!(admitted_status(&injector, pod).await, Ok(json!(expected)), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_an_enforced_policy_gets_its_sidecar_or_is_denied_after_any_failure() {
    let denial = |cause: &str| {
        Err(format!(
            "the pod would get no proxy: {cause}. It needs one, because the enforced AccessPolicy shop/p selects it"
        ))
    };
    for fails_open in [true, false] {
        for (fault, expected) in [
            (ApiFault::Slow, denial(LATE)),
            (ApiFault::FailedDryRun, Ok(json!("injected"))),
            (
                ApiFault::RefusedDryRun,
                denial("a dry run refused the pod even without a sidecar: exceeded quota"),
            ),
        ] {
            let injector = injector_of(api_server(fault, json!({})), with_strict_policy(), fails_open);
            assert_eq!(admitted_status(&injector, meshed_pod()).await, expected, "{fault:?}");
        }
        let mut injector =
            injector_of(api_server(ApiFault::FailedDryRun, json!({})), with_strict_policy(), fails_open);
        Arc::get_mut(&mut injector).unwrap().ranges = watch::channel(Vec::new()).1;
        assert!(admit(&injector, meshed_pod()).await.unwrap_err().starts_with("the pod would get no proxy"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_denied_pod_gets_its_sidecar_when_it_is_created_again() {
    let injector = injector_of(api_server(ApiFault::Slow, json!({})), with_strict_policy(), true);
    assert!(admit(&injector, meshed_pod()).await.is_err());
    tokio::time::sleep(CHECK_TIMEOUT).await;
    assert_eq!(admitted_status(&injector, meshed_pod()).await, Ok(json!("injected")));
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_cannot_be_meshed_is_admitted_despite_an_enforced_policy() {
    let (mut on_host, mut mirror) = (meshed_pod(), meshed_pod());
    on_host["spec"]["hostNetwork"] = json!(true);
    mirror["metadata"]["annotations"][MIRROR_ANNOTATION] = json!("1");
    for fault in [ApiFault::Slow, ApiFault::SlowDryRun] {
        let injector = injector_of(api_server(fault, json!({})), with_strict_policy(), true);
        let reason = json!("not injected: the pod uses the network of its node (hostNetwork)");
        assert_eq!(admitted_status(&injector, on_host.clone()).await, Ok(reason), "{fault:?}");
        assert!(admit(&injector, mirror.clone()).await.is_ok(), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_timeout_a_pod_waits_for_its_worker_although_the_index_lacks_its_namespace() {
    let mut index = ClusterIndex::default();
    index.node_proxy = NodeProxyInstallation::Present;
    let injector =
        injector_of(api_server(ApiFault::SlowDryRun, json!({MESH_LABEL: "node"})), Some(index), true);
    let admitted = admit(&injector, pod(json!({}))).await.unwrap();
    assert_eq!(admitted["spec"]["initContainers"][0]["name"], WAIT_CONTAINER);
}

#[tokio::test(start_paused = true)]
async fn while_egress_policies_are_unknown_only_a_pod_with_a_mesh_sidecar_is_denied() {
    let mut on_host = meshed_pod();
    on_host["spec"]["hostNetwork"] = json!(true);
    for fault in [ApiFault::None, ApiFault::SlowDryRun] {
        let mut index = ClusterIndex::default();
        index.egress_knowledge = KindKnowledge::Unknown;
        let injector = injector_of(api_server(fault, json!({})), Some(index), true);
        let denial = admit(&injector, meshed_pod()).await.unwrap_err();
        assert!(denial.starts_with("the agent cannot list EgressPolicies"), "{fault:?}: {denial}");
        for other in [on_host.clone(), pod(json!({INJECT_LABEL: "enabled"}))] {
            assert!(admit(&injector, other).await.is_ok(), "{fault:?}");
        }
    }
}
