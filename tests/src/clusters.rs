//! Runs several real Kubernetes clusters on one machine, without a container engine. Each node has its own network, mount
//! and PID namespaces and its own containerd. All programs are built from source.
//!
//! Invariant: all state of an environment is in its directory, in namespaces mounted there, and in cgroups with its name. So
//! the environment can be removed completely, even if the process that started it died. The machine's own network, mounts
//! and settings are not changed.

mod api;
mod cgroup;
pub mod command;
mod config;
mod dns;
mod faults;
mod image_cache;
mod images;
mod injection;
mod isolation;
pub mod layout;
mod loss;
mod netns;
mod node;
mod packet_capture;
mod pod;
mod product;
mod progress;
mod requirements;
mod runner;
pub mod scenario;
mod shop;
mod state;
mod up;
mod volumes;

use crate::kubernetes::{GOGC_ENV, poll_backoff};
use crate::tools;
use anyhow::{Context, Result, ensure};
use cgroup::EnvironmentCgroups;
use command::{COMMAND_TIMEOUT, run, without_proxy};
use layout::{NodePlan, Plan};
use progress::ProgressLog;
use state::{EnvironmentRecord, RunningCluster};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

pub use api::{ApiClient, NamespaceClient, ObjectKind};
pub use image_cache::program_image;
pub use images::{PAUSE_IMAGE, database_image};
pub use injection::fail_closed_injection;
pub use isolation::{ISOLATION_NAMESPACE, PLAINTEXT_NODE_PORT};
pub use loss::ClusterLossFixture;
pub use pod::{Pod, PodNetwork};
pub use product::Product;
pub use progress::note;
pub use runner::{beside_no_clusters, in_clusters, two_flat_clusters};
pub use shop::{export, shop};
pub use state::{EnvironmentDir, STATE_ENV_VAR};

/// A set of running clusters.
#[derive(Debug, Clone)]
pub struct Environment {
    state_dir: EnvironmentDir,
    record: EnvironmentRecord,
    progress: ProgressLog,
    /// The API clients that were used so far, by cluster.
    clients: Arc<Mutex<BTreeMap<String, Arc<ApiClient>>>>,
}

impl AsRef<Environment> for Environment {
    fn as_ref(&self) -> &Environment {
        self
    }
}

impl Environment {
    /// Starts clusters without Sealane. First removes the remains of an earlier failed run, and cleans up if this run fails.
    /// Dropping the future does not clean up: call [`down`] then.
    ///
    /// # Errors
    /// Fails if clusters already run, a requirement is missing, or a component does not become ready.
    pub async fn up(env_dir: EnvironmentDir, plans: &[Plan]) -> Result<Self> {
        Self::begin(env_dir, plans, None, ProgressLog::begin()).await
    }

    /// Starts clusters ready for installing Sealane: with its image, namespace and CRDs, which CoreDNS looks for at startup.
    ///
    /// # Errors
    /// Fails in the same cases as [`Environment::up`].
    pub async fn prepared(env_dir: EnvironmentDir, plans: &[Plan], product: &Product) -> Result<Self> {
        Self::begin(env_dir, plans, Some(product), ProgressLog::begin()).await
    }

    /// Starts clusters and installs Sealane. If the installation fails, the clusters keep running for inspection: call
    /// [`down`] at the end.
    ///
    /// # Errors
    /// Fails like [`Environment::up`], and if Sealane does not become ready.
    pub async fn up_with(env_dir: EnvironmentDir, plans: &[Plan], product: &Product) -> Result<Self> {
        let progress = ProgressLog::begin();
        // Hold the environment's lock until Sealane is installed, so that `clusters status` shows the start as unfinished.
        let _lock = reserve(&env_dir, progress).await?;
        let environment = Self::up_locked(env_dir, plans, Some(product), progress).await?;
        environment.install(product).await.context("the clusters run, Sealane in them does not")?;
        Ok(environment)
    }

    async fn begin(
        env_dir: EnvironmentDir,
        plans: &[Plan],
        product: Option<&Product>,
        progress: ProgressLog,
    ) -> Result<Self> {
        let _lock = reserve(&env_dir, progress).await?;
        Self::up_locked(env_dir, plans, product, progress).await
    }

    /// Starts the clusters. The caller holds the lock.
    async fn up_locked(
        env_dir: EnvironmentDir,
        plans: &[Plan],
        product: Option<&Product>,
        progress: ProgressLog,
    ) -> Result<Self> {
        let groups = EnvironmentCgroups::of(&env_dir.group())?;
        if let Some(record) = env_dir.record()? {
            ensure!(
                !record.is_alive(),
                "clusters run already, in {}: take them down first",
                env_dir.path().display()
            );
        }
        clear(&env_dir, &groups).await.context("what an earlier run left can not be removed")?;
        let order = up::StartRequest { state_dir: &env_dir, groups: &groups, plans, product, progress };
        let proven = async {
            let record = up::up(&order).await?;
            let environment =
                Environment { state_dir: env_dir.clone(), record, progress, clients: Arc::default() };
            environment.verify_isolation().await.context("the clusters run, their networks are not apart")?;
            anyhow::Ok(environment)
        };
        match proven.await {
            Ok(environment) => Ok(environment),
            Err(error) => {
                progress.log("failed; removing what was started");
                let saved_logs = keep_logs(&env_dir);
                clear(&env_dir, &groups).await.with_context(|| format!("after {error:#}"))?;
                Err(error.context(saved_logs))
            }
        }
    }

    /// Opens the running environment.
    ///
    /// # Errors
    /// Fails if there is none, or a node is dead.
    pub fn running(env_dir: EnvironmentDir) -> Result<Self> {
        let environment = Self::existing(env_dir)?;
        if let Some(node) = environment.dead_nodes().next() {
            anyhow::bail!("{}", dead_node_message(&node.name()));
        }
        Ok(environment)
    }

    /// Opens the environment even if some nodes are [dead](Environment::dead_nodes).
    ///
    /// # Errors
    /// Fails if there is none, or all nodes are dead.
    pub fn existing(state_dir: EnvironmentDir) -> Result<Self> {
        let Some(record) = state_dir.record()? else {
            ensure!(
                !state_dir.is_locked()?,
                "the clusters of {} are being brought up, or taken down: wait for it",
                state_dir.path().display()
            );
            anyhow::bail!("no clusters run in {}: bring some up first", state_dir.path().display());
        };
        ensure!(
            record.nodes().any(|(_, init)| init.alive()),
            "every node of {} is dead: take the clusters down, and bring them up again",
            state_dir.path().display()
        );
        Ok(Environment { state_dir, record, progress: ProgressLog::begin(), clients: Arc::default() })
    }

    /// The dead nodes. A cluster is lost if its first node is dead.
    pub fn dead_nodes(&self) -> impl Iterator<Item = NodePlan<'_>> {
        self.record.nodes().filter(|(_, init)| !init.alive()).map(|(node, _)| node)
    }

    /// Whether another command is starting or stopping these clusters.
    ///
    /// # Errors
    /// Fails if the environment's lock file cannot be checked.
    pub fn is_locked(&self) -> Result<bool> {
        self.state_dir.is_locked()
    }

    /// The plans of all clusters.
    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.record.clusters.iter().map(|c| &c.plan)
    }

    /// The kubeconfig, with an admin context for each cluster.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.state_dir.kubeconfig()
    }

    /// Builds a command that can reach the API servers, and the pods on a flat network. It gets the kubeconfig, and kubectl
    /// in its PATH.
    ///
    /// # Errors
    /// Fails if the tools' folder is unknown.
    pub fn command(&self, program: &str) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.state_dir.hub().display())).arg("--").arg(program);
        without_proxy(&mut command).env("KUBECONFIG", self.kubeconfig()).env("PATH", path()?);
        // Use a separate discovery cache: other environments have API servers at the same addresses with other resource
        // kinds.
        command.env("KUBECACHEDIR", self.state_dir.path().join("kube-cache")).env(GOGC_ENV.0, GOGC_ENV.1);
        Ok(command)
    }

    /// Moves the calling thread, and threads that it starts, permanently into the network between the clusters.
    ///
    /// # Errors
    /// Fails without root, or if the network is gone.
    pub fn enter(&self) -> Result<()> {
        netns::enter_hub(&self.state_dir)
    }

    /// Builds a command that runs in a node's process, mount and network namespaces.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn node_command(&self, node: &str, args: &[String]) -> Result<Command> {
        let found = self.record.nodes().find(|(plan, _)| plan.name() == node);
        let (_, init) = found.with_context(|| {
            let names: Vec<String> = self.record.nodes().map(|(plan, _)| plan.name()).collect();
            format!("there is no node {node}; there are {}", names.join(", "))
        })?;
        ensure!(init.alive(), "{}", dead_node_message(node));
        let mut command = node::enter(init, args).into_std();
        command.env("CONTAINERD_ADDRESS", config::CONTAINERD_SOCKET).env("CONTAINERD_NAMESPACE", "k8s.io");
        command.stdin(std::process::Stdio::inherit());
        Ok(command)
    }

    /// Runs a command in a node and returns its output.
    ///
    /// # Errors
    /// Fails with the command's error output.
    pub async fn node(&self, node: &str, args: &[&str]) -> Result<String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let mut command = self.node_command(node, &args)?;
        command.stdin(std::process::Stdio::null());
        run(&mut command.into(), COMMAND_TIMEOUT).await
    }

    /// Runs kubectl in a cluster's context and returns its output.
    ///
    /// # Errors
    /// Fails with kubectl's error output.
    pub async fn kubectl(&self, cluster: &str, arguments: &[&str]) -> Result<String> {
        let mut command = self.command("kubectl")?;
        command.args(["--context", cluster]).args(arguments).stdin(std::process::Stdio::null());
        let question = format!("{} {cluster} {}", self.kubeconfig().display(), arguments.join(" "));
        poll_backoff::with_backoff(
            question,
            poll_backoff::MAX_COMMAND_BACKOFF,
            run(&mut command.into(), COMMAND_TIMEOUT),
        )
        .await
    }

    /// Applies manifests, YAML or JSON, in a cluster. Retries if the call to the injection webhook fails.
    ///
    /// # Errors
    /// Fails if the manifests are rejected.
    pub async fn apply(&self, cluster: &str, manifests: &str) -> Result<()> {
        for _ in 0..injection::MAX_RETRIES {
            match self.apply_once(cluster, manifests).await {
                Err(error) if injection::is_webhook_failure(&error) => note(format!("retrying: {error:#}")),
                result => return result,
            }
            tokio::time::sleep(injection::RETRY_DELAY).await;
        }
        self.apply_once(cluster, manifests).await
    }

    async fn apply_once(&self, cluster: &str, manifests: &str) -> Result<()> {
        let mut file = tempfile::tempfile().context("no temporary file")?;
        file.write_all(manifests.as_bytes())
            .and_then(|()| file.rewind())
            .context("can not keep the manifests")?;
        let mut command = self.command("kubectl")?;
        command.args(["--context", cluster]).args(command::APPLY).args(["--force-conflicts", "--filename=-"]);
        command.stdin(file);
        run(&mut command.into(), COMMAND_TIMEOUT).await.map(|_| ())
    }

    /// Imports an OCI archive into every live node. Returns the imported image names per node.
    ///
    /// # Errors
    /// Fails if a node rejects the archive.
    pub async fn load(&self, archive: &Path) -> Result<Vec<String>> {
        let live = self.record.nodes().filter(|(_, init)| init.alive());
        futures::future::try_join_all(live.map(async |(node, init)| {
            Ok(format!("{}: {}", node.name(), images::import(init, archive).await?))
        }))
        .await
    }

    fn cluster(&self, name: &str) -> Result<&RunningCluster> {
        let found = self.record.clusters.iter().find(|c| c.plan.name == name);
        found.with_context(|| {
            format!(
                "there is no cluster {name}; there are {}",
                self.plans().map(|p| p.name.as_str()).collect::<Vec<_>>().join(", ")
            )
        })
    }
}

/// Installs the packages that clusters need. Does nothing without root.
///
/// # Errors
/// Fails if the installation fails.
pub async fn install_packages() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    requirements::install(&|what| eprintln!("{what}")).await
}

/// Builds the node images in advance. Does nothing without root; the first start then builds them.
///
/// # Errors
/// Fails if an image cannot be built.
pub async fn make_images() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    images::archives(&|what| eprintln!("{what}")).await.map(drop)
}

/// Checks the machine's requirements and takes the environment's lock.
async fn reserve(env_dir: &EnvironmentDir, progress: ProgressLog) -> Result<File> {
    requirements::ensure_all(&|what| progress.log(what)).await?;
    env_dir.lock()
}

/// The error message that tells the user to recreate the clusters because a node is dead.
#[must_use]
pub fn dead_node_message(node: &str) -> String {
    format!("the node {node} is dead: take the clusters down, and bring them up again")
}

/// Stops all clusters, and removes everything that was started or created for them. Does nothing if there are none.
///
/// # Errors
/// Fails if another command holds the lock, or something cannot be removed.
pub async fn down(env_dir: &EnvironmentDir) -> Result<()> {
    let _lock = env_dir.lock()?;
    let groups = EnvironmentCgroups::of(&env_dir.group())?;
    clear(env_dir, &groups).await?;
    std::fs::remove_dir_all(env_dir.path())
        .with_context(|| format!("can not remove {}", env_dir.path().display()))
}

/// Removes all of an environment except its directory and lock file.
async fn clear(env_dir: &EnvironmentDir, groups: &EnvironmentCgroups) -> Result<()> {
    groups.clear().await?;
    netns::unmount(env_dir.path()).await?;
    for entry in std::fs::read_dir(env_dir.path())? {
        let path = entry?.path();
        let keep = path.file_name().is_some_and(|name| name == state::MARKER_FILE || name == "failed");
        if !keep {
            let removed =
                if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.with_context(|| format!("can not remove {}", path.display()))?;
        }
    }
    Ok(())
}

/// Moves the logs of a failed start to a folder that survives cleanup. Returns a message that names it.
fn keep_logs(env_dir: &EnvironmentDir) -> String {
    let failed = env_dir.path().join("failed");
    let _none_before = std::fs::remove_dir_all(&failed);
    for entry in std::fs::read_dir(env_dir.path()).into_iter().flatten().flatten() {
        let logs = entry.path().join("logs");
        if logs.is_dir() {
            let _best_effort = std::fs::create_dir_all(&failed)
                .and_then(|()| std::fs::rename(&logs, failed.join(entry.file_name())));
        }
    }
    format!("the clusters did not come up; the logs are in {}", failed.display())
}

/// The machine's `PATH`, with the tools' folders first.
fn path() -> Result<OsString> {
    let mut folders = Vec::new();
    for tool in [&tools::KUBECTL, &tools::HELM] {
        folders.extend(tool.folder()?);
    }
    let machine = std::env::var_os("PATH").unwrap_or_default();
    folders.extend(std::env::split_paths(&machine));
    std::env::join_paths(folders).context("PATH can not be joined")
}

/// The `resources` of a container on the path of requests that must not fail. Without a CPU request, a pod has less than 1 % of the
/// CPU weight of Sealane's pods, and waits for seconds on a busy machine.
#[must_use]
pub fn cpu_request() -> serde_json::Value {
    serde_json::json!({"requests": {"cpu": "50m"}})
}
