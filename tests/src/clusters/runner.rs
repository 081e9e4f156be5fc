//! Runs a test with its own clusters, and removes them whether it passes or fails.

use super::layout::{Plan, Topology, plan};
use super::{Environment, EnvironmentDir, down};
use crate::{beside_others, skip, tools};
use anyhow::Result;
use std::sync::{Mutex, PoisonError};

/// Two clusters on one flat network: `east` with both address families, `west` with IPv4 alone.
///
/// # Panics
/// Never panics: the cluster plan is constant and valid.
#[must_use]
pub fn two_flat_clusters() -> Vec<Plan> {
    plan(2, Topology::Flat, &["east".to_owned()]).expect("two clusters, of which one is named east")
}

/// Ensures that only one test in this process has clusters at a time. `./test` decides which tests run concurrently in other
/// processes.
static CLUSTERS_LOCK: Mutex<()> = Mutex::new(());

/// Runs a test with its own state directory while no other test of this process has clusters, and removes its clusters
/// afterwards. On failure, first prints the logs of Sealane's pods. Skips with a warning if this machine cannot run
/// clusters.
///
/// # Panics
/// Panics if the test fails.
pub fn in_clusters(name: &str, test: impl AsyncFnOnce(EnvironmentDir) -> Result<()>) {
    if can_run(name) {
        beside_no_clusters(async || with_state_dir(test).await);
    }
}

/// Runs a test while no other test of this process has clusters. The test itself must start and remove its clusters.
///
/// # Panics
/// Panics if the test fails.
pub fn beside_no_clusters(test: impl AsyncFnOnce() -> Result<()>) {
    let _clusters = CLUSTERS_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    beside_others(test);
}

/// Whether this machine can run test clusters. If not, the test is skipped.
pub(super) fn can_run(name: &str) -> bool {
    let needed = [&tools::API_SERVER, &tools::KUBELET, &tools::COREDNS, &tools::HELM];
    let reason = match rustix::process::geteuid().is_root() {
        true => tools::missing(&needed),
        false => Some("nodes are made of namespaces, which needs root".to_owned()),
    };
    if let Some(reason) = &reason {
        skip(name, reason);
    }
    reason.is_none()
}

async fn with_state_dir(test: impl AsyncFnOnce(EnvironmentDir) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let env_dir = EnvironmentDir::at(&folder.path().join("clusters"))?;
    let result = test(env_dir.clone()).await;
    if result.is_err()
        && let Ok(environment) = Environment::running(env_dir.clone())
    {
        eprintln!("{}", environment.diagnose_all().await);
    }
    let cleared = down(&env_dir).await;
    result.and(cleared)
}
