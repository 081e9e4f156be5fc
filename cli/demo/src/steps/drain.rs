//! Drain: one command moves a cluster's calls to the others, and one brings them back.

use super::outlier_detection::{CONSECUTIVE_RESPONSES, call_until_served_by};
use crate::console::DemoConsole;
use crate::harness::TrafficGenerator;
use crate::harness::http::KeepAliveConnection;
use crate::topology::{DemoEnvironment, MESHED_CLIENT};
use anyhow::{Result, ensure};
use std::time::Instant;

/// Drains `east` while it calls `cart`. Needs the meshed pod of the balancing step, and the exports of the failover step.
///
/// # Errors
/// Fails if the requests do not move to `west` and back, or one fails.
pub async fn and_return(world: &DemoEnvironment, console: &mut DemoConsole) -> Result<()> {
    console.step("A cluster is drained under load, and returns");
    let address = world.east.pod(MESHED_CLIENT)?.calls("shop/cart:80")?;
    let mut connection = KeepAliveConnection::open(address).await?;
    call_until_served_by(&mut connection, "east", CONSECUTIVE_RESPONSES).await?;
    let traffic = TrafficGenerator::start(address);
    let commands: [(&[&str], _, _); 2] = [
        (&["cluster", "drain", "east", "--yes"], "west", "drain of a cluster"),
        (&["cluster", "undrain", "east"], "east", "return of a drained cluster"),
    ];
    for (command, cluster, measure) in commands {
        let start = Instant::now();
        world.federation.sealane(command).await?;
        let shift = call_until_served_by(&mut connection, cluster, CONSECUTIVE_RESPONSES).await?;
        ensure!(shift.failed == 0, "{} requests failed while they moved to {cluster}", shift.failed);
        let claim = format!(
            "after `sealane {}`, {cluster} answers {CONSECUTIVE_RESPONSES} requests in a row on an open connection",
            command.join(" ")
        );
        console.timed(&claim, measure, start.elapsed());
    }
    let tally = traffic.stop_when_conclusive().await;
    ensure!(tally.failed == 0, "{} requests failed: {:?}", tally.failed, tally.failures);
    console.proved(&format!("{} requests on new connections, none failed", tally.answered()));
    Ok(())
}
