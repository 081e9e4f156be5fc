//! The chart's admission policies that deny a pod which needs a proxy while no agent answers the webhook.

use super::admission::CONFIGURATIONS;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_ok;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::ControlPlane;
use serde_json::{Value, json};

/// How the names of the admission policies and their bindings begin.
pub(super) const NAME_PREFIX: &str = "sealane-require-proxy-";

fn policies() -> Value {
    let policy = |kind: &str, namespace: &str, name: &str, selector: Value, mut spec: Value| {
        spec["podSelector"] = selector;
        json!({"apiVersion": "sealane.dev/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec})
    };
    let app = |name: &str| json!({"matchLabels": {"app": name}});
    let expressions = json!({"matchExpressions": [
        {"key": "tier", "operator": "In", "values": ["back"]},
        {"key": "team", "operator": "NotIn", "values": ["ops"]},
        {"key": "zone", "operator": "Exists"},
        {"key": "test", "operator": "DoesNotExist"},
    ]});
    let deny = json!([{"deny": {"namespaces": ["guest"]}}]);
    json!({"apiVersion": "v1", "kind": "List", "items": [
        policy("AccessPolicy", "meshed", "deny", app("db"), json!({"rules": deny})),
        policy("AccessPolicy", "meshed", "audit", app("web"), json!({"mode": "Audit", "rules": deny})),
        policy("AccessPolicy", "sealane-system", "strict", expressions, json!({"mtls": "Strict"})),
        policy("EgressPolicy", "meshed", "closed", app("job"), json!({"rules": []})),
        policy("EgressPolicy", "meshed", "audit", app("web"), json!({"mode": "Audit", "rules": []})),
    ]})
}

/// Creates a pod as a dry run, and checks that it is admitted, or denied because of `policy`.
async fn check(plane: &ControlPlane, (namespace, option, policy): (&str, &str, Option<&str>)) -> Result<()> {
    let run = ["run", "trial", "--image=trial", "--dry-run=server", "--namespace", namespace, option];
    until_ok(&format!("{namespace} {option}: denied by {policy:?}"), WAIT_TIMEOUT, async || {
        let result = plane.kubectl(&run).await.map_err(|error| format!("{error:#}"));
        let is_expected = match policy {
            None => result.is_ok(),
            Some(policy) => {
                result.as_ref().is_err_and(|error| error.contains(&format!("enforced {policy} selects it")))
            }
        };
        ensure!(is_expected, "{result:?}");
        Ok(())
    })
    .await
    .map(drop)
}

/// Needs the meshed namespace `meshed`, and the unlabelled `shop` with the strict policy `all`.
pub(super) async fn only_pods_of_enforced_policies_need_the_webhook(plane: &ControlPlane) -> Result<()> {
    plane.apply(&policies().to_string()).await?;
    set_webhook_service(plane, "missing").await?;
    // The denials come first. They show that the API server has loaded the policies.
    for case in [
        ("shop", "--labels=sealane.dev/inject=enabled", Some("AccessPolicy shop/all")),
        ("meshed", "--labels=app=db", Some("AccessPolicy meshed/deny")),
        ("meshed", "--labels=app=job,sealane.dev/mesh=node", Some("EgressPolicy meshed/closed")),
        ("meshed", "--labels=tier=back,zone=a", Some("AccessPolicy sealane-system/strict")),
        ("meshed", "--labels=tier=back,zone=a,team=ops", None),
        ("meshed", "--labels=tier=back,zone=a,test=a", None),
        ("meshed", "--labels=tier=back", None),
        ("meshed", "--labels=app=web", None),
        ("meshed", "--labels=app=db,sealane.dev/mesh=disabled", None),
        ("meshed", "--labels=app=job,sealane.dev/inject=enabled", None),
        (
            "meshed",
            r#"--overrides={"metadata": {"labels": {"app": "db"}}, "spec": {"hostNetwork": true}}"#,
            None,
        ),
        (
            "meshed",
            r#"--overrides={"metadata": {"labels": {"app": "db"}, "annotations": {"sealane.dev/dry-run": "true"}}}"#,
            None,
        ),
        ("shop", "--labels=app=db", None),
    ] {
        check(plane, case).await?;
    }
    set_webhook_service(plane, "sealane-webhook").await?;
    check(plane, ("meshed", "--labels=app=db", None)).await?;
    // Without a node proxy this pod cannot be meshed, and the webhook says so.
    check(plane, ("meshed", "--labels=app=job,sealane.dev/mesh=node", None)).await
}

/// Points the webhooks at this Service.
async fn set_webhook_service(plane: &ControlPlane, service: &str) -> Result<()> {
    let change = |at| json!({"op": "replace", "path": format!("/webhooks/{at}/clientConfig/service/name"), "value": service});
    let patch = format!("--patch={}", json!([change(0), change(1)]));
    for name in CONFIGURATIONS {
        plane.kubectl(&["patch", "mutatingwebhookconfiguration", name, "--type=json", &patch]).await?;
    }
    Ok(())
}
