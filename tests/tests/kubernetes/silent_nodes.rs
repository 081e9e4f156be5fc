//! After an API server outage longer than the node monitor grace period, Kubernetes considers all nodes dead.

use super::cluster_outages;
use super::history::WatchChange;
use super::recording::ChangeRecorder;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::{ClusterLossFixture, Environment, READY_JSONPATH};
use std::time::Duration;

/// The length of the API server outage: longer than the node controller's grace period (50 s) plus one of its sync rounds.
const OUTAGE_PERIOD: Duration = Duration::from_secs(60);
/// How long a kubelet may need to correct its pods after the outage: two backoffs of its watch (up to 60 s each) and one
/// status sync (10 s), plus 20 s for a busy machine.
const KUBELET_RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);

#[test]
fn endpoints_survive_api_server_outage_longer_than_node_grace_period() {
    let name = "endpoints_survive_api_server_outage_longer_than_node_grace_period";
    cluster_outages::assert_passed(name, |results| &results.silent_nodes);
}

/// Kills the API server of `west`, and restarts it after [`OUTAGE_PERIOD`].
pub(crate) async fn scenario(losing: &ClusterLossFixture) -> Result<()> {
    let environment = losing.environment();
    let mut recording = ChangeRecorder::begin(environment, "east").await?;
    environment.signal_program("west", "kube-apiserver", Signal::KILL)?;
    tokio::time::sleep(OUTAGE_PERIOD).await;
    // Freeze the kubelet, or it may report its node as healthy before the node controller checks it.
    environment.signal_program("west", "kubelet", Signal::STOP)?;
    environment.restart("west", "kube-apiserver").await?;
    wait_for_field(environment, &["pod", "echo"], READY_JSONPATH, "False", WAIT_TIMEOUT).await?;
    // Restart the controller manager: a running one takes up to two minutes to watch pods again, and a restarted one
    // connects at once.
    environment.signal_program("west", CONTROLLERS, Signal::KILL)?;
    environment.restart("west", CONTROLLERS).await?;
    let slices = ["endpointslices", "--selector=kubernetes.io/service-name=echo"];
    wait_for_field(environment, &slices, ENDPOINT, "false", WAIT_TIMEOUT).await?;
    // The kubelet's watch of pods is in backoff, so the slice usually stays not ready during the next check.
    environment.signal_program("west", "kubelet", Signal::CONT)?;
    losing.stays_unchanged().await?;
    wait_for_field(environment, &slices, ENDPOINT, "true", KUBELET_RECOVERY_TIMEOUT).await?;
    losing.stays_unchanged().await?;
    let removals: Vec<WatchChange> =
        recording.changes().await?.into_iter().filter(WatchChange::is_removal).collect();
    ensure!(removals.is_empty(), "{removals:#?}");
    Ok(())
}

const CONTROLLERS: &str = "kube-controller-manager";
const ENDPOINT: &str = "jsonpath={.items[*].endpoints[*].conditions.ready}";

/// Waits until a field of an object in `west` has the expected value.
async fn wait_for_field(
    environment: &Environment,
    object: &[&str],
    path: &str,
    expected: &str,
    timeout: Duration,
) -> Result<()> {
    until_true(&format!("west says {expected} of {object:?}"), timeout, async || {
        let args = [&["get", "--namespace=shop", "--output", path], object].concat();
        let found = environment.kubectl("west", &args).await?;
        ensure!(found == expected, "it says {found:?}");
        Ok(true)
    })
    .await
    .map(drop)
}
