//! Requests between clusters: which pod answers, over which path, and whether they are encrypted.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::console::DemoConsole;
use sealane_demo::echo_app::Greeting;
use sealane_demo::harness::{LabClusterSpec, LocalLab, LocalPodSpec, http, inspect, wait};
use sealane_demo::steps::{cross_cluster, enrollment, failover, networks, unexport};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, benchmark, call, in_lab};
use std::collections::BTreeMap;
use std::time::Duration;

#[test]
fn the_steps_of_traffic() {
    in_lab(async |lab| {
        let console = &mut DemoConsole::silent();
        let world = &mut enrollment::enrol(lab, console).await?;
        cross_cluster::export_becomes_callable(world, console).await?;
        cross_cluster::both_identities(world, console).await?;
        cross_cluster::ciphertext_only(world, console).await?;
        networks::direct_and_overlapping(world, console).await?;
        failover::local_first(world, console).await?;
        unexport::refused(world, console).await
    });
}

/// A terminating pod still gets calls from other clusters until another pod is ready. Its cluster has the longest possible
/// name.
#[test]
fn a_pod_that_drains_is_called_while_no_other_is_ready() {
    in_lab(async |lab| {
        let west = format!("{}-west", "x".repeat(58));
        let mut pair =
            ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), LabClusterSpec::new(&west, 3)).await?;
        let slice = std::fs::read_to_string(pair.west.root().join("manifests/shop.echo.echo-1.slice.yaml"))?;
        let ending = slice.replace("ready: true", "{ready: false, serving: true, terminating: true}");
        let ending = ending.replace("conditions:\n    {", "conditions: {");
        pair.west.apply("shop.echo.echo-1.slice", &ending)?;
        let client = pair.federation.client()?;
        let await_reason = async |reason: &str| {
            wait::until_true(reason, WAIT_TIMEOUT, async || {
                let decisions = client.explain("shop/echo", "east").await?.decisions;
                Ok(decisions.iter().any(|decision| decision.reason.contains(reason)))
            })
            .await
        };
        await_reason("the pods behind it are terminating, but no ready endpoint is left").await?;
        for _ in 0..20 {
            ensure!(call(&pair.east, "echo").await?.name == format!("{west}/echo-1"));
        }
        let next = LocalPodSpec::server("echo-2", "echo", lab.address(9, 11), 8080, 15_008).of("echo");
        pair.west.start_pod(next).await?;
        pair.wait_for_answer(&format!("{west}/echo-2")).await?;
        await_reason("its pod is terminating, and ready endpoints are left").await?;
        for _ in 0..20 {
            ensure!(call(&pair.east, "echo").await?.name == format!("{west}/echo-2"));
        }
        Ok(())
    });
}

#[test]
fn east_imports_from_west_that_imports_nothing() {
    in_lab(async |lab| {
        let mut west = LabClusterSpec::new("west", 3);
        west.grants = ["--imports", "nothing-at-all"].map(str::to_owned).to_vec();
        let mut pair = ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), west).await?;
        pair.east.serve("shop", "cart", 80)?;
        pair.east.export("shop", "cart")?;
        exported(&pair, "cart").await?;
        let explained = pair.federation.client()?.explain("shop/cart", "west").await?;
        ensure!(!explained.imported && explained.not_imported.is_some(), "west imports: {explained:?}");
        let imports = std::fs::read_dir(pair.west.out().join("serviceimports")).map_or(0, Iterator::count);
        ensure!(imports == 0, "{imports} imports were written in west");
        for _ in 0..20 {
            ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
        }
        ensure!(pair.west.exited_processes().is_empty());
        Ok(())
    });
}

/// If a grant forbids an export or its manifest is invalid, every query about the service says so, from any cluster.
#[test]
fn a_refused_export_is_explained() {
    in_lab(async |lab| {
        let mut west = LabClusterSpec::new("west", 3);
        west.grants = ["--exports", "shop"].map(str::to_owned).to_vec();
        let pair = ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1), west).await?;
        pair.west.serve("bank", "vault", 80)?;
        pair.west.export("bank", "vault")?;
        let client = pair.federation.client()?;
        wait::until_true("the refusal is explained", WAIT_TIMEOUT, async || {
            let troubles = client.explain("bank/vault", "east").await?.troubles;
            let why =
                "the federation refuses the export: the export grant \"shop\" of cluster west does not cover";
            Ok(troubles.len() == 1 && troubles[0].cluster == "west" && troubles[0].message.starts_with(why))
        })
        .await?;
        pair.west.unexport("bank", "vault")?;
        wait::until_true("it is over", WAIT_TIMEOUT, async || {
            Ok(client.explain("bank/vault", "east").await?.troubles.is_empty())
        })
        .await?;
        let service = "apiVersion: v1\nkind: Service\nmetadata: {name: vault, namespace: bank}\nspec: {ports: [{port: 70000}]}\n";
        std::fs::write(pair.west.root().join("manifests/slip.yaml"), service)?;
        wait::until_true("the manifest's mistake is explained", WAIT_TIMEOUT, async || {
            let troubles = client.explain("bank/vault", "east").await?.troubles;
            let is_expected = |message: &str| {
                message.starts_with("Service bank/vault: spec.ports[0].port: 70000 is not a port")
                    && message.contains("slip.yaml")
            };
            Ok(troubles.iter().any(|t| is_expected(&t.message)))
        })
        .await?;
        std::fs::write(
            pair.west.root().join("manifests/slip.yaml"),
            "metadata: {name: vault namespace: bank}\n",
        )?;
        wait::until_true("a manifest that can not be read is told", WAIT_TIMEOUT, async || {
            let troubles = client.explain("bank/vault", "east").await?.troubles;
            Ok(troubles.iter().any(|t| t.message.starts_with("slip.yaml: ")))
        })
        .await?;
        Ok(())
    });
}

async fn exported(pair: &ClusterPair, service: &str) -> Result<()> {
    wait::until_true("the export is acknowledged", WAIT_TIMEOUT, async || {
        inspect::is_exported(&pair.east.out(), "shop", service)
    })
    .await?;
    Ok(())
}

/// Killing an application kills only its process, and no other pod answers in its place.
#[test]
fn an_application_dies_alone() {
    in_lab(async |lab: &LocalLab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        pair.west.pod_mut("echo-1")?.kill_app()?;
        wait::until_true("east's call fails", WAIT_TIMEOUT, async || {
            Ok(call(&pair.east, "echo").await.is_err())
        })
        .await?;
        ensure!(pair.west.exited_processes().is_empty(), "{:?}", pair.west.exited_processes());
        ensure!(pair.east.exited_processes().is_empty(), "{:?}", pair.east.exited_processes());
        pair.west.pod_mut("echo-1")?.start_app().await?;
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}

/// A proxy whose application died still accepts connections, and must not look like the least loaded endpoint.
#[test]
fn dead_application_behind_a_live_proxy_fails_no_call() {
    in_lab(async |lab: &LocalLab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let next = LocalPodSpec::server("echo-2", "echo", lab.address(9, 11), 8080, 15_008).of("echo");
        pair.west.start_pod(next).await?;
        pair.wait_for_answer("west/echo-2").await?;
        pair.west.pod_mut("echo-1")?.kill_app()?;
        for _ in 0..60 {
            ensure!(call(&pair.east, "echo").await?.name == "west/echo-2");
        }
        ensure!(pair.west.exited_processes().is_empty(), "{:?}", pair.west.exited_processes());
        Ok(())
    });
}

/// Opens long-lived connections to shop/echo, and counts them by responding pod.
async fn lasting_connections_by_pod(pair: &ClusterPair, count: usize) -> Result<BTreeMap<String, usize>> {
    let entry = pair.east.pod("client")?.calls("shop/echo:80")?;
    let (mut open, mut by_pod) = (Vec::new(), BTreeMap::new());
    for _ in 0..count {
        let mut connection = http::KeepAliveConnection::open(entry).await?;
        *by_pod.entry(connection.get_with_marker("lasting").await?.json::<Greeting>()?.name).or_default() +=
            1;
        open.push(connection);
    }
    Ok(by_pod)
}

#[test]
fn long_lived_connections_reach_all_pods_and_skip_a_frozen_sidecar() {
    in_lab(async |lab: &LocalLab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        for number in 2..=6 {
            let pod = LocalPodSpec::server(
                &format!("echo-{number}"),
                "echo",
                lab.address(9, 9 + number),
                8080,
                15_008,
            );
            pair.west.start_pod(pod.of("echo")).await?;
        }
        wait::until_true("all six pods get connections", WAIT_TIMEOUT, async || {
            Ok(lasting_connections_by_pod(&pair, 60).await?.len() == 6)
        })
        .await?;
        // Connections that are still closing would count as load.
        wait::until_true("the caller has no open connection", WAIT_TIMEOUT, async || {
            let connections = inspect::connections(pair.east.pod("client")?.admin).await?;
            Ok(connections.iter().all(|connection| connection.result != "active"))
        })
        .await?;
        let by_pod = lasting_connections_by_pod(&pair, 60).await?;
        ensure!(by_pod.len() == 6 && by_pod.values().all(|count| (8..=12).contains(count)), "{by_pod:?}");
        let frozen = pair.west.pod("echo-1")?.sidecar.as_ref().context("no sidecar")?;
        frozen.signal(Signal::STOP)?;
        // Wait until the session to the frozen sidecar is idle: a call that has already sent early data on it cannot be
        // retried.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let by_pod = lasting_connections_by_pod(&pair, 30).await?;
        ensure!(!by_pod.contains_key("west/echo-1"), "{by_pod:?}");
        frozen.signal(Signal::CONT)?;
        wait::until_true("the thawed pod gets calls again", WAIT_TIMEOUT, async || {
            Ok(lasting_connections_by_pod(&pair, 30).await?.contains_key("west/echo-1"))
        })
        .await?;
        Ok(())
    });
}

/// A terminating application can make outbound calls until it is done.
#[test]
fn a_proxy_that_is_asked_to_stop_lets_its_application_call_until_it_is_done() {
    in_lab(async |lab: &LocalLab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let mut work =
            http::KeepAliveConnection::open(pair.east.pod("client")?.calls("shop/echo:80")?).await?;
        work.get_with_marker("first").await?;
        let sidecar = pair.east.pod("client")?.sidecar.as_ref().context("no sidecar")?;
        sidecar.signal(Signal::TERM)?;
        for _ in 0..20 {
            ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        work.get_with_marker("last").await?;
        drop(work);
        let took = wait::until_true("the proxy ends", WAIT_TIMEOUT, async || {
            let sidecar = pair.east.pod_mut("client")?.sidecar.as_mut().context("no sidecar")?;
            Ok(sidecar.exit_status().is_some())
        })
        .await?;
        let log = pair.east.pod("client")?.sidecar.as_ref().context("no sidecar")?.log_text();
        ensure!(!log.contains("did not end in time"), "{log}");
        benchmark::check_duration("exit of an idle proxy", took, Duration::from_secs(10))
    });
}
