//! The agent's right to patch pods in node mode, and the admission policy that limits it.

use super::AGENT;
use anyhow::{Result, anyhow, ensure};
use sealane_agent_k8s::Kubernetes;
use sealane_agent_k8s::worker_condition::PodTarget;
use sealane_core::node_mode::{NODE_PROXY, REASON_CAPTURED, REASON_WORKER_FAILED};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::{NAMESPACE, RELEASE, objects, render};
use sealane_tests::control_plane::ControlPlane;
use serde_json::{Value, json};

const POD: &str = "patched";
const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

pub(super) async fn are_limited_and_end_with_the_uninstall(
    lab: &LocalLab,
    plane: &ControlPlane,
) -> Result<()> {
    let values = [RELEASE, "injection.enabled=true", "nodeProxy.enabled=true"];
    let mut items = objects(&render("sealane-cluster", None, &values)?)?;
    items.retain(|object| {
        [NODE_PROXY, "sealane-cleanup"].iter().any(|name| object["metadata"]["name"] == *name)
            && ["DaemonSet", "Job", "ResourceQuota"].iter().all(|kind| object["kind"] != *kind)
    });
    plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await?;
    let (uid, supervisor_uid) = (create_pod(plane, "shop").await?, create_pod(plane, NODE_PROXY).await?);
    other_fields_are_refused(plane).await?;

    let kubeconfig = plane.kubeconfig_of(AGENT, "")?;
    let access = Kubernetes {
        kubeconfig: Some(kubeconfig.clone()),
        context: None,
        namespace: NAMESPACE.parse()?,
        replica: String::new(),
    };
    let client = sealane_agent_k8s::client(&access).await?;
    // A supervisor drains while its pod is terminating.
    plane.kubectl(&["delete", "pod", POD, "--namespace", NODE_PROXY, "--wait=false"]).await?;
    let supervisor = PodTarget { namespace: NODE_PROXY, name: POD, uid: &supervisor_uid };
    let pod = PodTarget { namespace: "shop", name: POD, uid: &uid };
    for result in [
        supervisor.set_label(&client, COMPONENT_LABEL, "node-proxy-draining").await,
        pod.set_condition(&client, false, REASON_WORKER_FAILED, "it crashed").await,
        pod.set_condition(&client, true, REASON_CAPTURED, "").await,
    ] {
        result.map_err(|error| anyhow!("the agent's own patch is refused: {error}"))?;
    }

    lab.launcher().run(&["uninstall", "--kubeconfig", &kubeconfig.to_string_lossy(), "--yes"]).await?;
    let released = plane.kubectl(&["get", "pod", POD, "--namespace=shop", "--output=json"]).await?;
    ensure!(!released.contains("sealane.dev/"), "{released}");
    let left =
        plane.kubectl(&["get", "clusterrole,clusterrolebinding", NODE_PROXY, "--ignore-not-found"]).await?;
    ensure!(left.trim().is_empty(), "the uninstall left {left}");
    Ok(())
}

/// Creates a running pod, and returns its UID.
async fn create_pod(plane: &ControlPlane, namespace: &str) -> Result<String> {
    let metadata = json!({"name": POD, "namespace": namespace, "labels": {COMPONENT_LABEL: "node-proxy"}});
    let spec =
        json!({"nodeName": "a", "serviceAccountName": POD, "containers": [{"name": "app", "image": "app"}]});
    plane.kubectl(&["create", "serviceaccount", POD, "--namespace", namespace]).await?;
    plane
        .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string())
        .await?;
    let conditions = ["Ready", "Initialized"].map(|name| json!({"type": name, "status": "True"}));
    let status = json!({"status": {"phase": "Running", "conditions": conditions}});
    patch_status(plane, namespace, &status, &["--output=jsonpath={.metadata.uid}"]).await
}

async fn patch_status(
    plane: &ControlPlane,
    namespace: &str,
    patch: &Value,
    options: &[&str],
) -> Result<String> {
    let patch = format!("--patch={patch}");
    plane
        .kubectl(
            &[&["patch", "pod", POD, "--subresource=status", "--namespace", namespace, &patch], options]
                .concat(),
        )
        .await
}

async fn other_fields_are_refused(plane: &ControlPlane) -> Result<()> {
    // kubectl reads a pod before it patches it.
    plane
        .kubectl(&["create", "clusterrole", "get-pods", "--verb=get", "--resource=pods,pods/status"])
        .await?;
    plane
        .kubectl(&["create", "clusterrolebinding", "get-pods", "--clusterrole=get-pods", "--user", AGENT])
        .await?;
    for (namespace, patch) in [
        ("shop", json!({"metadata": {"labels": {"app": "cart"}}})),
        ("shop", json!({"metadata": {"labels": null}})),
        ("shop", json!({"metadata": {"labels": {COMPONENT_LABEL: "node-proxy-draining"}}})),
        (NODE_PROXY, json!({"metadata": {"labels": {COMPONENT_LABEL: "agent"}}})),
        ("shop", json!({"metadata": {"annotations": {"sealane.dev/exclude-inbound-ports": "80"}}})),
        ("shop", json!({"metadata": {"finalizers": ["example.org/hold"]}})),
        ("shop", json!({"status": {"podIP": "10.9.0.1"}})),
        ("shop", json!({"status": {"phase": "Failed"}})),
        ("shop", json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}})),
        ("shop", json!({"status": {"conditions": null}})),
    ] {
        // A new policy takes effect after a moment.
        until_true(&format!("the policy refuses {patch}"), WAIT_TIMEOUT, async || {
            match patch_status(plane, namespace, &patch, &["--as", AGENT, "--dry-run=server"]).await {
                Err(error) if format!("{error:#}").contains("Sealane's agent may change") => Ok(true),
                other => other.map(|_| false),
            }
        })
        .await?;
    }
    plane.kubectl(&["delete", "clusterrole,clusterrolebinding", "get-pods"]).await.map(drop)
}
