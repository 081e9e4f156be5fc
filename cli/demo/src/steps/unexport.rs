//! A service that is no longer exported is refused, also by the pod's own proxy.

use crate::console::DemoConsole;
use crate::harness::mtls_client::{DialRefusal, DirectCaller};
use crate::harness::wait;
use crate::topology::{DemoEnvironment, PROPAGATION_TIMEOUT};
use anyhow::{Result, bail, ensure};
use std::time::Instant;

/// Removes `edge`'s export of `shop/stock`.
///
/// # Errors
/// Fails if a caller is still served.
pub async fn refused(world: &mut DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("A service is no longer exported, and calls to it are refused");
    let inbound = world.edge.pod("stock-1")?.inbound();
    let sni = "p80.stock.shop.svc.clusterset.local";
    // Dial the pod's proxy directly with east's identity, bypassing all outbound proxies.
    let caller = DirectCaller::enrol(&world.east, "shop", "client").await?;
    let edge = DirectCaller::enrol(&world.edge, "shop", "client").await?.bundle;
    let peer = caller.dial(inbound, sni, &edge).await??;
    ensure!(peer == "spiffe://edge.sealane.local/ns/shop/sa/stock", "unexpected peer {peer}");
    console
        .proved("while it is exported, the pod's own proxy accepts a direct connection with east's identity");
    world.edge.unexport("shop", "stock")?;
    let start = Instant::now();
    wait::until_true("the pod's proxy refuses east", PROPAGATION_TIMEOUT, async || {
        match caller.dial(inbound, sni, &edge).await? {
            Ok(_) => Ok(false),
            Err(DialRefusal::Alert(_)) => Ok(true),
            Err(DialRefusal::Lost(error)) => bail!("the connection was lost instead of refused: {error}"),
        }
    })
    .await?;
    console.timed(
        "after the export is removed, the pod's own proxy refuses the same connection",
        "export removal to refusal",
        start.elapsed(),
    );
    wait::until_true("east's call fails", PROPAGATION_TIMEOUT, async || {
        Ok(DemoEnvironment::call(&world.east, "stock").await.is_err())
    })
    .await?;
    console.timed(
        "and east's own proxy no longer has a route to the service",
        "export removal reaches the caller",
        start.elapsed(),
    );
    Ok(())
}
