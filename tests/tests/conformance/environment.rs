//! The clusters that the specs run in, and the runner for one spec.

use super::cluster::{ObjectKind, SpecCluster};
use super::fixture::SpecFixture;
use anyhow::{Context, Result, anyhow};
use futures::future::LocalBoxFuture;
use sealane_tests::clusters::layout::{Plan, Topology, default_plans, plan, with_workers};
use sealane_tests::clusters::{self, Environment, EnvironmentDir, Product};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The environment variable that names the state directory of running clusters with Sealane. If it is unset, the run starts
/// its own clusters and removes them afterwards.
pub(crate) const EXISTING_CLUSTERS_ENV_VAR: &str = "SEALANE_CONFORMANCE";
/// The timeout for one spec.
const SPEC_TIMEOUT: Duration = Duration::from_secs(300);

/// The reason why a spec cannot run in these clusters.
#[derive(Debug)]
pub(crate) struct SpecSkipped(pub(crate) String);

impl SpecSkipped {
    /// Builds the error that skips a spec.
    pub(crate) fn because(reason: &str) -> anyhow::Error {
        anyhow::Error::msg(SpecSkipped(reason.to_owned()))
    }
}

impl std::fmt::Display for SpecSkipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// The test function of a conformance spec.
pub(crate) type SpecFn = for<'a> fn(&'a SpecFixture) -> LocalBoxFuture<'a, Result<()>>;

/// The kind of test environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum EnvironmentKind {
    /// Clusters on a flat network, with all features that any spec needs.
    #[default]
    Full,
    /// The clusters that `clusters up 2` starts by default, in which users run the official conformance suite.
    Standard,
    /// Clusters in separate networks with the same addresses, connected by gateways.
    SeparateNetworks,
}

impl EnvironmentKind {
    /// The kind of the running clusters that `SEALANE_CONFORMANCE` names, or `None` if it is unset.
    pub(crate) fn running() -> Result<Option<Self>> {
        let Some(environment) = running()? else { return Ok(None) };
        let is_flat = environment.plans().all(|plan| plan.topology == Topology::Flat);
        Ok(Some(if is_flat { EnvironmentKind::Full } else { EnvironmentKind::SeparateNetworks }))
    }

    fn plans(self) -> Result<Vec<Plan>> {
        let east = ["east".to_owned()];
        let plans = match self {
            EnvironmentKind::Full => {
                plan(2, Topology::Flat, &east).and_then(|plans| with_workers(plans, &east))
            }
            EnvironmentKind::Standard => default_plans(2, Topology::Flat),
            EnvironmentKind::SeparateNetworks => default_plans(2, Topology::Networks),
        };
        plans.map_err(anyhow::Error::msg)
    }
}

/// The environment that is already running, if the tests should reuse it.
fn running() -> Result<Option<Environment>> {
    let folder = std::env::var_os(EXISTING_CLUSTERS_ENV_VAR);
    folder.map(|folder| Environment::running(EnvironmentDir::at(folder.as_ref())?)).transpose()
}

/// The clusters that the specs run in.
#[derive(Debug)]
pub(crate) struct ConformanceEnvironment {
    environment: Environment,
    /// The clusters to remove at the end, if this run started them.
    own: Option<(EnvironmentDir, tempfile::TempDir)>,
}

impl ConformanceEnvironment {
    /// Uses the existing clusters, or starts new ones.
    pub(crate) fn open(kind: EnvironmentKind) -> Result<Self> {
        if let Some(environment) = running()? {
            return Ok(ConformanceEnvironment { environment, own: None });
        }
        let plans = kind.plans()?;
        let folder = tempfile::tempdir().context("no folder for clusters")?;
        let env_dir = EnvironmentDir::at(&folder.path().join("clusters"))?;
        runtime()?.block_on(async {
            let product = Product::of_this_build().await?;
            match Environment::up_with(env_dir.clone(), &plans, &product).await {
                Ok(environment) => Ok(ConformanceEnvironment { environment, own: Some((env_dir, folder)) }),
                Err(error) => {
                    clusters::down(&env_dir).await.with_context(|| format!("after {error:#}"))?;
                    Err(error)
                }
            }
        })
    }

    /// Removes the clusters that this run started.
    pub(crate) fn close(self) -> Result<()> {
        match self.own {
            Some((env_dir, _folder)) => runtime()?.block_on(clusters::down(&env_dir)),
            None => Ok(()),
        }
    }

    /// Runs one spec on its own thread, inside the network between the clusters.
    pub(crate) fn run(&self, name: &str, spec_fn: SpecFn) -> Result<()> {
        let on_stage = || -> Result<()> {
            self.environment.enter()?;
            runtime()?.block_on(async {
                let run = tokio::time::timeout(SPEC_TIMEOUT, self.perform(name, spec_fn)).await;
                run.with_context(|| format!("it took longer than {SPEC_TIMEOUT:?}"))?
            })
        };
        let result = std::thread::scope(|scope| scope.spawn(on_stage).join());
        result.map_err(|_| anyhow!("it panicked"))?
    }

    async fn perform(&self, name: &str, spec_fn: SpecFn) -> Result<()> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let row = name.split('_').next().unwrap_or(name);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let namespace = format!("conformance-{row}-{}-{number}", std::process::id());
        let mut clusters = Vec::new();
        for plan in self.environment.plans() {
            clusters.push(SpecCluster::of(&self.environment, plan).await?);
        }
        let stage = SpecFixture::open(&clusters, &namespace).await?;
        let mut result = spec_fn(&stage).await;
        if result.as_ref().is_err_and(|error| !error.is::<SpecSkipped>()) {
            result = result.context(describe(&stage).await);
        }
        for cluster in &stage.clusters {
            cluster.delete_namespace().await?;
        }
        result
    }
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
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
