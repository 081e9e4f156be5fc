//! Which failures withdraw a cluster and which do not.

#[path = "liveness/database.rs"]
mod database;
#[path = "liveness/false_witness.rs"]
mod false_witness;
#[path = "liveness/fixture.rs"]
mod fixture;
#[path = "liveness/frozen_server.rs"]
mod frozen_server;
#[path = "liveness/gateway.rs"]
mod gateway;
#[path = "liveness/packet_loss.rs"]
mod packet_loss;

use anyhow::{Context, Result, ensure};
use fixture::LivenessFixture;
use packet_loss::PacketDropper;
use rustix::process::Signal;
use sealane_api::{Standing, WitnessSays};
use sealane_client::rest::{is_live, is_synced};
use sealane_core::state::LaneVerdict;
use sealane_demo::console::DemoConsole;
use sealane_demo::harness::{ChildProcess, LabCluster, LocalLab, wait};
use sealane_demo::steps::{enrollment, liveness};
use sealane_demo::topology::DemoEnvironment;
use sealane_tests::faults::shim::in_lab_with;
use sealane_tests::{ClusterPair, LEASE_TTL, WAIT_TIMEOUT, beside_others, call, in_lab, namespace};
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
        ensure!(killed.elapsed() < fixture::WITHDRAWAL_TIMEOUT, "withdrawn after {:?}", killed.elapsed());
        evidence(world).await?;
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

/// Runs the ignored test `inside_the_namespace` in a network namespace where it controls nftables.
#[test]
fn packets_that_are_dropped_withdraw_a_cluster_only_when_its_witnesses_say_so() {
    beside_others(async || {
        namespace::run("packets_that_are_dropped", "liveness::inside_the_namespace", &[]);
        Ok(())
    });
}

/// West's agent is cut off from the servers, and east from west, while edge still reaches west. The witnesses (the clusters
/// that probe west) disagree one to one, so west is not withdrawn: east avoids west by itself and edge keeps using it. Then
/// edge is cut off too, and a third witness that falsely reports west as up cannot prevent the withdrawal.
#[test]
#[ignore = "only inside the namespace that the test above makes"]
fn inside_the_namespace() {
    in_lab_with("route", "packets_that_are_dropped", async |lab, library| {
        let trio = &mut LivenessFixture::new(lab, library).await?;
        let loss = PacketDropper::none()?;
        loss.drop_on(trio.to_servers.iter().chain([&trio.east_to_west]))?;
        let client = trio.federation.client()?;
        wait::until_true("west's lease lapses, and east avoids it", WAIT_TIMEOUT, async || {
            let west = client.cluster("west").await?.cluster;
            Ok(!is_live(&west) && trio.tier(&trio.east).await?.as_deref() == Some("avoided"))
        })
        .await?;
        trio.nothing_is_withdrawn(0, &[&trio.edge]).await?;
        let west = client.cluster("west").await?.cluster;
        ensure!(west.standing == Standing::Suspect && !is_live(&west), "{west:?}");
        let tiers = [trio.tier(&trio.east).await?, trio.tier(&trio.edge).await?];
        ensure!(tiers == [Some("avoided".into()), Some("remote".into())], "{tiers:?}");

        let liar = false_witness::joins(lab, &trio.federation, "west", LaneVerdict::Up).await?;
        loss.drop_on([&trio.edge_to_west])?;
        let took = trio.is_withdrawn(0, Instant::now()).await?;
        println!("withdrawn {took:?} after the last honest witness lost it");
        ensure!(!liar.is_finished(), "the liar was silenced: {:?}", liar.await);
        witnesses(
            trio,
            [("east", WitnessSays::Down), ("edge", WitnessSays::Down), ("liar", WitnessSays::Up)],
        )
        .await?;
        liar.abort();
        loss.clear()?;
        trio.wait_until_healthy().await?;

        // Drop the packets from cluster `west` to the servers and from both importers to `west`, all at once.
        let cut = Instant::now();
        loss.drop_on(trio.to_servers.iter().chain([&trio.east_to_west, &trio.edge_to_west]))?;
        let took = trio.is_withdrawn(0, cut).await?;
        println!("withdrawn {took:?} after every road was cut");
        loss.clear()?;
        trio.wait_until_healthy().await?;
        stopped_and_continued(trio).await
    });
}

/// Checks what each witness (a cluster that probes `west`) reports about `west`.
async fn witnesses(trio: &LivenessFixture, expected: [(&str, WitnessSays); 3]) -> Result<()> {
    let explained = trio.federation.client()?.explain("shop/echo", "east").await?;
    let export = explained.exports.into_iter().find(|e| e.cluster == "west").context("no export")?;
    let reports: Vec<_> = export.witnesses.iter().map(|w| (w.cluster.as_str(), w.says)).collect();
    ensure!(reports == expected, "{reports:?}");
    Ok(())
}

/// Freezes all of west, and changes its exports while it is frozen. After SIGCONT, its agent must publish the current
/// exports.
async fn stopped_and_continued(trio: &mut LivenessFixture) -> Result<()> {
    trio.west.signal(Signal::STOP)?;
    let stopped = Instant::now();
    trio.west.unexport("shop", "cart")?;
    trio.west.serve("shop", "late", 80)?;
    trio.west.export("shop", "late")?;
    let took = trio.is_withdrawn(0, stopped).await?;
    println!("withdrawn {took:?} after SIGSTOP");
    trio.west.signal(Signal::CONT)?;
    trio.wait_until_healthy().await?;
    let client = trio.federation.client()?;
    // Whatever writes were in flight when `west` was frozen, its exports must not revert to an older state once they are up
    // to date.
    let (continued, mut settled) = (Instant::now(), None);
    while settled.is_none_or(|at: Instant| at.elapsed() < LEASE_TTL) {
        let services = client.services().await?.services;
        let names: Vec<&str> = services.iter().map(|s| s.name.as_str()).collect();
        if names == ["echo", "late"] {
            settled.get_or_insert_with(Instant::now);
        } else {
            ensure!(settled.is_none(), "a stale write: {names:?}");
            ensure!(names == ["cart", "echo"] || names == ["cart", "echo", "late"], "{names:?}");
            ensure!(continued.elapsed() < WAIT_TIMEOUT, "still {names:?}");
        }
        tokio::time::sleep(wait::POLL_INTERVAL).await;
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
        let took = trio.is_withdrawn(other, Instant::now()).await?;
        println!("withdrawn {took:?} after SIGKILL");
        Ok(())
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
        copy(&from, &root.join(to))?;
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

fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
