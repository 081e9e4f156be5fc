//! What the servers promise: an acknowledged write is there, whoever dies.

use crate::exports::{Stream, both_again, further, nothing_is_lost, silence_both, sites};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_api::LeaseState;
use sealane_demo::harness::{Federation, Site, SiteSpec, inspect, wait};
use sealane_federation::lease::HEARTBEAT;
use sealane_tests::{PATIENCE, in_lab};
use std::time::{Duration, Instant};

/// The leader dies six times: under two streams of exports, and with both agents standing still just before, so that
/// nobody brings again what it had acknowledged.
#[test]
fn a_dead_leader_loses_nothing_that_was_acknowledged() {
    in_lab(async |lab| {
        let mut federation = Federation::of(lab, 3).await?;
        let (east, west) = sites(&federation, lab).await?;
        let mut streams = [Stream::start(east, Vec::new()), Stream::start(west, Vec::new())];
        further(&streams, 5).await?;
        for round in 1..=3 {
            let leader = federation.leader().await?;
            federation.kill(leader);
            let took = further(&streams, 1).await?;
            println!("round {round}: exports of both clusters went on {took:?} after the leader's death");
            further(&streams, 5).await?;
            federation.start(leader).await?;
            federation.voting(3).await?;
            let leader = federation.leader().await?;
            let exported = silence_both(streams).await?;
            federation.kill(leader);
            nothing_is_lost(&federation, &exported).await?;
            streams = both_again(exported)?;
            further(&streams, 1).await?;
            federation.start(leader).await?;
            federation.voting(3).await?;
        }
        let exported = silence_both(streams).await?;
        nothing_is_lost(&federation, &exported).await?;
        Ok(())
    });
}

/// All three die at one moment under a stream of exports, and start again from their disks.
#[test]
fn three_dead_servers_come_back_with_everything_acknowledged() {
    in_lab(async |lab| {
        let mut federation = Federation::of(lab, 3).await?;
        let (east, west) = sites(&federation, lab).await?;
        let streams = [Stream::start(east, Vec::new()), Stream::start(west, Vec::new())];
        further(&streams, 10).await?;
        let before = federation.client()?.status().await?.freshness.revision;
        federation.kill_all();
        // No agent brings its catalog again: the servers answer from their disks alone.
        let exported = silence_both(streams).await?;
        federation.start_all().await?;
        nothing_is_lost(&federation, &exported).await?;
        let streams = both_again(exported)?;
        further(&streams, 5).await?;
        let after = federation.client()?.status().await?.freshness.revision;
        ensure!(inspect::revision(&after)? > inspect::revision(&before)?, "revision {after} after {before}");
        Ok(())
    });
}

/// A cluster loses its power while the server that it talks to stands still. What it had said until then is read when the
/// server goes on, and does not bring the cluster back.
#[test]
fn a_server_that_stood_still_takes_no_old_word_for_a_sign_of_life() {
    in_lab(async |lab| {
        let federation = Federation::of(lab, 3).await?;
        let east = Site::enrol(&federation, lab, SiteSpec::new("east", 1)).await?;
        let (id, _) = wait::until("a server hears east", PATIENCE, async || {
            let clusters = federation.client()?.clusters().await?.clusters;
            Ok(clusters.first().and_then(|east| Some(east.view.as_ref()?.server)))
        })
        .await?;
        let mut at = 0;
        while federation.id_of(at).await? != id {
            at += 1;
        }
        let (process, other) = (&federation.servers[at].process, (at + 1) % 3);
        let process = process.as_ref().context("no process")?;
        process.signal(Signal::STOP)?;
        // Meanwhile a heartbeat comes to wait in its socket; a little later the agent would go to another server.
        stays(&federation, other, LeaseState::Live, HEARTBEAT * 5 / 4).await?;
        // Without a word: its connection stands.
        east.agent.as_ref().context("no agent")?.signal(Signal::STOP)?;
        wait::until_true("the lease lapsed", PATIENCE, async || {
            Ok(lease(&federation, other).await? == LeaseState::Lapsed)
        })
        .await?;
        process.signal(Signal::CONT)?;
        stays(&federation, other, LeaseState::Lapsed, 3 * HEARTBEAT).await
    });
}

/// The lease of the only cluster, as one server says.
async fn lease(federation: &Federation, at: usize) -> Result<LeaseState> {
    let clusters = federation.client_of(at)?.clusters().await?.clusters;
    Ok(clusters.first().context("no cluster")?.lease.state)
}

/// The lease is so for a while.
async fn stays(federation: &Federation, at: usize, state: LeaseState, span: Duration) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < span {
        let now = lease(federation, at).await?;
        ensure!(now == state, "{now:?} after {:?}", start.elapsed());
        tokio::time::sleep(wait::INTERVAL).await;
    }
    Ok(())
}

/// A server's disk is lost: it is removed, and a new one joins under a new id. The log no longer reaches back to the
/// beginning, so what it has came by snapshot.
#[test]
fn a_server_is_rebuilt_from_an_empty_disk_by_snapshot() {
    in_lab(async |lab| {
        let mut federation = Federation::with_options(lab, 3, &["--snapshot-entries", "40"]).await?;
        let (east, west) = sites(&federation, lab).await?;
        let streams = [Stream::start(east, Vec::new()), Stream::start(west, Vec::new())];
        further(&streams, 60).await?;
        let leader = federation.leader().await?;
        let victim = (0..3).find(|at| *at != leader).context("no follower")?;
        federation.kill(victim);
        let id = federation.id_of(victim).await?;
        federation.sealane(&["server", "remove", &id.to_string()]).await?;
        std::fs::remove_dir_all(&federation.servers[victim].directory)?;
        let new = federation.join().await?;
        federation.servers.remove(victim);
        let new = new - 1;
        federation.voting(3).await?;
        let new_id = federation.id_of(new).await?;
        ensure!(new_id > id.max(3), "the new server has the id {new_id}");
        further(&streams, 5).await?;
        // From here on nobody brings anything again.
        let exported = silence_both(streams).await?;
        nothing_is_lost(&federation, &exported).await?;
        let metrics = federation.servers[new].metrics;
        let covered = inspect::metric(metrics, "sealane_federation_raft_snapshot_index", &[]).await?;
        ensure!(covered > 0, "the new server has no snapshot: it was rebuilt by the log alone");
        // It is a full member: the cluster survives the leader's death with it.
        let leader = federation.leader().await?;
        federation.kill(leader);
        federation.leader().await?;
        nothing_is_lost(&federation, &exported).await?;
        Ok(())
    });
}
