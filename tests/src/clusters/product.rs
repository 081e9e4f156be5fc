//! Installs Sealane in the clusters as the documentation describes: from this checkout's charts, with an image of this
//! build, in a namespace that enforces the Pod Security standard `restricted`.
//!
//! The federation servers run in the first cluster. They are exposed on node ports, which the pods of every cluster can
//! reach from any network.

mod pod_status;
mod rollout;
mod upgrade;
mod values;

use super::command::{APPLY, COMMAND_TIMEOUT, NO_OPENAPI, run};
use super::layout::{Plan, Topology};
use super::{Environment, image_cache, netns};
use crate::charts::packages::ChartPackages;
use crate::charts::{self, NAMESPACE};
use crate::oci::product as image;
use crate::{binary, tools};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};
use std::io::{Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;

/// The timeout for a Helm command. An uninstall waits for a Job.
const HELM_TIMEOUT: Duration = Duration::from_secs(360);

/// The Helm release names. Each release is named after its chart.
const CRDS: &str = "sealane-crds";
const FEDERATION: &str = "sealane-federation";
const CLUSTER: &str = "sealane-cluster";

/// The Sealane build and settings to install.
#[derive(Debug, Clone)]
pub struct Product {
    /// The `sealane` binary to put in the image.
    pub binary: PathBuf,
    /// Whether the image also gets the `sealane-proxy` beside that binary.
    pub has_proxy_binary: bool,
    /// The number of federation servers: 1, 3 or 5.
    pub servers: u8,
    /// The clusters that get gateways even though their pods are directly reachable.
    pub gateways: &'static [&'static str],
    /// Additional values files, by chart. The last one wins.
    pub values: Vec<(String, PathBuf)>,
    /// The packaged charts, whose version is also the image tag. `None` uses this checkout's chart directories.
    pub packages: Option<ChartPackages>,
}

impl Product {
    /// The default installation: one server, default values, and the binary from `SEALANE_BIN` or from this build. Rebuilds
    /// a missing or outdated binary.
    ///
    /// # Errors
    /// Fails if the binary cannot be built.
    pub async fn of_this_build() -> Result<Self> {
        let binary = tokio::task::spawn_blocking(binary::path).await.context("nobody waited")??;
        Ok(Product {
            binary,
            has_proxy_binary: true,
            servers: 1,
            gateways: &[],
            values: Vec::new(),
            packages: None,
        })
    }

    /// Adds values for a chart. Their file is in `folder`, which must outlive the installation.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn with_values(mut self, folder: &Path, chart: &str, values: &Value) -> Result<Self> {
        let file = folder.join(format!("values-{}.json", self.values.len()));
        std::fs::write(&file, values.to_string()).context("cannot write the values")?;
        self.values.push((chart.to_owned(), file));
        Ok(self)
    }

    /// The version of Sealane to install.
    #[must_use]
    pub fn version(&self) -> &str {
        self.packages.as_ref().map_or(env!("CARGO_PKG_VERSION"), ChartPackages::version)
    }

    /// The name of the image, with its tag.
    #[must_use]
    pub fn image_name(&self) -> String {
        image::name(self.version())
    }

    /// The values of the chart `sealane-cluster` for a cluster.
    fn values_of(&self, plan: &Plan) -> Value {
        let has_gateways = plan.topology == Topology::Networks || self.gateways.contains(&plan.name.as_str());
        values::cluster(plan, has_gateways)
    }

    /// The path of a chart's package or directory.
    fn chart(&self, chart: &str) -> String {
        let path = self.packages.as_ref().map_or_else(|| charts::path(chart), |packed| packed.path(chart));
        path.display().to_string()
    }

    /// The path of the image archive, which is packed once for these programs.
    ///
    /// # Errors
    /// Fails if the binary cannot be packed.
    pub async fn image(&self) -> Result<PathBuf> {
        let (binary, name) = (self.binary.clone(), self.image_name());
        let has_proxy_binary = self.has_proxy_binary;
        let pack = move || {
            let proxy = binary::proxy_of(&binary)?.filter(|_| has_proxy_binary);
            image_cache::product_image(binary, proxy, &name)
        };
        tokio::task::spawn_blocking(pack).await.context("nobody waited")?
    }

    /// The values files of a chart, in the order in which Helm reads them.
    fn files<'a>(&'a self, chart: &'a str) -> impl Iterator<Item = &'a Path> {
        self.values.iter().filter(move |(of, _)| of == chart).map(|(_, file)| file.as_path())
    }
}

/// Installs the CRDs. Call this before CoreDNS starts, because CoreDNS looks for the MCS CRDs at startup.
pub(super) async fn crds(hub: &Path, kubeconfig: &Path, product: &Product) -> Result<()> {
    let config = kubeconfig.display().to_string();
    let namespace = json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}},
    });
    let file = NamedTempFile::new().context("no temporary file")?;
    std::fs::write(file.path(), namespace.to_string()).context("can not write the namespace")?;
    let path = file.path().display().to_string();
    let args = [&APPLY[..], &["--kubeconfig", &config, "--filename", &path]].concat();
    run(&mut netns::inside(hub, tools::KUBECTL.ready().await?, &args), COMMAND_TIMEOUT).await?;
    let chart = product.chart(CRDS);
    let args = ["--kubeconfig", &config, "install", CRDS, &chart, "--namespace", NAMESPACE, NO_OPENAPI];
    let mut helm = netns::inside(hub, tools::HELM.ready().await?, &args);
    for file in product.files(CRDS) {
        helm.arg("--values").arg(file);
    }
    run(&mut helm, HELM_TIMEOUT).await.map(drop)
}

impl Environment {
    /// Installs the federation in the first cluster, joins every cluster to it, and waits until all are ready.
    ///
    /// # Errors
    /// Fails if a component does not become ready, with its pods' events and logs.
    pub async fn install(&self, product: &Product) -> Result<()> {
        let first = self.plans().next().context("no clusters")?.clone();
        self.install_federation(&first.name, product).await?;
        try_join_all(self.plans().map(|plan| self.join(&first.name, plan, product))).await?;
        Ok(())
    }

    /// Installs the federation in a cluster, and waits until its servers are ready.
    ///
    /// # Errors
    /// Fails if the servers do not become ready.
    pub async fn install_federation(&self, cluster: &str, product: &Product) -> Result<()> {
        let plan = &self.cluster(cluster)?.plan;
        let values = values::federation(plan, product.servers);
        self.release("install", plan, FEDERATION, &values, product).await?;
        self.log_progress(cluster, "the federation is installed, its servers start");
        self.rolled_out(cluster, "statefulset/sealane-federation").await?;
        self.log_progress(cluster, "the federation is founded");
        Ok(())
    }

    /// Joins a cluster to the federation hosted in the cluster `federation`. Waits for its agents, and for its gateways if
    /// it has its own network.
    ///
    /// # Errors
    /// Fails if the agents or gateways do not become ready.
    pub async fn join(&self, federation: &str, plan: &Plan, product: &Product) -> Result<()> {
        let cluster = &plan.name;
        self.provision_join_token(federation, cluster).await?;
        self.release("install", plan, CLUSTER, &product.values_of(plan), product).await?;
        self.log_progress(cluster, "the agent is installed, it joins");
        self.rolled_out(cluster, "statefulset/sealane-agent").await?;
        self.log_progress(cluster, "the agent is ready");
        if plan.topology == Topology::Networks {
            self.rolled_out(cluster, "deployment/sealane-gateway").await?;
            self.log_progress(cluster, "the gateways are ready");
        }
        Ok(())
    }

    /// Creates a join token, and stores it in a cluster as the Secret that its agent reads.
    ///
    /// # Errors
    /// Fails if the token cannot be created, or the Secret exists.
    pub async fn provision_join_token(&self, federation: &str, cluster: &str) -> Result<()> {
        let token = self.sealane(federation, &["token", "create", "--cluster", cluster]).await?;
        self.secret(cluster, "sealane-join-token", &token).await
    }

    /// Creates a Secret with a token from a file, as users do.
    ///
    /// # Errors
    /// Fails if the Secret exists.
    pub async fn secret(&self, cluster: &str, name: &str, token: &str) -> Result<()> {
        let file = self.state_dir.cluster(cluster).join(name);
        write_secret(&file, token)?;
        let from = format!("--from-file=token={}", file.display());
        let args = ["--namespace", NAMESPACE, "create", "secret", "generic", name, from.as_str()];
        let created = self.kubectl(cluster, &args).await;
        std::fs::remove_file(&file).context("the token is still there")?;
        created.map(drop)
    }

    /// Runs the `sealane` CLI as administrator in the first federation server's pod, and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn sealane(&self, cluster: &str, arguments: &[&str]) -> Result<String> {
        let exec =
            ["--namespace", NAMESPACE, "exec", "sealane-federation-0", "-c", "server", "--", "/sealane"];
        let args: Vec<&str> = exec.iter().chain(arguments).copied().collect();
        self.kubectl(cluster, &args).await
    }

    /// Runs the `sealane` CLI in the first server's pod with this text on stdin.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn sealane_with_stdin(&self, cluster: &str, arguments: &[&str], input: &str) -> Result<String> {
        let mut file = tempfile::tempfile().context("no temporary file")?;
        file.write_all(input.as_bytes()).and_then(|()| file.rewind()).context("can not keep the input")?;
        let exec = ["exec", "--stdin", "sealane-federation-0", "-c", "server", "--", "/sealane"];
        let mut command = self.command("kubectl")?;
        command.args(["--context", cluster, "--namespace", NAMESPACE]).args(exec).args(arguments).stdin(file);
        run(&mut command.into(), HELM_TIMEOUT).await
    }

    /// A member's row in `sealane clusters`, from the federation hosted in `cluster`.
    ///
    /// # Errors
    /// Fails if the command fails or there is no such member.
    pub async fn member(&self, cluster: &str, name: &str) -> Result<Value> {
        let output: Value =
            serde_json::from_str(&self.sealane(cluster, &["clusters", "--output=json"]).await?)?;
        let rows = output["clusters"].as_array().context("no clusters")?;
        rows.iter().find(|row| row["name"] == name).cloned().with_context(|| format!("no {name} in {output}"))
    }

    /// Runs Helm in a cluster's context and returns its output.
    ///
    /// # Errors
    /// Fails if Helm fails.
    pub async fn helm(&self, cluster: &str, arguments: &[&str]) -> Result<String> {
        tools::HELM.ready().await?;
        let mut command = self.command("helm")?;
        command.args(["--kube-context", cluster, "--namespace", NAMESPACE]).args(arguments);
        command.stdin(std::process::Stdio::null());
        run(&mut command.into(), HELM_TIMEOUT).await
    }

    /// Installs or upgrades a chart's release. The product's values files override `values`.
    async fn release(
        &self,
        verb: &str,
        plan: &Plan,
        chart: &str,
        values: &Value,
        product: &Product,
    ) -> Result<()> {
        let own = self.state_dir.cluster(&plan.name).join(format!("{chart}.json"));
        std::fs::write(&own, format!("{values:#}")).context("can not write the values")?;
        let mut args = vec![verb.to_owned(), chart.to_owned(), product.chart(chart), NO_OPENAPI.to_owned()];
        for file in std::iter::once(own.as_path()).chain(product.files(chart)) {
            args.extend(["--values".to_owned(), file.display().to_string()]);
        }
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.helm(&plan.name, &args).await.map(drop)
    }

    fn log_progress(&self, cluster: &str, what: &str) {
        self.progress.log(&format!("{cluster}: {what}"));
    }
}

/// Writes a file that only its owner can read.
fn write_secret(path: &Path, text: &str) -> Result<()> {
    use std::io::Write;
    ensure!(!text.trim().is_empty(), "there is no token");
    let file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).context("can not keep the token")
}
