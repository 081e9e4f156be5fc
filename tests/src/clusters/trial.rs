//! Clusters for one test, which are taken down when it ends, whether well or not.

use super::layout::{Plan, Topology, plan};
use super::{Environment, Place, down};
use crate::{alone, beside_others, skip, tools};
use anyhow::Result;
use std::sync::{Mutex, PoisonError};

/// Two clusters on one flat network: `east` with both address families, `west` with IPv4 alone.
///
/// # Panics
/// Never: there are two of that name.
#[must_use]
pub fn two() -> Vec<Plan> {
    plan(2, Topology::Flat, &["east".to_owned()]).expect("two clusters, of which one is named east")
}

/// Held by the one test of this process that has clusters. `./test` decides which tests run in another process meanwhile.
static CLUSTERS: Mutex<()> = Mutex::new(());

/// Runs one test [`beside_no_clusters`], with a place for its own. What it brought up there is taken down after it; where it
/// failed, what the pods of Sealane said is printed before. Skipped, loudly, where clusters can not run.
///
/// # Panics
/// When the test fails.
pub fn in_clusters(name: &str, test: impl AsyncFnOnce(Place) -> Result<()>) {
    if can_run(name) {
        beside_no_clusters(async || with_place(test).await);
    }
}

/// Runs one test while no other of this process has clusters. It brings up its own, and takes them down.
///
/// # Panics
/// When the test fails.
pub fn beside_no_clusters(test: impl AsyncFnOnce() -> Result<()>) {
    let _clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    beside_others(test);
}

/// The same, [`alone`].
///
/// # Panics
/// When the test fails.
pub fn in_clusters_alone(name: &str, test: impl AsyncFnOnce(Place) -> Result<()>) {
    if can_run(name) {
        alone(async || with_place(test).await);
    }
}

/// Whether clusters can run here; else the test is skipped.
fn can_run(name: &str) -> bool {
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

async fn with_place(test: impl AsyncFnOnce(Place) -> Result<()>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = Place::at(&folder.path().join("clusters"))?;
    let result = test(place.clone()).await;
    if result.is_err()
        && let Ok(environment) = Environment::running(place.clone())
    {
        eprintln!("{}", environment.last_words().await);
    }
    let cleared = down(&place).await;
    result.and(cleared)
}
