//! Tests the commands of a pipeline with the routes of Gateways.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LocalFederation};
use serde_json::{Value, json};
use std::path::Path;

fn manifest(kind: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "namespace": "shop"});
    format!(
        "{}\n",
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec})
    )
}

fn route(name: &str, parent: &Value, rule: &Value) -> String {
    manifest("HTTPRoute", name, &json!({"parentRefs": [parent], "rules": [rule]}))
}

pub(super) async fn check_foreign_routes_are_refused(
    federation: &LocalFederation,
    cluster: &LabCluster,
    file: &Path,
) -> Result<()> {
    let spec =
        json!({"gatewayClassName": "nginx", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]});
    let route = route("theirs", &json!({"name": "theirs"}), &json!({}));
    std::fs::write(file, &route)?;
    cluster.apply("theirs", &format!("{}---\n{route}", manifest("Gateway", "theirs", &spec)))?;
    let file = file.to_string_lossy();
    let result = federation.sealane(&["wait", "-f", &file, "--allow-missing", "--timeout", "20s"]).await;
    let error = format!("{:#}", result.err().context("the wait fails")?);
    ensure!(error.contains("belong to another controller"), "{error}");
    cluster.remove("theirs")
}
