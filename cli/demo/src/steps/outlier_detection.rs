//! Outlier detection: requests leave a cluster whose application answers 500, and return when it has recovered.

use crate::console::DemoConsole;
use crate::echo_app::{FAIL_PATH, RECOVER_PATH};
use crate::harness::http::{self, Greeting, KeepAliveConnection};
use crate::harness::{inspect, wait};
use crate::topology::{DemoEnvironment, MESHED_CLIENT, PROPAGATION_TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use std::time::Duration;

/// After this many successful responses in a row from one cluster, that cluster has the traffic.
pub(super) const CONSECUTIVE_RESPONSES: u32 = 20;

/// Calls `cart` from the meshed pod in `east`. Needs that pod from the balancing step, and the exports of the failover step.
///
/// # Errors
/// Fails if the requests do not move to `west` and back, or one fails while the application is healthy.
pub async fn application_errors(world: &DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("Requests leave a cluster whose application answers 500, and return");
    let (client, cart) = (world.east.pod(MESHED_CLIENT)?, &world.east.pod("cart-1")?.spec);
    let application = SocketAddr::from((cart.address, cart.app.context("cart-1 has no application")?));
    wait::until_true("east can call shop/cart in both clusters", PROPAGATION_TIMEOUT, async || {
        Ok(inspect::config(client.admin).await?.clusters("shop/cart").len() == 2)
    })
    .await?;
    let mut connection = KeepAliveConnection::open(client.calls("shop/cart:80")?).await?;
    call_until_served_by(&mut connection, "east", 1).await?;

    http::post(application, FAIL_PATH).await?;
    let failover = call_until_served_by(&mut connection, "west", CONSECUTIVE_RESPONSES).await?;
    ensure!(failover.failed > 0, "the requests moved to west, although none had failed in east");
    let claim = format!(
        "the pod in east stays ready, but answers 500; {} requests fail, then west answers {CONSECUTIVE_RESPONSES} in a row",
        failover.failed
    );
    console.timed(&claim, "failover after status 500", failover.took);

    http::post(application, RECOVER_PATH).await?;
    let failback = call_until_served_by(&mut connection, "east", 1).await?;
    ensure!(failback.failed == 0, "{} requests failed after the application had recovered", failback.failed);
    let claim = "the application recovers; no request fails, and the first response comes from east again";
    console.timed(claim, "failback after status 500", failback.took);
    Ok(())
}

/// What the caller saw while the traffic moved to a cluster.
pub(super) struct TrafficShift {
    pub(super) failed: u32,
    took: Duration,
}

/// Sends requests until `count` successful responses in a row come from `cluster`.
pub(super) async fn call_until_served_by(
    connection: &mut KeepAliveConnection,
    cluster: &str,
    count: u32,
) -> Result<TrafficShift> {
    let (mut failed, mut consecutive) = (0, 0);
    let took =
        wait::until_true(&format!("{cluster} answers the requests"), PROPAGATION_TIMEOUT, async || {
            let greeting =
                connection.get_with_marker("outlier").await.and_then(|response| response.json::<Greeting>());
            let is_served = greeting.as_ref().is_ok_and(|greeting| greeting.cluster == cluster);
            consecutive = if is_served { consecutive + 1 } else { 0 };
            failed += u32::from(greeting.is_err());
            greeting.map(|_| consecutive >= count)
        })
        .await?;
    Ok(TrafficShift { failed, took })
}
