//! After an API server outage longer than the node monitor grace period, Kubernetes considers all nodes dead.

use super::history::WatchChange;
use super::recording::ChangeRecorder;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::clusters::{ClusterLossFixture, NamespaceClient, ObjectKind};
use std::time::Duration;

/// The length of the API server outage: longer than the node controller's grace period (50 s) plus one of its sync rounds.
const OUTAGE_PERIOD: Duration = Duration::from_secs(60);
/// How long a kubelet may need to correct its pods after the outage: two backoffs of its watch (up to 60 s each) and one
/// status sync (10 s), plus 20 s for a busy machine.
const KUBELET_RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);

/// Kills the API server of `west`, and restarts it after [`OUTAGE_PERIOD`].
pub(crate) async fn scenario(losing: &ClusterLossFixture) -> Result<()> {
    let environment = losing.environment();
    let mut recording =
        ChangeRecorder::in_namespace(environment, "east", ClusterLossFixture::NAMESPACE).await?;
    let west = environment.namespace("west", ClusterLossFixture::NAMESPACE);
    environment.signal_program("west", "kube-apiserver", Signal::KILL)?;
    tokio::time::sleep(OUTAGE_PERIOD).await;
    // Freeze the kubelet, or it may report its node as healthy before the node controller checks it.
    environment.signal_program("west", "kubelet", Signal::STOP)?;
    environment.restart("west", "kube-apiserver").await?;
    let is_unready =
        async || Ok(west.condition(ObjectKind::Pod, "echo", "Ready", "status").await? == "False");
    until_true("the pod is not ready", WAIT_TIMEOUT, is_unready).await?;
    // Restart the controller manager: a running one takes up to two minutes to watch pods again, and a restarted one
    // connects at once.
    environment.signal_program("west", CONTROLLERS, Signal::KILL)?;
    environment.restart("west", CONTROLLERS).await?;
    wait_for_endpoint_readiness(west, "false", WAIT_TIMEOUT).await?;
    // The kubelet's watch of pods is in backoff, so the slice usually stays not ready during the next check.
    environment.signal_program("west", "kubelet", Signal::CONT)?;
    losing.stays_unchanged().await?;
    wait_for_endpoint_readiness(west, "true", KUBELET_RECOVERY_TIMEOUT).await?;
    losing.stays_unchanged().await?;
    let removals: Vec<WatchChange> =
        recording.changes().await?.into_iter().filter(WatchChange::is_removal).collect();
    ensure!(removals.is_empty(), "{removals:#?}");
    Ok(())
}

const CONTROLLERS: &str = "kube-controller-manager";

async fn wait_for_endpoint_readiness(
    west: NamespaceClient<'_>,
    expected: &str,
    timeout: Duration,
) -> Result<()> {
    until_true(&format!("the endpoint's readiness is {expected}"), timeout, async || {
        let found = west.endpoint_fields("kubernetes.io/service-name=echo", "/conditions/ready").await?;
        ensure!(found == [expected], "it is {found:?}");
        Ok(true)
    })
    .await
    .map(drop)
}
