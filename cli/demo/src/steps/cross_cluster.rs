//! Calls from `east` to `west`: an export becomes callable, both sides authenticate each other, and the gateway sees only
//! ciphertext.

use crate::console::DemoConsole;
use crate::echo_app::Greeting;
use crate::harness::http::{self, marker};
use crate::harness::{LabCluster, LocalPod, RecordingRelay, inspect, wait};
use crate::topology::{DemoEnvironment, PROPAGATION_TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;

/// The number of requests whose connections are inspected.
const REQUESTS: u64 = 10;

/// `west` exports `shop/echo`; `east` calls it.
///
/// # Errors
/// Fails if no response arrives, or it is not from `west`'s pod.
pub async fn export_becomes_callable(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("An export in west becomes callable from east");
    ensure!(
        DemoEnvironment::call(&world.east, "echo").await.is_err(),
        "shop/echo responded before it was exported"
    );
    console.proved("before the export, east's call is refused");
    // Disable multiplexed proxy sessions: a later step counts requests at the gateway, and needs one connection for each.
    world.west.export_without_sessions("shop", "echo")?;
    let (greeting, took) =
        wait::until("east's call to shop/echo is answered", PROPAGATION_TIMEOUT, async || {
            DemoEnvironment::call(&world.east, "echo").await.map(Some)
        })
        .await?;
    ensure!(greeting.name == "west/echo-1", "the response came from {}", greeting.name);
    console.timed(
        "after the export in west, east gets the first response, from west/echo-1",
        "export to first response",
        took,
    );
    Ok(())
}

/// Checks that both proxies recorded the other's SPIFFE ID from the certificates of each connection.
///
/// # Errors
/// Fails if a record is missing or has another identity.
pub async fn both_identities(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("Both sides learn each other's SPIFFE ID from the certificates of the connection");
    for _ in 0..REQUESTS {
        DemoEnvironment::call(&world.east, "echo").await?;
    }
    let (client, server) =
        ("spiffe://east.sealane.local/ns/shop/sa/client", "spiffe://west.sealane.local/ns/shop/sa/echo");
    let caller = successful_connections(world.east.pod("client")?, "outbound").await?;
    let called = successful_connections(world.west.pod("echo-1")?, "inbound").await?;
    for (records, local, peer) in [(&caller, client, server), (&called, server, client)] {
        ensure!(
            records.len() as u64 > REQUESTS,
            "{} records of shop/echo for {REQUESTS} requests",
            records.len()
        );
        for record in records {
            ensure!(record.identities() == (Some(local), Some(peer)), "unexpected identity: {record:?}");
        }
    }
    ensure!(caller.iter().all(|r| r.path == "gateway"), "some connections bypassed west's gateway");
    console.proved(&format!(
        "east's sidecar ({} connections): its identity is {client}, the peer is {server}",
        caller.len()
    ));
    console.proved(&format!(
        "west's sidecar ({} connections): its identity is {server}, the peer is {client}",
        called.len()
    ));
    Ok(())
}

/// The successful connections of `shop/echo` in a sidecar's connection log.
async fn successful_connections(
    pod: &LocalPod,
    direction: &str,
) -> Result<Vec<inspect::InspectedConnection>> {
    let mut records = inspect::connections(pod.admin).await?;
    records.retain(|r| r.direction == direction && r.service.as_deref() == Some("shop/echo"));
    records.retain(|r| r.result == "closed" || r.result == "active");
    Ok(records)
}

/// Sends a random marker, records both sides of the gateway, and checks that neither recording contains it.
///
/// # Errors
/// Fails if the marker is found, or the recorder misses it in plaintext.
pub async fn ciphertext_only(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("The gateway sees only encrypted data: all traffic on both sides of it is recorded");
    let pod = world.west.pod("echo-1")?;
    let before = world.west.gateway_tap.as_ref().context("west's gateway has no recording relay")?;
    let behind = pod.tap.as_ref().context("west's pod has no recording relay")?;
    let marker = marker()?;
    let address = DemoEnvironment::outbound_address(&world.east, "echo")?;
    for _ in 0..REQUESTS {
        let greeting: Greeting =
            http::get_with_marker(address, &marker, http::REQUEST_TIMEOUT).await?.json()?;
        ensure!(greeting.marker.as_deref() == Some(&marker), "the response did not echo the marker");
    }
    for (position, relay) in [("before", before), ("behind", behind)] {
        let seen = relay.search(marker.as_bytes())?;
        ensure!(!seen.found, "the marker was found {position} west's gateway");
        ensure!(seen.bytes > 10_000, "only {} bytes were recorded {position} west's gateway", seen.bytes);
        console.proved(&format!(
            "{position} the gateway: the requests' marker is not in the {} bytes that were recorded",
            seen.bytes
        ));
        console.measure(
            &format!("bytes recorded {position} west's gateway / markers"),
            format!("{} / 0", seen.bytes),
        );
    }
    assert_recorder_finds_plaintext(&world.west, pod, &marker).await?;
    console.proved("control test: the recorder finds the marker in a plaintext request");
    Ok(())
}

/// A positive control: directly in front of the application, the recorder must find the marker.
async fn assert_recorder_finds_plaintext(site: &LabCluster, pod: &LocalPod, marker: &str) -> Result<()> {
    let app = SocketAddr::from((pod.spec.address, pod.spec.app.context("the pod has no application")?));
    let relay = RecordingRelay::start(SocketAddr::new(site.gateway_listen().ip(), 0), app).await?;
    http::get_with_marker(relay.address(), marker, http::REQUEST_TIMEOUT).await?;
    ensure!(
        relay.search(marker.as_bytes())?.found,
        "the recorder missed a marker that was sent in plaintext"
    );
    Ok(())
}
