//! Tests when packet loss withdraws a cluster.

mod false_witness;
mod packet_loss;

use anyhow::{Context, Result, ensure};
use packet_loss::PacketDropper;
use rustix::process::Signal;
use sealane_api::{Standing, WitnessSays};
use sealane_client::rest::is_live;
use sealane_core::state::LaneVerdict;
use sealane_demo::harness::wait;
use sealane_lab::faults::shim::in_lab_with;
use sealane_lab::fixtures::liveness::LivenessFixture;
use sealane_tests::{LEASE_TTL, WAIT_TIMEOUT, beside_others, namespace};
use std::time::Instant;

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
        trio.wait_until_withdrawn(0, Instant::now(), "the last honest witness lost it").await?;
        ensure!(!liar.is_finished(), "the liar was silenced: {:?}", liar.await);
        wait::until_ok("all witnesses have reported", WAIT_TIMEOUT, async || {
            witnesses(
                trio,
                [("east", WitnessSays::Down), ("edge", WitnessSays::Down), ("liar", WitnessSays::Up)],
            )
            .await
        })
        .await?;
        liar.abort();
        loss.clear()?;
        trio.wait_until_healthy().await?;

        // Drop the packets from cluster `west` to the servers and from both importers to `west`, all at once.
        let cut = Instant::now();
        loss.drop_on(trio.to_servers.iter().chain([&trio.east_to_west, &trio.edge_to_west]))?;
        trio.wait_until_withdrawn(0, cut, "every path was cut").await?;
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
    trio.wait_until_withdrawn(0, stopped, "SIGSTOP").await?;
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
