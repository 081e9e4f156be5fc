//! The node proxy on a dual-stack cluster of two nodes: pods join, are upgraded and leave under load, and survive crashes and a
//! reboot. The namespace enforces the Pod Security level `restricted`. `flat` declares the tests.

#[path = "node_mode/end_users.rs"]
pub(crate) mod end_users;
#[path = "node_mode/fixture.rs"]
mod fixture;
#[path = "node_mode/load.rs"]
mod load;
#[path = "node_mode/parity.rs"]
pub(crate) mod parity;
#[path = "node_mode/pod_server.rs"]
mod pod_server;

use anyhow::{Context, Result, ensure};
use fixture::{CLUSTER, GREETING, HTTP_PORT, SECOND_NODE, eventually, signal};
use load::{Connection, SECRET_PATH, SteadyLoad};
use rustix::process::Signal;
use sealane_core::net::ports::SIDECAR_ADMIN_PORT;
use sealane_tests::charts;
use sealane_tests::clusters::ObjectKind;
use sealane_tests::traffic::RequestCounts;
use std::net::{Ipv4Addr, SocketAddr};

pub(crate) use fixture::Shop;

/// Fewer descriptors than two for each connection that the loads have closed by the time of the check.
const MAX_WORKER_DESCRIPTORS: usize = 100;

pub(crate) async fn join_upgrade_and_leave(shop: &Shop<'_>) -> Result<()> {
    let environment = shop.0;
    let (targets, client) = (shop.server_addresses().await?, shop.network("client").await?);
    let load = SteadyLoad::start(client.clone(), targets.clone())?;
    let is_plaintext = async || -> Result<bool> {
        let more_calls = async || load.assert_no_failures("they were recorded").await;
        Ok(!environment.capture_plaintext_on_node(CLUSTER, &[SECRET_PATH], more_calls).await?.is_empty())
    };
    ensure!(is_plaintext().await?, "the recording misses the calls of pods outside the mesh");
    shop.label("node").await?;
    eventually("the calls are encrypted", async || Ok(!is_plaintext().await?)).await?;
    let server = SocketAddr::new(shop.pod("server").await?.address()?, HTTP_PORT);
    let captured = SteadyLoad::start(client, [targets, vec![server]].concat())?;
    for (from, to) in [("sided", "server"), ("plain", "server"), ("client", "sided"), ("client", "plain")] {
        shop.call(from, to).await?;
    }
    shop.wait_for_status(&["starts-uncaptured", "client, server"]).await?;
    captured.assert_no_failures("they were captured").await?;
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", shop.worker("client").await?))?.count();
    ensure!(descriptors < MAX_WORKER_DESCRIPTORS, "the worker has {descriptors} descriptors");

    let chart = charts::path("sealane-cluster").display().to_string();
    for round in ["a", "b"] {
        let change = format!("--set=nodeProxy.podAnnotations.round={round}");
        environment.helm(CLUSTER, &["upgrade", "sealane-cluster", &chart, "--reuse-values", &change]).await?;
        shop.wait_for_node_proxy().await?;
        load.assert_no_failures("the node proxy was upgraded").await?;
    }
    environment.helm(CLUSTER, &["rollback", "sealane-cluster"]).await?;
    shop.wait_for_node_proxy().await?;
    ensure!(!is_plaintext().await?, "calls are plaintext after the rollback");

    shop.kubectl(&["label", "namespace/shop", "sealane.dev/mesh-"]).await?;
    eventually("no worker accepts connections", async || {
        Ok(!shop.has_worker("client").await? && !shop.has_worker("server").await?)
    })
    .await?;
    load.assert_no_failures("the pods left the mesh").await?;
    captured.assert_no_failures("the first workers drained").await?;
    ensure!(shop.has_rules("client").await?, "the rules were removed under an open connection");
    drop((load, captured));
    eventually("the rules are removed", async || {
        Ok(!shop.has_rules("client").await? && !shop.has_rules("server").await?)
    })
    .await?;
    shop.assert_no_restarts().await
}

pub(crate) async fn strict_mode_refuses_plaintext_but_not_probes(shop: &Shop<'_>) -> Result<()> {
    shop.apply_policy("*").await?;
    eventually("plaintext is refused", async || Ok(shop.call("plain", "server").await.is_err())).await?;
    eventually("the policy names the gap", async || {
        let reason = shop.api().condition(ObjectKind::AccessPolicy, "server", "Enforced", "reason").await?;
        ensure!(reason == "StartsUncaptured", "the reason is {reason}");
        Ok(true)
    })
    .await?;
    shop.call("sided", "server").await?;
    // The pods keep their workers, and so their policy, while the label asks for sidecars.
    shop.label("sidecar").await?;
    shop.apply_policy("*/ns/shop/sa/client").await?;
    eventually("another identity is denied", async || Ok(shop.call("sided", "server").await.is_err()))
        .await?;
    shop.call("client", "server").await?;
    ensure!(shop.call("plain", "server").await.is_err(), "the label `sidecar` has opened the pod");
    shop.label("node").await?;
    let stat = async || shop.0.sealane(CLUSTER, &["stat", "--output=json"]).await;
    eventually("the workers' requests are counted", async || Ok(stat().await?.contains("shop/server")))
        .await?;
    shop.wait_for_probes().await?;
    shop.assert_no_restarts().await
}

pub(crate) async fn a_hung_worker_is_replaced(shop: &Shop<'_>) -> Result<()> {
    let hung = shop.worker("server").await?;
    signal(hung, Signal::STOP)?;
    eventually("the pod has another worker", async || Ok(shop.worker("server").await? != hung)).await?;
    // After a second failure in a row, the cause stays in the condition although the next worker serves the pod.
    signal(shop.worker("server").await?, Signal::KILL)?;
    eventually("the condition reports the crash loop", async || {
        shop.network("server")
            .await?
            .within(|| Connection::open((Ipv4Addr::LOCALHOST, SIDECAR_ADMIN_PORT).into())?.get("/readyz"))?;
        let message =
            shop.api().condition(ObjectKind::Pod, "server", "sealane.dev/NodeProxy", "message").await?;
        ensure!(message.contains("SIGKILL"), "the message is {message:?}");
        Ok(true)
    })
    .await
}

pub(crate) async fn lost_rules_and_a_new_sandbox_are_captured_again(shop: &Shop<'_>) -> Result<()> {
    shop.nft("client", &["flush", "ruleset"]).await?;
    eventually("the rules are written again", async || shop.has_rules("client").await).await?;
    let address = shop.api().field(ObjectKind::Pod, "client", "/status/podIP").await?;
    signal(shop.pod("client").await?.process_with_argument("/pause").context("no sandbox")?, Signal::KILL)?;
    eventually("the new sandbox is captured", async || {
        Ok(shop.api().field(ObjectKind::Pod, "client", "/status/podIP").await? != address
            && shop.has_rules("client").await?)
    })
    .await
}

pub(crate) async fn crashes_need_no_agent(shop: &Shop<'_>) -> Result<()> {
    eventually("the pods call each other", async || shop.call("client", "server").await.map(|()| true))
        .await?;
    let agents = async |replicas: &str| {
        let scale = ["--namespace=sealane-system", "scale", "statefulset/sealane-agent", replicas];
        shop.0.kubectl(CLUSTER, &scale).await
    };
    agents("--replicas=0").await?;
    shop.0
        .kubectl(
            CLUSTER,
            &["--namespace=sealane-system", "wait", "--for=delete", "pod/sealane-agent-0", "--timeout=50s"],
        )
        .await?;
    let crashes = async {
        // The call waits in the listener until the new worker accepts it.
        shop.0.kill_one(CLUSTER, "--pod=shop/client")?;
        shop.call("client", "server").await?;
        shop.kill_supervisor(SECOND_NODE).await?;
        eventually("the supervisor is back", async || shop.call("client", "server").await.map(|()| true))
            .await
    };
    crashes.await.and(agents("--replicas=1").await)?;
    shop.0.rolled_out(CLUSTER, "statefulset/sealane-agent").await
}

pub(crate) async fn a_reboot_starts_no_new_pod_uncaptured(shop: &Shop<'_>) -> Result<()> {
    let has_answers = async |restarts: &str| {
        let is_running =
            shop.api().field(ObjectKind::Pod, "late", "/status/containerStatuses/0/restartCount").await?
                == restarts;
        Ok(is_running
            && RequestCounts::last_of(&shop.api().log("late", "app", "tailLines=50").await?)?.answered > 0)
    };
    // Without the policy, a call that escapes the capture gets its answer in plaintext.
    shop.kubectl(&["delete", "accesspolicy/server", "--ignore-not-found"]).await?;
    let create_and_reboot = async || {
        shop.create_late_caller().await?;
        eventually("the new pod gets answers", async || has_answers("0").await).await?;
        shop.wait_for_status(&["starts-uncaptured", "client, server"]).await?;
        shop.0.clone().reboot(SECOND_NODE).await?;
        eventually("the pod gets answers after the reboot", async || has_answers("1").await).await
    };
    let seen = shop.0.capture_plaintext_on_node(CLUSTER, &[GREETING], create_and_reboot).await?;
    ensure!(seen.is_empty(), "a pod that was created after the label called in plaintext");
    Ok(())
}

pub(crate) async fn uninstalling_leaves_no_rule(shop: &Shop<'_>) -> Result<()> {
    shop.0.helm(CLUSTER, &["uninstall", "sealane-cluster"]).await?;
    let roles =
        ["get", "clusterrole,clusterrolebinding", "sealane-node", "--ignore-not-found", "--output=name"];
    let left = shop.0.kubectl(CLUSTER, &roles).await?;
    ensure!(left.trim().is_empty(), "the uninstall left {left}");
    eventually("the supervisors have ended", async || {
        Ok(shop.0.namespace(CLUSTER, "sealane-node").list(ObjectKind::Pod, "").await?.is_empty())
    })
    .await?;
    for pod in ["client", "server", "late"] {
        ensure!(!shop.has_rules(pod).await?, "{pod} still has capture rules");
    }
    shop.call("client", "server").await?;
    // Without the annotation, the init container of the next sandbox does not wait.
    let annotations = shop.get("pod/late", "{.metadata.annotations}").await?;
    ensure!(!annotations.contains("sealane.dev/node-proxy"), "{annotations}");
    Ok(())
}
