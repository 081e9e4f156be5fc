//! The store's guarantee: an acknowledged write survives the crash of any server.

use crate::export_stream::{
    ExportStream, nothing_is_lost, resume_both, sites, stop_and_freeze_both, wait_for_progress,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_api::LeaseState;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, inspect, wait};
use sealane_lab::{HEARTBEAT_INTERVAL, WAIT_TIMEOUT, in_lab};
use std::time::{Duration, Instant};

/// The leader is killed six times while two clusters export services. Both agents are frozen just before each kill, so that
/// no catalog resync hides a lost write.
#[test]
fn a_dead_leader_loses_nothing_that_was_acknowledged() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let (east, west) = sites(&federation, lab).await?;
        let mut streams = [ExportStream::start(east, Vec::new()), ExportStream::start(west, Vec::new())];
        wait_for_progress(&streams, 5).await?;
        for round in 1..=3 {
            let leader = federation.leader().await?;
            federation.kill(leader);
            let took = wait_for_progress(&streams, 1).await?;
            println!("round {round}: exports of both clusters went on {took:?} after the leader's death");
            wait_for_progress(&streams, 5).await?;
            federation.start(leader).await?;
            federation.wait_for_voters(3).await?;
            let leader = federation.leader().await?;
            let exported = stop_and_freeze_both(streams).await?;
            federation.kill(leader);
            nothing_is_lost(&federation, &exported).await?;
            streams = resume_both(exported)?;
            wait_for_progress(&streams, 1).await?;
            federation.start(leader).await?;
            federation.wait_for_voters(3).await?;
        }
        let exported = stop_and_freeze_both(streams).await?;
        nothing_is_lost(&federation, &exported).await?;
        Ok(())
    });
}

/// All three servers die at once during a stream of exports, and restart from their disks.
#[test]
fn three_dead_servers_come_back_with_everything_acknowledged() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let (east, west) = sites(&federation, lab).await?;
        let streams = [ExportStream::start(east, Vec::new()), ExportStream::start(west, Vec::new())];
        wait_for_progress(&streams, 10).await?;
        let before = federation.client()?.status().await?.freshness.revision;
        federation.kill_all();
        // Stop the agents so that none republishes its catalog: the servers must answer from their disks alone.
        let exported = stop_and_freeze_both(streams).await?;
        federation.start_all().await?;
        nothing_is_lost(&federation, &exported).await?;
        let streams = resume_both(exported)?;
        wait_for_progress(&streams, 5).await?;
        wait::until_ok("the revision has advanced", WAIT_TIMEOUT, async || {
            let after = federation.client()?.status().await?.freshness.revision;
            ensure!(
                inspect::revision(&after)? > inspect::revision(&before)?,
                "revision {after} after {before}"
            );
            Ok(())
        })
        .await?;
        Ok(())
    });
}

/// A cluster loses power while the server that it is connected to is frozen. On resuming, the server reads the cluster's old
/// heartbeats, which must not make its lease live again.
#[test]
fn resumed_server_ignores_stale_heartbeats() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 3).await?;
        let east = LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)).await?;
        let (id, _) = wait::until("a server hears east", WAIT_TIMEOUT, async || {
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
        // Wait long enough for one heartbeat to queue in the frozen server's socket. With a longer wait, the agent would
        // fail over to another server.
        assert_lease_stays(&federation, other, LeaseState::Live, HEARTBEAT_INTERVAL * 5 / 4).await?;
        // Freeze the agent instead of killing it, so that its connection stays open.
        east.agent.as_ref().context("no agent")?.signal(Signal::STOP)?;
        wait::until_true("the lease lapsed", WAIT_TIMEOUT, async || {
            Ok(lease(&federation, other).await? == LeaseState::Lapsed)
        })
        .await?;
        process.signal(Signal::CONT)?;
        assert_lease_stays(&federation, other, LeaseState::Lapsed, 3 * HEARTBEAT_INTERVAL).await
    });
}

/// The lease of the only cluster, according to one server.
async fn lease(federation: &LocalFederation, at: usize) -> Result<LeaseState> {
    let clusters = federation.client_of(at)?.clusters().await?.clusters;
    Ok(clusters.first().context("no cluster")?.lease.state)
}

/// Checks that the cluster's lease at the federation servers stays in this state for a period.
async fn assert_lease_stays(
    federation: &LocalFederation,
    at: usize,
    state: LeaseState,
    span: Duration,
) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < span {
        let now = lease(federation, at).await?;
        ensure!(now == state, "{now:?} after {:?}", start.elapsed());
        tokio::time::sleep(wait::POLL_INTERVAL).await;
    }
    Ok(())
}

/// A server loses its disk and is removed, and a new one joins with a new ID. The log has been compacted, so the new server
/// must get its state from a snapshot.
#[test]
fn a_server_is_rebuilt_from_an_empty_disk_by_snapshot() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::with_options(lab, 3, &["--snapshot-entries", "40"]).await?;
        let (east, west) = sites(&federation, lab).await?;
        let streams = [ExportStream::start(east, Vec::new()), ExportStream::start(west, Vec::new())];
        wait_for_progress(&streams, 60).await?;
        let leader = federation.leader().await?;
        // Not the first server: only that one has the root key, and can admit the new one.
        let victim = (1..3).find(|at| *at != leader).context("no follower")?;
        federation.kill(victim);
        let id = federation.id_of(victim).await?;
        federation.sealane(&["server", "remove", &id.to_string()]).await?;
        std::fs::remove_dir_all(&federation.servers[victim].directory)?;
        let new = federation.join().await?;
        federation.servers.remove(victim);
        let new = new - 1;
        federation.wait_for_voters(3).await?;
        let new_id = federation.id_of(new).await?;
        ensure!(new_id > id.max(3), "the new server has the id {new_id}");
        wait_for_progress(&streams, 5).await?;
        // Freeze the agents, so that from here on no catalog resync can hide a lost write.
        let exported = stop_and_freeze_both(streams).await?;
        nothing_is_lost(&federation, &exported).await?;
        let metrics = federation.servers[new].metrics;
        wait::until_ok("the new server reports its snapshot", WAIT_TIMEOUT, async || {
            let covered = inspect::metric(metrics, "sealane_federation_raft_snapshot_index", &[]).await?;
            ensure!(covered > 0, "the new server has no snapshot: it was rebuilt by the log alone");
            Ok(())
        })
        .await?;
        // The new server is a full member: with it, the store survives the loss of the leader.
        let leader = federation.leader().await?;
        federation.kill(leader);
        federation.leader().await?;
        nothing_is_lost(&federation, &exported).await?;
        Ok(())
    });
}
