//! Tests `sealane dns` against a real API server and a real CoreDNS.

use crate::clusters::{answers, exec};
use crate::rendered::{restart_dns, run};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::Environment;
use sealane_tests::control_plane::{ControlPlane, PooledControlPlane, Shape, with_plane};
use sealane_tests::third_party::nslookup;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// kubeadm's Corefile, plus a user's comment and without the final newline.
const KUBEADM: &str = ".:53 {\n    errors\n    kubernetes cluster.local in-addr.arpa ip6.arpa {\n\tpods insecure\n    }\n    \
                       forward . /etc/resolv.conf\n    reload\n}\n# ours: do not touch";
const OF_AKS: &str = ".:53 {\n    kubernetes cluster.local\n    reload\n}\nimport custom/*.server\n";
const GET: [&str; 4] = ["get", "configmap", "--namespace=kube-system", "--output=json"];

fn config_map(name: &str, key: &str, value: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": "kube-system"}, "data": {key: value},
    })
}

/// Builds the manifest of a CoreDNS workload that mounts these ConfigMaps.
fn coredns(config_maps: &[&str]) -> Value {
    let labels = json!({"k8s-app": "kube-dns"});
    let volumes: Vec<Value> =
        config_maps.iter().map(|name| json!({"name": name, "configMap": {"name": name}})).collect();
    let containers = json!([{"name": "coredns", "image": "registry.k8s.io/coredns/coredns:v1.12.2"}]);
    let pod = json!({"serviceAccountName": "coredns", "containers": containers, "volumes": volumes});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "coredns", "namespace": "kube-system"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    })
}

async fn apply(plane: &ControlPlane, objects: &[Value]) -> Result<()> {
    plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()).await
}

async fn get(plane: &ControlPlane, name: &str) -> Result<Value> {
    Ok(serde_json::from_str(&plane.kubectl(&[&GET[..], &[name]].concat()).await?)?)
}

/// Runs `sealane dns`, and checks the kinds of change that it made or would make.
async fn dns(lab: &LocalLab, plane: &ControlPlane, args: &[&str], expected: &[&str]) -> Result<()> {
    let kubeconfig = plane.kubeconfig().display().to_string();
    let all = [&["dns"], args, &["--output=json", "--kubeconfig", &kubeconfig]].concat();
    let plan: Value = serde_json::from_str(&lab.launcher().run(&all).await?)?;
    let changes = plan["changes"].as_array().context("no changes")?;
    let kinds: Vec<&str> = changes.iter().filter_map(|change| change["kind"].as_str()).collect();
    ensure!(kinds == expected, "{args:?}: {plan}");
    Ok(())
}

#[test]
fn zone_is_added_to_and_removed_from_the_coredns_config() {
    with_plane("zone_is_added_to_and_removed_from_the_coredns_config", async |lab| {
        let plane = PooledControlPlane::acquire(lab, Shape::new("names", 12)).await?;
        let namespace =
            |name: &str| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "sealane-dns", "namespace": "sealane-system"},
            "spec": {"clusterIP": "10.96.0.53", "ports": [{"port": 53, "protocol": "UDP"}]},
        });
        apply(&plane, &[namespace("kube-system"), namespace("sealane-system"), service]).await?;
        apply(&plane, &[config_map("coredns", "Corefile", KUBEADM), coredns(&["coredns"])]).await?;
        in_the_corefile(lab, &plane).await?;
        apply(&plane, &[config_map("coredns", "Corefile", OF_AKS), coredns(&["coredns", "coredns-custom"])])
            .await?;
        beside_the_corefile(lab, &plane).await
    });
}

async fn in_the_corefile(lab: &LocalLab, plane: &ControlPlane) -> Result<()> {
    let corefile = async || -> Result<String> {
        Ok(get(plane, "coredns").await?["data"]["Corefile"].as_str().context("no Corefile")?.to_owned())
    };
    // A plan or dry run changes nothing.
    for args in [&["plan"][..], &["apply", "--dry-run"]] {
        dns(lab, plane, args, &["grant", "config_map"]).await?;
        let text = corefile().await?;
        ensure!(text == KUBEADM, "{text}");
    }
    dns(lab, plane, &["apply"], &["grant", "config_map"]).await?;
    let text = corefile().await?;
    ensure!(text.starts_with(KUBEADM) && text.contains("multicluster clusterset.local"), "{text}");
    let subject = "--output=jsonpath={.subjects[*].name}";
    let bound = plane.kubectl(&["get", "clusterrolebinding", "sealane-dns", subject]).await?;
    ensure!(bound == "coredns", "{bound}");

    let before = get(plane, "coredns").await?;
    dns(lab, plane, &["apply"], &[]).await?;
    let after = get(plane, "coredns").await?;
    ensure!(after == before, "{after}");
    dns(lab, plane, &["apply", "--method=stub-domain"], &["config_map"]).await?;
    let text = corefile().await?;
    ensure!(text.contains("forward . 10.96.0.53"), "{text}");

    // `sealane dns undo` preserves the changes that other users made to the ConfigMap.
    let log = |text: &str| text.replace("    reload\n", "    reload\n    log\n");
    let changed = json!({"data": {"Corefile": log(&text), "theirs": "x"}}).to_string();
    let patch =
        ["patch", "configmap", "coredns", "--namespace=kube-system", "--type=merge", "--patch", &changed];
    plane.kubectl(&patch).await?;
    dns(lab, plane, &["undo"], &["config_map", "revoke"]).await?;
    let after = get(plane, "coredns").await?["data"].clone();
    ensure!(after == json!({"Corefile": log(KUBEADM), "theirs": "x"}), "{after}");
    dns(lab, plane, &["undo"], &[]).await?;
    let roles = ["get", "clusterrole,clusterrolebinding", "--output=name"];
    let roles = plane.kubectl(&roles).await?;
    ensure!(!roles.contains("sealane-dns"), "{roles}");
    Ok(())
}

/// Where the cloud provider owns the Corefile, Sealane's server block goes in a separate ConfigMap, which may be absent
/// before the apply and after the undo.
async fn beside_the_corefile(lab: &LocalLab, plane: &ControlPlane) -> Result<()> {
    let before = get(plane, "coredns").await?;
    dns(lab, plane, &["apply"], &["grant", "config_map"]).await?;
    let custom = get(plane, "coredns-custom").await?;
    let block = custom["data"]["sealane.server"].as_str().context("no block")?;
    ensure!(block.contains("multicluster clusterset.local"), "{block}");
    dns(lab, plane, &["undo"], &["config_map", "revoke"]).await?;
    let left = get(plane, "coredns-custom").await.ok();
    ensure!(left.is_none(), "{left:?}");
    let after = get(plane, "coredns").await?;
    ensure!(after == before, "{after}");
    Ok(())
}

/// With an installer's RBAC role: CoreDNS resolves an import after `apply` and not after `undo`, and always resolves the
/// cluster's own names.
pub(crate) async fn names_resolve(environment: &Environment) -> Result<()> {
    let corefile = async || -> Result<String> {
        let map: Value =
            serde_json::from_str(&environment.kubectl("east", &[&GET[..], &["coredns"]].concat()).await?)?;
        Ok(map["data"]["Corefile"].as_str().context("no Corefile")?.to_owned())
    };
    let whole = corefile().await?;
    let (plain, _) =
        whole.split_once("clusterset.local:53 {").context("the test's CoreDNS has no such block")?;
    environment.apply("east", &config_map("coredns", "Corefile", plain).to_string()).await?;
    let import = json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
        "metadata": {"name": "cart", "namespace": "shop"},
        "spec": {"type": "ClusterSetIP", "ips": ["10.9.8.7"], "ports": [{"port": 80, "protocol": "TCP"}]},
    });
    environment.apply("east", &import.to_string()).await?;

    let output = run(environment, &["dns", "apply"]).await?;
    ensure!(output.contains("rollout restart deployment/coredns"), "{output}");
    restart_dns(environment).await?;
    let name = "cart.shop.svc.clusterset.local.";
    until_true("CoreDNS answers for an import", WAIT_TIMEOUT, async || {
        let output = exec(environment, "east", &["nslookup", name]).await?;
        ensure!(nslookup::addresses(&output) == BTreeSet::from(["10.9.8.7".to_owned()]), "{output}");
        Ok(true)
    })
    .await?;
    answers(environment, "east", "echo.shop.svc.cluster.local", "east").await?;

    run(environment, &["dns", "undo"]).await?;
    let left = corefile().await?;
    ensure!(left == plain, "{left}");
    restart_dns(environment).await?;
    answers(environment, "east", "echo.shop.svc.cluster.local", "east").await?;
    let output = exec(environment, "east", &["nslookup", name]).await;
    ensure!(!output.is_ok_and(|output| output.contains("10.9.8.7")), "it still answers");
    Ok(())
}
