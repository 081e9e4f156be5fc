//! Tests the commands of a pipeline with the routes of Gateways.

use super::wait_for_output;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::ingress::{SECRET_MANIFEST, gateway_and_route};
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
    let result = federation.sealane(&["wait", "-f", &file, "--allow-missing", "--timeout", "60s"]).await;
    let error = format!("{:#}", result.err().context("the wait fails")?);
    ensure!(error.contains("belongs to another controller"), "{error}");
    cluster.remove("theirs")
}

/// `wait` checks the Gateway, its route and its Secret as `cluster` has them, and notices another listener or certificate.
pub(super) async fn check_wait(
    federation: &LocalFederation,
    cluster: &LabCluster,
    file: &Path,
) -> Result<()> {
    let secret = std::fs::read_to_string(cluster.root().join(format!("manifests/{SECRET_MANIFEST}.yaml")))?;
    let (applied, path) = (format!("{}---\n{secret}", gateway_and_route("cart")), file.to_string_lossy());
    std::fs::write(file, &applied)?;
    let output = federation.sealane(&["wait", "-f", &path]).await?;
    ensure!(output.matches("in force").count() == 3 && output.contains("Secret shop/shop-tls"), "{output}");
    for other in [applied.replace("name: https,", "name: tls,"), applied.replace("BEGIN CERTIFICATE", "")] {
        std::fs::write(file, other)?;
        wait_for_output(federation, &["wait", "-f", &path, "--timeout=1s"], "other content than the file")
            .await?;
    }
    Ok(())
}

/// The Gateway in east has the one route `public`, to `cart` in west.
pub(super) async fn check_previews(federation: &LocalFederation, file: &Path) -> Result<()> {
    let to = |name: &str| json!({"backendRefs": [{"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": name, "port": 80}]});
    let (public, mut slow) = (json!({"name": "public"}), to("cart"));
    slow["timeouts"] = json!({"request": "9s"});
    for (route, expected) in [
        (route("public", &public, &to("cart-v2")), "to Gateway shop/public (listener http"),
        (route("public", &public, &to("cart-v2")), "shop/cart-v2:80"),
        (route("public", &public, &to("cart")), "nothing changes"),
        (route("public", &public, &slow), "retries of HTTPRoute shop/public rules[0] would change"),
        (route("public", &public, &to("crat")), "BackendNotFound"),
        (route("canary", &public, &to("cart-v2")), "HTTPRoute shop/canary rules[0]"),
        (route("sorts-last", &public, &to("cart-v2")), "would get no traffic"),
        (route("public", &json!({"name": "public", "port": 1}), &to("cart")), "NoMatchingParent"),
        (route("public", &json!({"name": "other"}), &to("cart")), "no existing Gateway"),
    ] {
        std::fs::write(file, route)?;
        wait_for_output(
            federation,
            &["what-if", "-f", &file.to_string_lossy(), "--cluster", "east"],
            expected,
        )
        .await?;
    }
    let outage = federation.sealane(&["what-if", "--cluster-down", "west"]).await?;
    let is_lost =
        |line: &str| line.starts_with("shop/sealane-ingress-public") && line.ends_with("no endpoints");
    ensure!(outage.lines().any(is_lost) && outage.contains("HTTPRoute shop/public rules[0]"), "{outage}");
    Ok(())
}
