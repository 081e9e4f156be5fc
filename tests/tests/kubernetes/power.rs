//! When a whole cluster on a flat network without gateways hangs or loses power, the others withdraw it. Losing only its
//! agent does not withdraw it.

use crate::cluster_outages;
use anyhow::Result;
use rustix::process::Signal;
use sealane_tests::benchmark;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::ClusterLossFixture;
use std::time::Duration;

/// The documented time within which the other clusters withdraw a lost one (docs/troubleshoot/failure-modes.md).
pub(crate) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn flat_cluster_is_withdrawn_on_hang_or_power_loss_but_not_on_agent_loss() {
    let name = "flat_cluster_is_withdrawn_on_hang_or_power_loss_but_not_on_agent_loss";
    cluster_outages::assert_passed(name, |results| &results.power);
}

/// Stops the agent of `west`, then freezes all of `west`. Both run again at the end.
pub(crate) async fn scenario(losing: &ClusterLossFixture) -> Result<()> {
    scale_agent(losing, 0).await?;
    losing.wait_for_standing("suspect").await?;
    losing.stays_unchanged().await?;
    scale_agent(losing, 1).await?;
    losing.wait_for_standing("live").await?;

    let hung = losing.measure_withdrawal(Signal::STOP).await?;
    let back = losing.resume().await?;
    println!("back after {back:?}");
    benchmark::check_duration("withdrawal of a frozen cluster", hung, WITHDRAWAL_TIMEOUT)
}

/// Restarts what a failed [`scenario`] left stopped, so that the next scenario starts on healthy clusters.
pub(crate) async fn recover(losing: &ClusterLossFixture) -> Result<()> {
    losing.environment().signal("west", Signal::CONT)?;
    scale_agent(losing, 1).await?;
    losing.resume().await.map(drop)
}

async fn scale_agent(losing: &ClusterLossFixture, replicas: u32) -> Result<()> {
    let replicas = format!("--replicas={replicas}");
    let scale = ["scale", "statefulset/sealane-agent", &replicas, "--namespace", NAMESPACE];
    losing.environment().kubectl("west", &scale).await.map(drop)
}
