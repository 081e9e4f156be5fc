//! Calls inside one cluster between pods with the label `sealane.dev/mesh`, under `mtls: Strict`.

use super::diagnosis::describe_failed_call;
use crate::clusters::POD_START_TIMEOUT;
use crate::upgrade::IMAGE;
use anyhow::{Result, bail, ensure};
use sealane_core::labels::MESH_LABEL;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, shop};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NAMESPACE: &str = "mesh";
/// The application's port in every pod.
pub(super) const PORT: u16 = 8093;
/// The prefix of a response from the StatefulSet. No manifest contains it, because the kubelet expands the pod's name.
const MESHED_MARKER: &str = "secret of db-";
/// The response of the pod without a sidecar. The packet capture must find it.
const PLAINTEXT_MARKER: &str = "secret of plain";

/// The namespace with the meshed pods.
pub(super) struct MeshNamespace<'a> {
    environment: &'a Environment,
    cluster: &'a str,
}

pub(crate) async fn local_calls_are_encrypted_and_authorized(
    environment: &Environment,
    cluster: &str,
    mode: &str,
) -> Result<()> {
    let mesh = MeshNamespace { environment, cluster };
    mesh.deploy(mode).await?;
    let db = mesh.get("pod/db-1", "{.status.podIP}").await?;
    let plain = mesh.get("pod/plain", "{.status.podIP}").await?;
    let cluster_ip = mesh.get("service/any-db", "{.spec.clusterIP}").await?;
    let calls = async || {
        for (from, to) in [("db-0", "db-1"), ("db-1", "db-2"), ("db-2", "db-0")] {
            mesh.expect_response(from, &format!("{to}.db.{NAMESPACE}"), &format!("secret of {to}")).await?;
        }
        mesh.expect_response("db-0", &db, "secret of db-1").await?;
        mesh.expect_response("db-0", &format!("any-db.{NAMESPACE}"), MESHED_MARKER).await?;
        mesh.expect_response("guest", &cluster_ip, MESHED_MARKER).await?;
        mesh.expect_response("db-0", &plain, PLAINTEXT_MARKER).await
    };
    let seen =
        environment.capture_plaintext_on_node(cluster, &[MESHED_MARKER, PLAINTEXT_MARKER], calls).await?;
    ensure!(seen == BTreeSet::from([PLAINTEXT_MARKER.to_owned()]), "the node saw {seen:?} in plaintext");

    let response = mesh.call("plain", &db).await?;
    ensure!(response.is_empty(), "a plaintext caller got {response:?} under Strict");
    environment.apply(cluster, &policy(&format!("*/ns/{NAMESPACE}/sa/db")).to_string()).await?;
    until_true("the policy denies the guest", POD_START_TIMEOUT, async || {
        Ok(mesh.call("guest", &db).await?.is_empty() && mesh.call("guest", &cluster_ip).await?.is_empty())
    })
    .await?;
    mesh.expect_response("db-0", &db, "secret of db-1").await?;
    // Free the node for the following cases.
    mesh.kubectl(&["delete", "statefulset/db", "pod/guest", "pod/plain", "--wait=false"]).await.map(drop)
}

impl MeshNamespace<'_> {
    /// Creates the policy and then the pods, because a pod's capture rules depend on the policy.
    async fn deploy(&self, mode: &str) -> Result<()> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": NAMESPACE, "labels": {MESH_LABEL: mode}}});
        let account = |name| object("v1", "ServiceAccount", name);
        self.apply(&[namespace, account("db"), account("guest"), policy("*")]).await?;
        self.wait(&["--for=condition=Accepted", "accesspolicy/strict"]).await?;
        self.environment.wait_for_webhook(self.cluster, NAMESPACE, mode).await?;
        self.apply(&workloads()).await?;
        self.wait(&["--for=condition=Ready", "pod/db-0", "pod/db-1", "pod/db-2", "pod/guest", "pod/plain"])
            .await
    }

    async fn apply(&self, items: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        self.environment.apply(self.cluster, &list.to_string()).await
    }

    pub(super) async fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.environment.kubectl(self.cluster, &[&["--namespace", NAMESPACE], args].concat()).await
    }

    pub(super) async fn get(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, &format!("--output=jsonpath={path}")]).await
    }

    async fn wait(&self, condition: &[&str]) -> Result<()> {
        let args = [&["wait", "--timeout=50s"], condition].concat();
        until_true(&condition.join(" "), POD_START_TIMEOUT, async || self.kubectl(&args).await.map(|_| true))
            .await
            .map(drop)
    }

    /// Calls a host from a pod. The response is empty if the call is refused.
    async fn call(&self, pod: &str, host: &str) -> Result<String> {
        let script = format!("nc -d -w 5 {host} {PORT} || true");
        self.environment.namespace(self.cluster, NAMESPACE).shell(pod, "client", &script).await
    }

    async fn expect_response(&self, pod: &str, host: &str, prefix: &str) -> Result<()> {
        let reached = until_true(&format!("{pod} reaches {host}"), POD_START_TIMEOUT, async || {
            let response = self.call(pod, host).await?;
            ensure!(response.starts_with(prefix), "the response is {response:?}");
            Ok(true)
        })
        .await;
        let Err(error) = reached else { return Ok(()) };
        // Any pod may answer for a Service, so the first one stands for all.
        let server = prefix.strip_prefix("secret of ").filter(|_| prefix != MESHED_MARKER).unwrap_or("db-0");
        bail!("{error:#}; {}", describe_failed_call(self, pod, host, server).await)
    }
}

fn object(api_version: &str, kind: &str, name: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}})
}

fn with_spec(mut object: Value, spec: Value) -> Value {
    object["spec"] = spec;
    object
}

fn policy(identity: &str) -> Value {
    let spec = json!({"mtls": "Strict", "rules": [{"identities": [identity]}]});
    with_spec(object("sealane.dev/v1alpha1", "AccessPolicy", "strict"), spec)
}

/// The StatefulSet `db` with two unexported Services, the meshed pod `guest`, and the pod `plain` without a sidecar.
fn workloads() -> [Value; 5] {
    let client = shop("west")["items"][2]["spec"]["containers"][0].clone();
    let server = json!({
        "name": "server", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "args": ["serve", format!("--listen=[::]:{PORT}"), "--text=secret of $(POD)"],
    });
    let pod_spec = |account: &str, containers: &[&Value]| json!({"serviceAccountName": account, "terminationGracePeriodSeconds": 0, "containers": containers});
    let labels = json!({"app": "db"});
    let db = json!({
        "serviceName": "db", "replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod_spec("db", &[&server, &client])},
    });
    let ports = json!([{"name": "db", "port": PORT}]);
    let mut plain = with_spec(object("v1", "Pod", "plain"), pod_spec("guest", &[&server, &client]));
    plain["metadata"]["labels"] = json!({MESH_LABEL: "disabled"});
    [
        with_spec(
            object("v1", "Service", "db"),
            json!({"clusterIP": "None", "selector": labels, "ports": ports}),
        ),
        with_spec(object("v1", "Service", "any-db"), json!({"selector": labels, "ports": ports})),
        with_spec(object("apps/v1", "StatefulSet", "db"), db),
        with_spec(object("v1", "Pod", "guest"), pod_spec("guest", &[&client])),
        plain,
    ]
}
