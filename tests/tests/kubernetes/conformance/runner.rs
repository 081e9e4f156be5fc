//! The clusters that the specs run in, and the runner for one spec.

use super::cluster::SpecCluster;
use super::fixture::SpecFixture;
use anyhow::{Context, Result};
use futures::future::try_join_all;
use sealane_tests::clusters::layout::{Topology, default_plans};
use sealane_tests::clusters::scenario::ScenarioSkipped;
use sealane_tests::clusters::{Environment, EnvironmentDir, ObjectKind, Product, note};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The environment variable that names the state directory of running clusters with Sealane. If it is unset, the run starts
/// its own clusters and removes them afterwards.
pub(crate) const EXISTING_CLUSTERS_ENV_VAR: &str = "SEALANE_CONFORMANCE";
/// The timeout for one spec.
const SPEC_TIMEOUT: Duration = Duration::from_secs(300);

/// The running clusters that the specs should use, if any. The specs are skipped if these have another topology.
pub(crate) fn existing_clusters(topology: Topology) -> Result<Option<Environment>> {
    let Some(folder) = std::env::var_os(EXISTING_CLUSTERS_ENV_VAR) else { return Ok(None) };
    let environment = Environment::running(EnvironmentDir::at(folder.as_ref())?)?;
    if environment.plans().any(|plan| plan.topology != topology) {
        return Err(ScenarioSkipped::because("the clusters of SEALANE_CONFORMANCE have another topology"));
    }
    Ok(Some(environment))
}

pub(super) async fn default_clusters(env_dir: EnvironmentDir, topology: Topology) -> Result<Environment> {
    if let Some(environment) = existing_clusters(topology)? {
        return Ok(environment);
    }
    let plans = default_plans(2, topology).map_err(anyhow::Error::msg)?;
    Environment::up_with(env_dir, &plans, &Product::of_this_build().await?).await
}

/// Runs a spec in a new namespace.
pub(crate) async fn run(
    clusters: &dyn AsRef<Environment>,
    spec: impl AsyncFnOnce(&SpecFixture) -> Result<()>,
) -> Result<()> {
    let stage = open(clusters.as_ref()).await?;
    let result = tokio::time::timeout(SPEC_TIMEOUT, spec(&stage)).await;
    close(&stage, result.context("the spec timed out").flatten()).await
}

async fn open(environment: &Environment) -> Result<SpecFixture> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let namespace = format!("conformance-{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
    let clusters =
        environment.plans().map(|plan| SpecCluster::in_new_namespace(environment, plan, &namespace));
    Ok(SpecFixture { clusters: try_join_all(clusters).await? })
}

async fn close(stage: &SpecFixture, result: Result<()>) -> Result<()> {
    if result.is_err() {
        note(describe(stage).await);
    }
    let deleted = try_join_all(stage.clusters.iter().map(SpecCluster::clean_up)).await;
    result.and(deleted.map(drop))
}

/// Describes the objects of a failed spec.
async fn describe(stage: &SpecFixture) -> String {
    let mut text = String::from("where it failed there were:");
    for cluster in &stage.clusters {
        for kind in [
            ObjectKind::ServiceExport,
            ObjectKind::ServiceImport,
            ObjectKind::Service,
            ObjectKind::EndpointSlice,
            ObjectKind::Pod,
        ] {
            let objects = cluster.list(kind, "").await.unwrap_or_default();
            for mut object in objects {
                if let Some(metadata) = object["metadata"].as_object_mut() {
                    metadata.remove("managedFields");
                }
                let (name, kind) = (&object["metadata"]["name"], format!("{kind:?}"));
                let rest = if kind == "Pod" { &object["status"]["podIPs"] } else { &object };
                text.push_str(&format!("\n  {} {kind} {name}: {rest}", cluster.name));
            }
        }
    }
    text
}
