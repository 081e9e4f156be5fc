//! Two clusters in one network connect directly; two with overlapping pod addresses connect through the gateway.

use crate::console::DemoConsole;
use crate::harness::{LabCluster, inspect, wait};
use crate::topology::{DemoEnvironment, PROPAGATION_TIMEOUT};
use anyhow::{Result, ensure};

/// The number of test requests to send. All of them must take the same path, direct or through the gateway.
const REQUESTS: u64 = 20;

/// Calls `edge` in `east`'s network, and `west`, whose pod addresses overlap with `east`'s.
///
/// # Errors
/// Fails if a request takes another path.
pub async fn direct_and_overlapping(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step(
        "Clusters in one network connect directly; clusters with overlapping pod addresses connect through a gateway",
    );
    world.edge.export("shop", "stock")?;
    let (_, took) = wait::until("east's call to shop/stock is answered", PROPAGATION_TIMEOUT, async || {
        DemoEnvironment::call(&world.east, "stock").await.map(Some)
    })
    .await?;
    call_many(&world.east, "stock", "edge/stock-1").await?;
    for site in world.sites() {
        let count = inspect::through_gateway(site.gateway_admin(), "shop/stock").await?;
        ensure!(count == 0, "{count} connections to shop/stock went through {}'s gateway", site.name());
    }
    console.timed(
        "edge exports shop/stock; east gets the first response",
        "export to first response, one network",
        took,
    );
    console.proved(&format!(
        "{REQUESTS} of {REQUESTS} requests from east to edge went directly, none through a gateway"
    ));
    overlapping(world, console).await
}

async fn overlapping(world: &DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    let (client, echo) = (world.east.pod("client")?.spec.address, world.west.pod("echo-1")?.spec.address);
    ensure!(client == echo, "the pods' addresses do not overlap: {client} and {echo}");
    let before = inspect::through_gateway(world.west.gateway_admin(), "shop/echo").await?;
    call_many(&world.east, "echo", "west/echo-1").await?;
    // Poll the gateway's counter: it counts a connection only after both sides have closed it.
    wait::until_true("west's gateway counted every request", PROPAGATION_TIMEOUT, async || {
        let now = inspect::through_gateway(world.west.gateway_admin(), "shop/echo").await?;
        ensure!(now <= before + REQUESTS, "more connections than requests");
        Ok(now == before + REQUESTS)
    })
    .await?;
    console.proved(&format!(
        "east's client and west's echo-1 both have the address {echo}; {REQUESTS} of {REQUESTS} requests arrive, \
         through west's gateway"
    ));
    Ok(())
}

async fn call_many(from: &LabCluster, service: &str, expected: &str) -> Result<()> {
    for _ in 0..REQUESTS {
        let answer = DemoEnvironment::call(from, service).await?;
        ensure!(answer.name == expected, "{} answered instead of {expected}", answer.name);
    }
    Ok(())
}
