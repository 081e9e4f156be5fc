//! Ingress: an outside client's HTTPS requests fail over to another cluster.

use super::outlier_detection::{CONSECUTIVE_RESPONSES, call_until_served_by};
use crate::console::DemoConsole;
use crate::harness::ingress::{HOST, LocalIngress};
use crate::topology::DemoEnvironment;
use anyhow::{Result, ensure};

/// Calls `cart` through a Gateway in `east`. Needs the exports of the failover step.
///
/// # Errors
/// Fails if the requests do not move to `west`, or one fails meanwhile.
pub async fn fails_over(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("HTTPS requests from outside fail over to another cluster");
    let address = world.lab.address(world.east.spec().block, 200);
    let ingress = LocalIngress::start(&world.east, address, "cart").await?;
    let mut connection = ingress.connect().await?;
    call_until_served_by(&mut connection, "east", 1).await?;
    console.proved(&format!("a Gateway in east serves https://{HOST}, and east's pod answers"));

    world.east.pod_mut("cart-1")?.kill_app()?;
    let failover = call_until_served_by(&mut connection, "west", CONSECUTIVE_RESPONSES).await?;
    ensure!(failover.failed == 0, "{} requests failed during the failover", failover.failed);
    console.proved("east's application is killed; no request fails, and west answers on the same connection");
    world.east.pod_mut("cart-1")?.start_app().await?;
    world.east.remove("shop.public.gateway")
}
