//! Which failures withdraw a cluster and which do not.

mod database;
mod frozen_server;
mod gateway;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_api::Standing;
use sealane_client::rest::{is_live, is_synced};
use sealane_demo::console::DemoConsole;
use sealane_demo::harness::{ChildProcess, LabCluster, LocalLab, wait};
use sealane_demo::steps::{enrollment, liveness};
use sealane_demo::topology::DemoEnvironment;
use sealane_lab::directory::copy_directory;
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::fixtures::liveness::{LivenessFixture, WITHDRAWAL_TIMEOUT};
use sealane_lab::{ClusterPair, LEASE_TTL, WAIT_TIMEOUT, benchmark, call, in_lab};
use std::path::Path;
use std::time::{Duration, Instant};

#[test]
fn a_dead_agent_withdraws_nothing_and_a_dead_cluster_is_withdrawn() {
    in_lab(async |lab| {
        let console = &mut DemoConsole::silent();
        let world = &mut enrollment::enrol(lab, console).await?;
        export_both(world).await?;
        liveness::agent_killed(world, console, 3 * LEASE_TTL).await?;
        let killed = Instant::now();
        liveness::cluster_killed(world, console).await?;
        benchmark::check_duration("withdrawal of a killed cluster", killed.elapsed(), WITHDRAWAL_TIMEOUT)?;
        wait::until_ok("the withdrawal is explained", WAIT_TIMEOUT, async || evidence(world).await).await?;
        comes_back(world).await
    });
}

async fn export_both(world: &DemoEnvironment) -> Result<()> {
    world.west.export("shop", "echo")?;
    world.west.export("shop", "cart")?;
    world.east.export("shop", "cart")?;
    for site in [&world.east, &world.edge] {
        wait::until_true("west's echo answers", WAIT_TIMEOUT, async || {
            Ok(DemoEnvironment::call(site, "echo").await?.cluster == "west"
                && DemoEnvironment::call(site, "cart").await?.cluster == "east")
        })
        .await?;
    }
    Ok(())
}

/// Checks that `sealane explain` reports the dead cluster as withdrawn, and lists its two witnesses (the clusters that probe
/// it).
async fn evidence(world: &DemoEnvironment) -> Result<()> {
    let explained = world.federation.client()?.explain("shop/echo", "east").await?;
    let export = explained.exports.iter().find(|e| e.cluster == "west");
    ensure!(
        export.is_some_and(|e| e.standing == Standing::Withdrawn && e.witnesses.len() == 2),
        "{explained:?}"
    );
    Ok(())
}

async fn comes_back(world: &mut DemoEnvironment) -> Result<()> {
    world.west.start_agent().await?;
    world.west.start_gateway().await?;
    let mut echo = world.west.pods.remove("echo-1").ok_or_else(|| anyhow::anyhow!("no pod"))?;
    echo.start_app().await?;
    echo.start_sidecar(&world.west).await?;
    echo.start_tap().await?;
    world.west.pods.insert("echo-1".into(), echo);
    for site in [&world.east, &world.edge] {
        wait::until_true("west answers again", WAIT_TIMEOUT, async || {
            Ok(DemoEnvironment::call(site, "echo").await?.name == "west/echo-1")
        })
        .await?;
    }
    Ok(())
}

/// The leader freezes, and its successor grants every lease a full TTL. Then all agents freeze, and the servers assume that
/// they themselves are cut off. Neither event withdraws a cluster. Finally west really dies.
#[test]
fn a_stopped_leader_and_the_silence_of_all_withdraw_nothing() {
    in_lab_with("route", "a_stopped_leader", async |lab, library| {
        let trio = &mut LivenessFixture::new(lab, library).await?;
        let leader = trio.federation.leader().await?;
        let stopped = trio.federation.servers[leader].process.as_ref().context("no process")?;
        let other = (leader + 1) % 3;
        stopped.signal(Signal::STOP)?;
        trio.nothing_is_withdrawn(other, &[&trio.east, &trio.edge]).await?;
        stopped.signal(Signal::CONT)?;
        trio.wait_until_healthy().await?;
        freeze_all_agents(trio, other).await?;
        trio.west.kill_all();
        trio.wait_until_withdrawn(other, Instant::now(), "SIGKILL").await
    });
}

async fn freeze_all_agents(trio: &LivenessFixture, server: usize) -> Result<()> {
    let client = trio.federation.client_of(server)?;
    let signal = |signal| {
        let agents = [&trio.east, &trio.edge, &trio.west].map(|site| site.agent.as_ref());
        agents
            .into_iter()
            .try_for_each(|agent: Option<&ChildProcess>| agent.context("no agent")?.signal(signal))
    };
    signal(Signal::STOP)?;
    wait::until_true("the servers suspect themselves", WAIT_TIMEOUT, async || {
        Ok(client.status().await?.suspected_self)
    })
    .await?;
    trio.nothing_is_withdrawn(server, &[&trio.east, &trio.edge]).await?;
    let clusters = client.clusters().await?.clusters;
    ensure!(clusters.iter().all(is_live), "a lease lapsed: {clusters:?}");
    ensure!(client.status().await?.suspected_self, "the servers no longer suspect themselves");
    signal(Signal::CONT)?;
    wait::until_true("the servers trust themselves again", WAIT_TIMEOUT, async || {
        let clusters = client.clusters().await?.clusters;
        Ok(!client.status().await?.suspected_self && clusters.iter().all(is_synced))
    })
    .await?;
    // Wait until the witnesses (the clusters that probe `west`) report again, or none could confirm that `west` is down.
    trio.wait_until_healthy().await
}

/// An agent is frozen, and another with the same identity takes over and changes the exports. The first then resumes with a
/// pending change. It is fenced and writes nothing.
#[test]
fn an_agent_that_was_fenced_while_it_stood_still_writes_nothing() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        for service in ["old", "stale", "newer"] {
            pair.west.serve("shop", service, 80)?;
        }
        pair.west.export("shop", "old")?;
        exported(&pair, &["echo", "old"]).await?;
        let first = pair.west.agent.take().context("no agent")?;
        first.signal(Signal::STOP)?;
        let second = take_over(lab, &pair.west).await?;
        exported(&pair, &["echo", "newer"]).await?;
        pair.west.export("shop", "stale")?;
        first.signal(Signal::CONT)?;
        wait::until_true("the first agent is told that it is shut out", WAIT_TIMEOUT, async || {
            Ok(first.log_text().contains("another agent of this cluster"))
        })
        .await?;
        let start = Instant::now();
        while start.elapsed() < LEASE_TTL + Duration::from_secs(1) {
            let names = exports(&pair).await?;
            ensure!(names == ["echo", "newer"], "a stale write: {names:?}");
            tokio::time::sleep(wait::POLL_INTERVAL).await;
        }
        first.kill();
        ensure!(call(&pair.east, "echo").await?.name == "west/echo-1");
        drop(second);
        Ok(())
    });
}

async fn exports(pair: &ClusterPair) -> Result<Vec<String>> {
    let services = pair.federation.client()?.services().await?.services;
    Ok(services.into_iter().map(|s| s.name).collect())
}

async fn exported(pair: &ClusterPair, names: &[&str]) -> Result<()> {
    wait::until_true(&format!("west exports {names:?}"), WAIT_TIMEOUT, async || {
        let found = exports(pair).await?;
        ensure!(found == names, "{found:?}");
        Ok(true)
    })
    .await?;
    Ok(())
}

/// Starts a second agent of the same cluster from a copy of its state. It exports `newer` instead of `old`.
async fn take_over(lab: &LocalLab, site: &LabCluster) -> Result<ChildProcess> {
    let root = lab.directory("second")?;
    for (from, to) in [(site.state(), "state"), (site.root().join("manifests"), "manifests")] {
        copy_directory(&from, &root.join(to))?;
    }
    std::fs::remove_file(root.join("manifests/shop.old.export.yaml"))?;
    let newer = sealane_demo::harness::manifests::export("shop", "newer");
    std::fs::write(root.join("manifests/shop.newer.export.yaml"), newer)?;
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let out = lab.directory("second/out")?;
    let arguments = [
        "agent".to_owned(),
        "run".into(),
        "--dir".into(),
        text(&root.join("state")),
        "--manifests".into(),
        text(&root.join("manifests")),
        "--out".into(),
        text(&out),
        "--listen".into(),
        lab.socket(11, 1, 15_000).to_string(),
        "--admin-listen".into(),
        lab.socket(11, 1, 15_100).to_string(),
        "--gateway".into(),
        site.gateway_address().to_string(),
        "--address-range".into(),
        lab.block().range(12),
        "--network".into(),
        site.name().to_owned(),
    ];
    let mut second = lab.launcher().start("west-second-agent", &arguments)?;
    second.ready().await?;
    Ok(second)
}
