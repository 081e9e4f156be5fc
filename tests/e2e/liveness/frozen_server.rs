//! When a server freezes, its agents fail over to another without any disruption.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_client::rest::is_live;
use sealane_demo::harness::{LocalFederation, inspect, wait};
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::fixtures::liveness::LivenessFixture;
use sealane_lab::{LEASE_TTL, WAIT_TIMEOUT};
use std::time::{Duration, Instant};

/// The maximum number of times that agents are restarted until some of them connect to a follower. If the exporter's agent
/// is connected to the leader, only about one attempt in eight succeeds.
const MAX_RECONNECT_ATTEMPTS: usize = 120;
/// The time for the followers to tell the leader about all sessions that were opened.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// A follower that serves agents' catalog sessions and view streams freezes. No lease lapses, and a cluster that dies then
/// or later is withdrawn in time.
#[test]
fn frozen_server_lapses_no_lease_and_delays_no_withdrawal() {
    in_lab_with("route", "frozen_server_lapses_no_lease_and_delays_no_withdrawal", async |lab, library| {
        let trio = &mut LivenessFixture::new(lab, library).await?;
        let (leader, silent) = leader_and_busy_follower(trio).await?;
        signal(&trio.federation, silent, Signal::STOP)?;
        let callers = trio.importers();
        let nothing_is_withdrawn = trio.nothing_is_withdrawn(leader, &callers);
        tokio::try_join!(every_lease_lives(&trio.federation, leader), nothing_is_withdrawn)?;
        trio.west.signal(Signal::STOP)?;
        trio.wait_until_withdrawn(leader, Instant::now(), "SIGSTOP, with a server silent for long").await?;
        trio.west.signal(Signal::CONT)?;
        signal(&trio.federation, silent, Signal::CONT)?;
        trio.wait_until_healthy().await?;

        let (leader, silent) = leader_and_busy_follower(trio).await?;
        signal(&trio.federation, silent, Signal::STOP)?;
        trio.west.kill_all();
        trio.wait_until_withdrawn(leader, Instant::now(), "SIGKILL, together with a server").await
    });
}

fn signal(federation: &LocalFederation, server: usize, signal: Signal) -> Result<()> {
    federation.servers[server].process.as_ref().context("no process")?.signal(signal)
}

async fn every_lease_lives(federation: &LocalFederation, server: usize) -> Result<()> {
    let (client, start) = (federation.client_of(server)?, Instant::now());
    while start.elapsed() < 3 * LEASE_TTL {
        let clusters = client.clusters().await?.clusters;
        ensure!(clusters.iter().all(is_live), "a lease lapsed after {:?}: {clusters:?}", start.elapsed());
        tokio::time::sleep(wait::POLL_INTERVAL).await;
    }
    Ok(())
}

/// Finds the leader, and a follower that serves a catalog session and an importing cluster's view stream. Agents pick
/// servers at random, so the importers' agents are restarted until there is such a follower.
async fn leader_and_busy_follower(trio: &mut LivenessFixture) -> Result<(usize, usize)> {
    for choice in 0..MAX_RECONNECT_ATTEMPTS {
        let leader = trio.federation.leader().await?;
        let connected = wait::until("every agent has its streams", WAIT_TIMEOUT, async || {
            let (sessions, views) =
                (streams(&trio.federation, "Export").await?, streams(&trio.federation, "Watch").await?);
            let all = [&sessions, &views].iter().all(|of| of.iter().sum::<u64>() == 3);
            Ok(all.then_some((sessions, views)))
        });
        let ((sessions, views), _) = connected.await?;
        // Require a follower with two view streams: only one cluster imports nothing, so at least one of the streams belongs
        // to an importer.
        let busy = (0..3).find(|at| *at != leader && sessions[*at] > 0 && views[*at] > 1);
        if let Some(busy) = busy {
            trio.wait_until_healthy().await?;
            wait_for_heartbeats(&trio.federation, leader).await?;
            return Ok((leader, busy));
        }
        let site = if choice % 2 == 0 { &mut trio.east } else { &mut trio.edge };
        site.kill_agent();
        site.start_agent().await?;
    }
    anyhow::bail!("no follower had agents in {MAX_RECONNECT_ATTEMPTS} choices")
}

/// Waits until the leader has a periodic heartbeat of every agent. An agent that dies while the leader still sees it opening
/// a session keeps its lease for longer (ADR 56).
async fn wait_for_heartbeats(federation: &LocalFederation, leader: usize) -> Result<()> {
    let (client, settled) = (federation.client_of(leader)?, Instant::now() + SETTLE_DELAY);
    wait::until_true("the leader has a new heartbeat of every agent", WAIT_TIMEOUT, async || {
        let max_age = settled.elapsed();
        let clusters = client.clusters().await?.clusters;
        Ok(clusters.iter().all(|c| c.last_heard_ms.is_some_and(|age| Duration::from_millis(age) < max_age)))
    })
    .await
    .map(drop)
}

/// The number of streams of one RPC on each server.
async fn streams(federation: &LocalFederation, call: &str) -> Result<Vec<u64>> {
    let mut all = Vec::new();
    for server in &federation.servers {
        let labels = [("call", call)];
        all.push(inspect::metric(server.metrics, "sealane_federation_streams", &labels).await?);
    }
    Ok(all)
}
