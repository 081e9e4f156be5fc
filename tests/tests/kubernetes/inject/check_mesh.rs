//! `sealane check --mesh` against a real API server, with the webhook on.

use anyhow::{Result, ensure};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::ControlPlane;
use serde_json::{Value, json};

const NAMESPACE: &str = "preview";

fn objects() -> Value {
    let object = |version: &str, kind: &str, name: &str, spec: Value| {
        let metadata = json!({"namespace": NAMESPACE, "name": name, "labels": {"app": name}});
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
    };
    let containers = json!([{"name": "app", "image": "app"}]);
    let selector = json!({"matchLabels": {"app": "cart"}});
    let rules = json!([{"clusters": ["east"], "namespaces": [NAMESPACE], "ports": [8080]}]);
    let ports = json!([{"name": "http", "port": 8080}, {"name": "admin", "port": 9090}]);
    let ingress = json!([{"ports": [{"port": 8080}]}]);
    let items = json!([
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"namespace": NAMESPACE, "name": "default"}},
        object("v1", "Pod", "cart", json!({"containers": containers})),
        object("v1", "Pod", "host", json!({"containers": containers, "hostNetwork": true})),
        object("v1", "Service", "cart", json!({"selector": {"app": "cart"}, "ports": ports})),
        object("sealane.dev/v1alpha1", "AccessPolicy", "cart", json!({"podSelector": selector, "rules": rules})),
        object("networking.k8s.io/v1", "NetworkPolicy", "cart", json!({"podSelector": selector, "ingress": ingress})),
    ]);
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

pub(super) async fn names_what_the_label_would_change(lab: &LocalLab, plane: &ControlPlane) -> Result<()> {
    plane.apply(&objects().to_string()).await?;
    let kubeconfig = format!("--kubeconfig={}", plane.kubeconfig().display());
    let expected = [
        ("passed", "the injection webhook is on"),
        ("passed", "meshed after a restart: preview/cart"),
        ("warning", "(hostNetwork): preview/host"),
        ("warning", "would refuse calls to preview/cart on port 9090 from: preview/cart"),
        ("failed", "NetworkPolicy preview/cart (Ingress) would block port 15008"),
        ("warning", "to preview/cart:9090"),
        ("note", "by connection: cart:9090"),
    ];
    // The agent may not have published its roots yet.
    until_true("`sealane check --mesh` names the changes", WAIT_TIMEOUT, async || {
        let output =
            lab.launcher().output(&["check", "--mesh", NAMESPACE, &kubeconfig, "-o", "json"]).await?;
        ensure!(!output.stdout.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let groups = report["groups"].as_array().into_iter().flatten();
        let checks: Vec<&Value> = groups.filter_map(|group| group["checks"].as_array()).flatten().collect();
        for (result, text) in expected {
            let has = |check: &&Value| check["result"] == result && check["found"].to_string().contains(text);
            ensure!(checks.iter().any(has), "no {result} check says {text:?}: {report:#}");
        }
        Ok(output.status.code() == Some(1))
    })
    .await?;
    let output = lab.launcher().output(&["check", "--mesh", "absent", &kubeconfig]).await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains("the cluster has no namespace absent"), "{error}");
    Ok(())
}
