//! Policies from observed traffic, EgressPolicies and exits, on two clusters in separate networks.

#[path = "egress/listed.rs"]
mod listed;
#[path = "egress/suggested.rs"]
mod suggested;

use super::page::GuidePage;
use super::{pod, start_clusters};
use anyhow::{Context, Result};
use sealane_core::labels::MESH_LABEL;
use sealane_tests::clusters::command::{COMMAND_TIMEOUT, run};
use sealane_tests::clusters::layout::{HUB, Topology};
use sealane_tests::clusters::{Environment, in_clusters};
use sealane_tests::outside::{self, LOCAL_ROUTE, OutsideClient, ZONE};
use serde_json::{Value, json};

#[test]
fn suggested_policies_survive_a_failover_and_exits_fix_the_source() {
    in_clusters("suggested_policies_survive_a_failover_and_exits_fix_the_source", async |env_dir| {
        let environment = &start_clusters(env_dir, 2, Topology::Networks).await?;
        let certificate = start_outside_hosts(environment).await?;
        let client =
            OutsideClient::new(environment.plans().next().context("no cluster")?.dns(), &certificate)?;
        suggested::enforce_under_load(environment, &client).await.context("suggested policies")?;
        follow_guide(environment).await.context("egress.md")?;
        listed::rules_and_exits(environment, &client, &certificate.pem()).await
    });
}

/// Starts the hosts in the network between the clusters, and delegates their zone to them.
async fn start_outside_hosts(environment: &Environment) -> Result<rcgen::Certificate> {
    let mut route = environment.command("ip")?;
    route.args(LOCAL_ROUTE.split(' '));
    run(&mut route.into(), COMMAND_TIMEOUT).await?;
    for cluster in ["east", "west"] {
        let kubectl =
            async |args: &[&str]| environment.kubectl(cluster, &[&["-nkube-system"], args].concat()).await;
        let corefile = kubectl(&["get", "configmap/coredns", "-ojsonpath={.data.Corefile}"]).await?;
        let patch =
            json!({"data": {"Corefile": format!("{corefile}{ZONE}:53 {{\n    forward . {HUB}\n}}\n")}});
        kubectl(&["patch", "configmap/coredns", &format!("--patch={patch}")]).await?;
        kubectl(&["rollout", "restart", "deployment/coredns"]).await?;
    }
    let start = || environment.enter().and_then(|()| outside::start(HUB.into()));
    std::thread::scope(|scope| scope.spawn(start).join().unwrap())
}

/// The guide's `cart` is a Deployment with curl.
async fn follow_guide(environment: &Environment) -> Result<()> {
    let container =
        json!({"name": "app", "image": "nicolaka/netshoot:v0.15", "command": ["sleep", "infinity"]});
    let template = json!({"metadata": {"labels": {"app": "cart", MESH_LABEL: "sidecar"}},
        "spec": {"serviceAccountName": "cart", "terminationGracePeriodSeconds": 1, "containers": [container]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "cart", "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"app": "cart"}}, "strategy": {"type": "Recreate"}, "template": template}});
    environment.apply("east", &deployment.to_string()).await?;
    let mut page = GuidePage::open(environment, "egress.md")?;
    page.replace("api.bank.", "bank.")?;
    page.replace(".example", &format!(".{ZONE}"))?;
    // The image has no root certificates.
    page.replace("curl", "curl --insecure")?;
    page.run_through("http://").await?;
    page.expect_failure("https://", 35).await?;
    let cart = pod(environment, "east", "cart").await?;
    page.replace("cart-1", cart.object()["metadata"]["name"].as_str().context("no name")?)?;
    page.run_through("sealane check").await?;
    page.finish()
}

/// A pod, and a ServiceAccount of its name.
fn with_account(mut pod: Value) -> [Value; 2] {
    let name = pod["metadata"]["name"].clone();
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": "shop"}});
    pod["spec"]["serviceAccountName"] = name;
    [account, pod]
}
