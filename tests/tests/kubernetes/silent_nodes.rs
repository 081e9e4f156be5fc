//! After an API server outage longer than the node monitor grace period, Kubernetes considers all nodes dead.

use super::cluster_outages;
use super::history::Change;
use super::recording::Recording;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::PATIENCE;
use sealane_tests::clusters::{Environment, Losing, READY};
use std::time::Duration;

/// Longer than the node controller's grace period (50 s) plus one of its sync rounds.
const AWAY: Duration = Duration::from_secs(60);

#[test]
fn endpoints_outlive_an_api_server_that_was_away_for_longer_than_nodes_may_be_silent() {
    let name = "endpoints_outlive_an_api_server_that_was_away_for_longer_than_nodes_may_be_silent";
    cluster_outages::assert_passed(name, |results| &results.silent_nodes);
}

/// Kills the API server of `west`, and restarts it after [`AWAY`].
pub(crate) async fn scenario(losing: &Losing) -> Result<()> {
    let environment = losing.environment();
    let mut recording = Recording::begin(environment, "east").await?;
    environment.signal_program("west", "kube-apiserver", Signal::KILL)?;
    tokio::time::sleep(AWAY).await;
    // Otherwise the kubelet may report back before the node controller checks.
    environment.signal_program("west", "kubelet", Signal::STOP)?;
    environment.restart("west", "kube-apiserver").await?;
    says(environment, &["pod", "echo"], READY, "False").await?;
    // A running controller takes up to a minute to retry the API server. A restarted one connects at once.
    environment.signal_program("west", CONTROLLERS, Signal::KILL)?;
    environment.restart("west", CONTROLLERS).await?;
    let slices = ["endpointslices", "--selector=kubernetes.io/service-name=echo"];
    says(environment, &slices, ENDPOINT, "false").await?;
    losing.stays_unchanged().await?;
    environment.signal_program("west", "kubelet", Signal::CONT)?;
    says(environment, &slices, ENDPOINT, "true").await?;
    losing.stays_unchanged().await?;
    let taken: Vec<Change> = recording.changes()?.into_iter().filter(Change::takes_away).collect();
    ensure!(taken.is_empty(), "{taken:#?}");
    Ok(())
}

const CONTROLLERS: &str = "kube-controller-manager";
const ENDPOINT: &str = "jsonpath={.items[*].endpoints[*].conditions.ready}";

/// Waits until a field of an object in `west` has the expected value.
async fn says(environment: &Environment, object: &[&str], path: &str, expected: &str) -> Result<()> {
    until_true(&format!("west says {expected} of {object:?}"), PATIENCE, async || {
        let words = [&["get", "--namespace=shop", "--output", path], object].concat();
        let found = environment.kubectl("west", &words).await?;
        ensure!(found == expected, "it says {found:?}");
        Ok(true)
    })
    .await
    .map(drop)
}
