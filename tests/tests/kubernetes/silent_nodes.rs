//! An API server that was away for longer than nodes may be silent takes them all for dead when it is back.

use super::cluster_outages;
use super::history::Change;
use super::recording::Recording;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::PATIENCE;
use sealane_tests::clusters::{Environment, Losing, READY};
use std::time::Duration;

/// Longer than the node controller waits for a node, which is 50 s, and than one of its rounds.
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
    // The kubelet may otherwise be back before the node controller has looked.
    environment.signal_program("west", "kubelet", Signal::STOP)?;
    environment.restart("west", "kube-apiserver").await?;
    says(environment, &["pod", "echo"], READY, "False").await?;
    // A controller that goes on asks the API server again within a minute, one that begins at once.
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

/// Waits until the cluster itself says this of an object.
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
