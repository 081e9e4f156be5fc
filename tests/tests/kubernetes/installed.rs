//! Installs Sealane in two clusters with its charts, as documented. Checks that it starts, that pods of one cluster
//! reach a Service of the other, and that an uninstall leaves the clusters unchanged. Then installs it with the CLI.

use crate::clusters::{POD_START_TIMEOUT, answers, deploy_apps, exec};
use crate::first_call::four_commands;
use crate::history::WatchChange;
use crate::lost_volume::lost_volume;
use crate::port_forward::get_via_port_forward;
use crate::recording::ChangeRecorder;
use crate::snapshot::ClusterSnapshot;
use crate::values::{HelmCluster, install_every_values_file};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{Environment, Product, export, in_clusters, two_flat_clusters};
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout for clusterset names to resolve. CoreDNS discovers new resource kinds only periodically.
const DNS_TIMEOUT: Duration = Duration::from_secs(60);

/// The objects that remain after `helm uninstall`, as docs/operate/uninstall.md says: user-created objects and the
/// federation's state.
const KEPT: [&str; 3] = [
    "Secret sealane-system sealane-join-token",
    "Secret sealane-system sealane-federation",
    "PersistentVolume",
];

#[test]
fn an_export_is_reached_from_the_other_cluster_and_an_uninstall_leaves_nothing() {
    in_clusters(
        "an_export_is_reached_from_the_other_cluster_and_an_uninstall_leaves_nothing",
        async |env_dir| {
            let product = Product { servers: 3, ..Product::of_this_build().await? };
            let environment = Environment::prepared(env_dir, &two_flat_clusters(), &product).await?;
            deploy_workloads(&environment).await?;
            let (east, west) = tokio::try_join!(
                ClusterSnapshot::when_stable(&environment, "east"),
                ClusterSnapshot::when_stable(&environment, "west")
            )?;
            environment.install(&product).await?;
            alive(&environment).await?;
            reached(&environment).await?;
            status_is_local_only(&environment).await?;
            lost_volume(&environment).await?;
            let mut recording = ChangeRecorder::begin(&environment, "west").await?;
            // Cluster `west` leaves the federation as documented. `east` is uninstalled in the worst case: while its agent
            // is crash-looping.
            environment.sealane("east", &["cluster", "remove", "west"]).await?;
            recording.wait_for_change("what is taken away", WatchChange::is_removal).await?;
            drop(recording);
            crash(&environment, "east").await?;
            let site = |cluster| HelmCluster { environment: &environment, cluster };
            let (both, one) = (["sealane-cluster", "sealane-federation"], ["sealane-cluster"]);
            tokio::try_join!(site("east").helm_uninstall(&both), site("west").helm_uninstall(&one))?;
            tokio::try_join!(
                east.wait_until_restored_except(&environment, "east", &KEPT),
                west.wait_until_restored_except(&environment, "west", &KEPT[..1]),
            )?;
            tokio::try_join!(site("east").delete_leftovers(&both), site("west").delete_leftovers(&one))?;
            tokio::try_join!(
                east.wait_until_restored(&environment, "east"),
                west.wait_until_restored(&environment, "west")
            )?;
            install_every_values_file(&environment).await?;
            tokio::try_join!(
                east.wait_until_restored(&environment, "east"),
                west.wait_until_restored(&environment, "west")
            )?;
            // The clusters are now like new ones, except for east's export. Delete it, because east's own pods would answer
            // before west's.
            environment.kubectl("east", &["delete", "serviceexport/echo", "--namespace=shop"]).await?;
            four_commands(&environment, &product).await?;
            tokio::try_join!(site("east").helm_uninstall(&both), site("west").helm_uninstall(&one))?;
            tokio::try_join!(site("east").delete_leftovers(&both), site("west").delete_leftovers(&one))?;
            Ok(())
        },
    );
}

/// Deploys a user's workload: an application, its export and a client.
async fn deploy_workloads(environment: &Environment) -> Result<()> {
    deploy_apps(environment, ["east", "west"]).await?;
    environment.apply("east", &export("echo").to_string()).await?;
    for cluster in ["east", "west"] {
        // A foreign pod labelled like an agent must not block the uninstall.
        let label = ["label", "--namespace=shop", "pod/client", "app.kubernetes.io/name=sealane"];
        let label = [&label[..], &["app.kubernetes.io/component=agent"]].concat();
        environment.kubectl(cluster, &label).await?;
    }
    Ok(())
}

/// Checks that the federation reports both clusters, and that one of them exports.
async fn alive(environment: &Environment) -> Result<()> {
    until_true("both clusters are alive", WAIT_TIMEOUT, async || {
        let status = environment.sealane("east", &["clusters", "--output=json"]).await?;
        let status: Value = serde_json::from_str(&status)?;
        let rows = status["clusters"].as_array().context("no clusters")?;
        let found: Vec<Value> =
            rows.iter().map(|row| json!([row["name"], row["standing"], row["exports"]])).collect();
        ensure!(found == [json!(["east", "live", 1]), json!(["west", "live", 0])], "{found:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

/// A real pod of west calls a real pod of east by its clusterset name, without a proxy.
async fn reached(environment: &Environment) -> Result<()> {
    let ready = ["wait", "--namespace=shop", "--for=condition=Ready", "serviceimport/echo", "--timeout=10s"];
    until_true("west imports", WAIT_TIMEOUT, async || {
        environment.kubectl("west", &ready).await.map(|_| true)
    })
    .await?;
    let ready = ["wait", "--namespace=shop", "--for=condition=Ready", "serviceexport/echo", "--timeout=55s"];
    environment.kubectl("east", &ready).await?;
    let name = "echo.shop.svc.clusterset.local";
    until_true("its name is known", DNS_TIMEOUT, async || {
        let output = exec(environment, "west", &["nslookup", name]).await?;
        ensure!(output.contains("Name:"), "{output}");
        Ok(true)
    })
    .await?;
    // The `cluster.local` name still resolves to the local pod.
    answers(environment, "west", "echo.shop.svc.cluster.local", "west").await?;
    answers(environment, "west", name, "east").await?;
    for cluster in ["east", "west"] {
        check_dns(environment, cluster, name).await?;
    }
    Ok(())
}

/// Sealane's DNS server returns the import's addresses, at each address of its Service.
async fn check_dns(environment: &Environment, cluster: &str, name: &str) -> Result<()> {
    let get = |namespace: &'static str, object: &'static str, path: &'static str| async move {
        let args = ["get", "--namespace", namespace, object, "--output", path];
        environment.kubectl(cluster, &args).await
    };
    let servers = get(NAMESPACE, "service/sealane-dns", "jsonpath={.spec.clusterIPs[*]}").await?;
    let import = get("shop", "serviceimport/echo", "jsonpath={.spec.ips[0]}").await?;
    let families = if cluster == "east" { 2 } else { 1 };
    ensure!(servers.split(' ').count() == families, "sealane-dns of {cluster} has {servers}");
    for server in servers.split(' ') {
        let at = format!("@{server}");
        for transport in ["+notcp", "+tcp"] {
            let output = exec(environment, cluster, &["dig", "+short", transport, &at, name, "A"]).await?;
            ensure!(output.trim() == import, "{server} of {cluster} says {output:?}, the import {import}");
        }
    }
    Ok(())
}

/// An agent's status can be read as documented, and not from outside its pod.
async fn status_is_local_only(environment: &Environment) -> Result<()> {
    let status =
        get_via_port_forward(environment, ("west", NAMESPACE, "sealane-agent-0", 7451), "/status").await?;
    ensure!(status["cluster"] == "west" && status["session"]["synced"] == true, "{status}");
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/sealane-agent-0:7451/proxy/status");
    let refused = environment.kubectl("west", &["get", "--raw", &path]).await;
    let refused = format!("{:#}", refused.err().context("the status is told through the API server")?);
    ensure!(refused.contains("only from this host"), "{refused}");
    Ok(())
}

/// Puts a cluster's agent into a crash loop.
async fn crash(environment: &Environment, cluster: &str) -> Result<()> {
    let chart = sealane_tests::charts::path("sealane-cluster").display().to_string();
    let args = [
        "upgrade",
        "sealane-cluster",
        &chart,
        "--reuse-values",
        "--set=agent.extraArgs={--no-such-argument}",
    ];
    environment.helm(cluster, &args).await?;
    let restarts = "--output=jsonpath={.status.containerStatuses[0].restartCount}";
    until_true("the agent crashes", POD_START_TIMEOUT, async || {
        let get = ["get", "pod", "sealane-agent-0", "--namespace", NAMESPACE, restarts];
        Ok(environment.kubectl(cluster, &get).await?.parse::<u32>().context("no number")? > 0)
    })
    .await
    .map(drop)
}
