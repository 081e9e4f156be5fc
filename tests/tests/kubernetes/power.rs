//! A whole cluster of one flat network, without gateways, hangs or is lost: the others withdraw it. Its agent alone is
//! not it.

use crate::cluster_outages;
use anyhow::Result;
use rustix::process::Signal;
use sealane_tests::benchmark;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::Losing;
use std::time::Duration;

/// Within so much time the others withdraw a cluster: that is promised (docs/failure-modes.md).
pub(crate) const PROMISED: Duration = Duration::from_secs(10);

#[test]
fn a_flat_cluster_that_hangs_or_loses_its_power_is_withdrawn_and_one_without_an_agent_is_not() {
    let name = "a_flat_cluster_that_hangs_or_loses_its_power_is_withdrawn_and_one_without_an_agent_is_not";
    cluster_outages::assert_passed(name, |results| &results.power);
}

/// Stops the agent of `west`, then freezes all of `west`. Both run again at the end.
pub(crate) async fn scenario(losing: &Losing) -> Result<()> {
    let agents = async |replicas: &str| {
        let scale = ["scale", "statefulset/sealane-agent", replicas, "--namespace", NAMESPACE];
        losing.environment().kubectl("west", &scale).await
    };
    agents("--replicas=0").await?;
    losing.standing("suspect").await?;
    losing.stays_unchanged().await?;
    agents("--replicas=1").await?;
    losing.standing("live").await?;

    let hung = losing.withdrawn(Signal::STOP).await?;
    let back = losing.back().await?;
    println!("back after {back:?}");
    benchmark::check_duration("withdrawal of a frozen cluster", hung, PROMISED)
}
