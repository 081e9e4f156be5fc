//! When a whole cluster on a flat network without gateways hangs or loses power, the others withdraw it. Losing only its
//! agent does not withdraw it.

use anyhow::Result;
use rustix::process::Signal;
use sealane_tests::benchmark;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::ClusterLossFixture;
use std::time::Duration;

/// The documented time within which the other clusters withdraw a lost one (docs/troubleshoot/failure-modes.md).
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the agent of `west`. It runs again at the end, also after a failure.
pub(crate) async fn stop_agent(losing: &ClusterLossFixture) -> Result<()> {
    scale_agent(losing, 0).await?;
    let outage = async {
        losing.wait_for_standing("suspect").await?;
        losing.stays_unchanged().await
    };
    outage.await.and(scale_agent(losing, 1).await)?;
    losing.wait_for_standing("live").await
}

/// Freezes all of `west`. It runs again at the end, also after a failure.
pub(crate) async fn freeze(losing: &ClusterLossFixture) -> Result<()> {
    let hung = losing.measure_withdrawal(Signal::STOP).await;
    let back = losing.resume().await;
    benchmark::check_duration("withdrawal of a frozen cluster", hung?, WITHDRAWAL_TIMEOUT)?;
    println!("back after {:?}", back?);
    Ok(())
}

/// Kills `west` for good. This also proves that the earlier scenarios would have detected a withdrawal.
pub(crate) async fn lose_power(losing: &ClusterLossFixture) -> Result<()> {
    let lost = losing.measure_withdrawal(Signal::KILL).await?;
    benchmark::check_duration("withdrawal of a cluster that lost its power", lost, WITHDRAWAL_TIMEOUT)
}

async fn scale_agent(losing: &ClusterLossFixture, replicas: u32) -> Result<()> {
    let replicas = format!("--replicas={replicas}");
    let scale = ["scale", "statefulset/sealane-agent", &replicas, "--namespace", NAMESPACE];
    losing.environment().kubectl("west", &scale).await.map(drop)
}
