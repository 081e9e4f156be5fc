//! The demo's liveness steps: if only a cluster's agent dies, its endpoints stay in use; if the whole cluster dies, all
//! other clusters drop its endpoints.

use crate::console::{DemoConsole, format_duration};
use crate::harness::{TrafficGenerator, inspect, wait};
use crate::topology::{DemoEnvironment, PROPAGATION_TIMEOUT};
use anyhow::{Result, ensure};
use sealane_client::rest::{is_live, is_synced};
use std::time::{Duration, Instant};

/// How long the demo keeps checking that no endpoint is withdrawn after the killed agent's lease has expired.
pub const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

/// Kills only `west`'s agent, and leaves its lease expired for `margin`.
///
/// # Errors
/// Fails if anything is withdrawn, or a request fails.
pub async fn agent_killed(
    world: &mut DemoEnvironment,
    console: &mut DemoConsole,
    margin: Duration,
) -> Result<()> {
    console.step("The agent of west is killed: its lease expires, but nothing is withdrawn");
    let traffic = TrafficGenerator::start(DemoEnvironment::outbound_address(&world.east, "echo")?);
    world.west.kill_agent();
    let killed = Instant::now();
    let client = world.federation.client()?;
    let lapsed = wait::until_true("west's lease has expired", PROPAGATION_TIMEOUT, async || {
        Ok(!is_live(&client.cluster("west").await?.cluster))
    })
    .await?;
    console.timed("the lease expired", "lease expired after an agent's death", lapsed);
    while killed.elapsed() < lapsed + margin || !traffic.is_conclusive() {
        assert_not_withdrawn(world).await?;
        tokio::time::sleep(wait::POLL_INTERVAL).await;
    }
    let tally = traffic.stop().await;
    ensure!(tally.failed == 0, "{} requests failed: {:?}", tally.failed, tally.failures);
    console.proved(&format!(
        "{} after the kill, east and edge still have west's endpoints, because west's gateway answers their probes",
        format_duration(killed.elapsed())
    ));
    console.proved(&format!("{} requests to west in the meantime, none failed", tally.answered()));
    let start = Instant::now();
    world.west.start_agent().await?;
    wait::until_true("west's lease is live again", PROPAGATION_TIMEOUT, async || {
        Ok(is_synced(&client.cluster("west").await?.cluster))
    })
    .await?;
    console.timed("the agent was restarted, and its lease is live", "agent restart", start.elapsed());
    Ok(())
}

async fn assert_not_withdrawn(world: &DemoEnvironment) -> Result<()> {
    let client = world.federation.client()?;
    for site in [&world.east, &world.edge] {
        let chosen = client.chosen_clusters("shop/echo", site.name()).await?;
        ensure!(chosen.contains("west"), "withdrawn from {}", site.name());
        let config = inspect::config(site.pod("client")?.admin).await?;
        ensure!(config.clusters("shop/echo").contains("west"), "withdrawn from a proxy of {}", site.name());
        let written = inspect::written_clusters(&site.out(), "shop", "echo")?;
        ensure!(written.contains("west"), "withdrawn from the EndpointSlices of {}", site.name());
    }
    Ok(())
}

/// Kills all processes of `west`.
///
/// # Errors
/// Fails if any cluster still has endpoints of `west`.
pub async fn cluster_killed(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("Everything in west is killed: west is withdrawn everywhere");
    world.west.kill_all();
    let killed = Instant::now();
    let client = world.federation.client()?;
    for site in [&world.east, &world.edge] {
        let (name, admin) = (site.name(), site.pod("client")?.admin);
        wait::until_true(&format!("west is withdrawn from {name}"), PROPAGATION_TIMEOUT, async || {
            let chosen = client.chosen_clusters("shop/echo", name).await?;
            let config = inspect::config(admin).await?;
            Ok(chosen.is_empty()
                && config.clusters("shop/echo").is_empty()
                && !config.clusters("shop/cart").contains("west")
                && inspect::written_clusters(&site.out(), "shop", "echo")?.is_empty())
        })
        .await?;
        console.timed(
            &format!(
                "{name} has no endpoint of west any more, in its view, its EndpointSlices and its proxy"
            ),
            &format!("a dead cluster is withdrawn from {name}"),
            killed.elapsed(),
        );
    }
    let answer = DemoEnvironment::call(&world.edge, "cart").await?;
    ensure!(answer.name == "east/cart-1", "the response came from {}", answer.name);
    console.proved("shop/cart is still served from east, also for edge");
    Ok(())
}
