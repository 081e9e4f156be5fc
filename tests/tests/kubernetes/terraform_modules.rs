//! Installs what the Terraform modules would install. The Helm values and objects come from Terraform's state after an apply
//! with mock providers. Two clusters federate this way. The servers' CronJob writes backups to buckets of three clouds. When
//! the servers are lost, one bucket and the root key are enough to rebuild them.

use crate::clusters::{POD_START_TIMEOUT, deploy_apps};
use crate::first_call::{assign_load_balancer_address, called, node};
use crate::lost_volume::status;
use crate::values::HelmCluster;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::{self, NAMESPACE, root};
use sealane_tests::clusters::command::{COMMAND_TIMEOUT, run};
use sealane_tests::clusters::{Environment, Product, export, in_clusters, two_flat_clusters};
use sealane_tests::skip;
use sealane_tests::terraform::objects::objects;
use sealane_tests::terraform::rules::{HelmRelease, releases};
use sealane_tests::terraform::runner::{self, TerraformRunner, TerraformWorkspace};
use sealane_tests::third_party::buckets::{self, BucketEmulators, FOLDERS};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use tokio::task::{JoinHandle, block_in_place, spawn_blocking};

/// The path to which `tests/terraform` is copied, next to the examples.
const CONFIGURATION: &str = "examples/tested";
const FEDERATION: &str = "sealane-federation";
/// The servers' domain, which the clusters' own DNS resolves.
const DOMAIN: &str = "sealane.default.svc.cluster.local";
/// The host name that the mock provider reports for every load balancer.
const LOAD_BALANCER_HOSTNAME: &str = "made-hostname";
/// The Secret with the credentials for the buckets.
const CREDENTIALS: &str = "bucket-credentials";

#[test]
fn the_terraform_modules_install_back_up_and_rebuild_a_federation() {
    in_clusters("the_terraform_modules_install_back_up_and_rebuild_a_federation", async |env_dir| {
        let prepared = prepare();
        let product = Product::of_this_build().await?;
        let environment = Environment::prepared(env_dir, &two_flat_clusters(), &product).await?;
        deploy_apps(&environment, ["east", "west"]).await?;
        install_with_modules(&environment, &product, prepared).await
    });
}

/// Downloads and builds the tools while other tests run. The first run takes minutes.
fn prepare() -> JoinHandle<Result<TerraformRunner>> {
    spawn_blocking(|| buckets::install().and_then(|_| TerraformRunner::new()))
}

/// Runs the scenario. Requires that both clusters have pods in the namespace `shop`, and nothing of Sealane but its CRDs and
/// image.
async fn install_with_modules(
    environment: &Environment,
    product: &Product,
    prepared: JoinHandle<Result<TerraformRunner>>,
) -> Result<()> {
    if let Some(reason) = runner::missing().or_else(buckets::missing) {
        skip("what the Terraform modules install", &reason);
        return Ok(());
    }
    let bench = prepared.await.context("nobody prepared it")??;
    let buckets = BucketEmulators::start(environment).await?;
    environment.apply("east", &buckets.secret(NAMESPACE, CREDENTIALS).to_string()).await?;
    let record = dns_record(&node(environment, "east")?).to_string();
    for cluster in ["east", "west"] {
        environment.apply(cluster, &record).await?;
    }
    let mut platform = TerraformDeployment::new(environment, bench.workspace()?)?;
    platform.federate().await?;
    run_backups(environment, product, &buckets).await.with_context(|| buckets.log_tails())?;
    platform.rebuild_hub().await.with_context(|| buckets.log_tails())
}

/// The DNS record of the first server. Here a node stands in for its load balancer.
fn dns_record(address: &str) -> Value {
    let metadata = json!({"name": "sealane", "namespace": "default"});
    let mut labelled = metadata.clone();
    labelled["labels"] = json!({"kubernetes.io/service-name": "sealane"});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"clusterIP": "None", "ports": [{"port": 7443}]},
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": labelled,
        "addressType": "IPv4", "ports": [{"port": 7443}],
        "endpoints": [{"addresses": [address], "hostname": "0", "conditions": {"ready": true}}],
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [service, slice]})
}

/// The cluster whose Terraform provider owns the resource at this address. An Admission belongs to `east`, which hosts the
/// federation servers.
fn cluster(address: &str) -> &'static str {
    let is_of_west = address.starts_with("module.join_west") && !address.ends_with(".admission");
    if is_of_west { "west" } else { "east" }
}

/// Manages both clusters with the Terraform modules.
struct TerraformDeployment<'a> {
    environment: &'a Environment,
    workspace: TerraformWorkspace<'a>,
    /// The inputs of the Terraform configuration.
    inputs: Value,
    /// The latest Terraform state.
    state: Value,
}

impl<'a> TerraformDeployment<'a> {
    fn new(environment: &'a Environment, workspace: TerraformWorkspace<'a>) -> Result<Self> {
        let folder = workspace.path(CONFIGURATION);
        std::fs::create_dir_all(&folder).context("no folder for the configuration")?;
        std::fs::copy(root().join("tests/terraform/main.tf"), folder.join("main.tf"))
            .context("no main.tf")?;
        let (_, folder) = FOLDERS[0];
        let inputs = json!({
            "domain": DOMAIN,
            "networks": ["10.0.0.0/8"],
            "bucket": {"folder": folder, "secret": CREDENTIALS},
        });
        let platform = TerraformDeployment { environment, workspace, inputs, state: Value::Null };
        platform.terraform(&["init"])?;
        Ok(platform)
    }

    /// Runs Terraform with these arguments and returns its output.
    fn terraform(&self, args: &[&str]) -> Result<String> {
        block_in_place(|| self.workspace.terraform(CONFIGURATION, args)?.success())
    }

    /// Installs the servers, then joins both clusters, as the examples describe.
    async fn federate(&mut self) -> Result<()> {
        let environment = self.environment;
        self.apply(&Value::Null).await?;
        environment.rolled_out("east", "statefulset/sealane-federation").await?;
        let described: Value = serde_json::from_str(&self.describe_federation().await?)?;
        let key = async |cluster: &'static str| {
            environment.kubectl(cluster, &["get", "--raw", "/openid/v1/jwks"]).await
        };
        let keys = json!({"east": key("east").await?, "west": key("west").await?});
        self.inputs["joining"] = json!({"federation": described, "keys": keys});
        self.apply(&Value::Null).await?;
        // Fails if the plan has changes.
        self.terraform(&["plan", "-detailed-exitcode"]).context("a second plan is not empty")?;
        tokio::try_join!(
            environment.rolled_out("east", "statefulset/sealane-agent"),
            environment.rolled_out("east", "deployment/sealane-gateway"),
            environment.rolled_out("west", "statefulset/sealane-agent"),
            environment.rolled_out("west", "deployment/sealane-gateway"),
        )?;
        environment.apply("west", &export("echo").to_string()).await?;
        called(environment).await
    }

    /// Runs the command from the Terraform output `describe_command`, and returns the federation description that it prints.
    async fn describe_federation(&self) -> Result<String> {
        let line = self.terraform(&["output", "-raw", "describe_command"])?;
        let mut command = self.environment.command("sh")?;
        command.args(["-c", &line]).stdin(Stdio::null());
        run(&mut command.into(), COMMAND_TIMEOUT).await.with_context(|| line.clone())
    }

    /// Applies the configuration, and installs the new or changed parts of the state in the clusters.
    async fn apply(&mut self, root_key: &Value) -> Result<()> {
        let file = self.workspace.path(CONFIGURATION).join("inputs.auto.tfvars.json");
        std::fs::write(file, self.inputs.to_string()).context("can not write the inputs")?;
        self.terraform(&["apply", "-auto-approve"])?;
        let state = serde_json::from_str(&self.terraform(&["show", "-json"])?)?;
        let previous = std::mem::replace(&mut self.state, state);
        self.create_objects(&previous, root_key).await?;
        let previous = releases(&previous);
        tokio::try_join!(self.install("east", &previous), self.install("west", &previous)).map(drop)
    }

    /// Creates the Kubernetes objects that Terraform manages without Helm.
    async fn create_objects(&self, previous: &Value, root_key: &Value) -> Result<()> {
        let previous = objects(previous);
        for mut object in objects(&self.state).into_iter().filter(|object| !previous.contains(object)) {
            let cluster = cluster(&object.address);
            if object.manifest["kind"] == "Secret" {
                object.manifest["data"] = root_key.clone();
            }
            self.environment.apply(cluster, &object.manifest.to_string()).await?;
            if object.manifest["spec"]["type"] == "LoadBalancer" {
                let name = object.manifest["metadata"]["name"].as_str().context("a Service has a name")?;
                assign_load_balancer_address(self.environment, cluster, name).await?;
            }
        }
        Ok(())
    }

    /// Installs a cluster's Helm releases. The values are unchanged, except for addresses that a cloud would assign.
    async fn install(&self, at: &str, previous: &[HelmRelease]) -> Result<()> {
        let is_new = |release: &HelmRelease| cluster(&release.address) == at && !previous.contains(release);
        for release in releases(&self.state).into_iter().filter(is_new) {
            let file = tempfile::NamedTempFile::new()?;
            let values = release.values.replace(LOAD_BALANCER_HOSTNAME, &node(self.environment, at)?);
            std::fs::write(file.path(), values).context("can not write the values")?;
            let chart = self.workspace.path(CONFIGURATION).join(&release.chart).display().to_string();
            let values = format!("--values={}", file.path().display());
            let args = ["upgrade", &release.name, &chart, "--install", &values];
            self.environment.helm(at, &args).await.with_context(|| release.address.clone())?;
        }
        Ok(())
    }

    /// Rebuilds the hub (the cluster that hosts the federation servers) after it loses all server data. Only the backup
    /// bucket and the separately stored root key remain.
    async fn rebuild_hub(&mut self) -> Result<()> {
        let environment = self.environment;
        let federation = status(environment).await?["status"]["federation"].clone();
        let secret = ["get", "secret/sealane-federation", "--namespace", NAMESPACE];
        let data = [&secret[..], &["--output=jsonpath={.data}"]].concat();
        let root_key = environment.kubectl("east", &data).await?;
        let hub = HelmCluster { environment, cluster: "east" };
        hub.helm_uninstall(&[FEDERATION]).await?;
        hub.delete_leftovers(&[FEDERATION]).await?;

        self.inputs["restore"] = json!(true);
        self.inputs["root_key"] = json!(root_key);
        self.apply(&serde_json::from_str(&root_key)?).await?;
        environment.rolled_out("east", "statefulset/sealane-federation").await?;
        until_true("both clusters are back", POD_START_TIMEOUT, async || {
            let status = status(environment).await?;
            ensure!(status["status"]["federation"] == federation, "it is another federation: {status}");
            ensure!(status["status"]["clusters"]["live"] == 2, "{status}");
            Ok(true)
        })
        .await?;
        called(environment).await
    }
}

/// Runs the CronJob once for each cloud, and restores a copy of the federation from each backup.
async fn run_backups(environment: &Environment, product: &Product, buckets: &BucketEmulators) -> Result<()> {
    HelmCluster { environment, cluster: "east" }.wait_for_backup_permission().await?;
    let chart = charts::path(FEDERATION).display().to_string();
    for (cloud, folder) in FOLDERS {
        let to = format!("--set=backup.destination={folder}");
        environment.helm("east", &["upgrade", FEDERATION, &chart, "--reuse-values", &to]).await?;
        let job = format!("backup-{cloud}");
        let create = ["create", "job", &job, "--from=cronjob/sealane-backup", "--namespace", NAMESPACE];
        environment.kubectl("east", &create).await?;
        // The backup CronJob keeps only a few finished Jobs, so wait for each Job before starting the next.
        let job = format!("job/{job}");
        let wait = ["wait", &job, "--for=condition=Complete", "--timeout=50s", "--namespace", NAMESPACE];
        let what = format!("the backup in {folder} is made");
        until_true(&what, POD_START_TIMEOUT, async || environment.kubectl("east", &wait).await.map(|_| true))
            .await?;
        restore_copy(environment, &product.binary, buckets, folder).await.context(folder)?;
    }
    Ok(())
}

/// Restores a server from the newest backup in a folder, as a copy of the federation.
async fn restore_copy(
    environment: &Environment,
    program: &Path,
    buckets: &BucketEmulators,
    folder: &str,
) -> Result<()> {
    let copy = tempfile::tempdir()?;
    let (server, admin) = (copy.path().join("server"), copy.path().join("admin"));
    let mut command = environment.command(&program.display().to_string())?;
    command
        .args(["restore", folder, "--new-identity", "--address=127.0.0.1:7443"])
        .args(["--status-address=127.0.0.1:7444", "--dir"])
        .arg(&server)
        .arg("--admin-out")
        .arg(admin)
        .envs(buckets.variables().iter().cloned())
        .stdin(Stdio::null());
    run(&mut command.into(), COMMAND_TIMEOUT).await?;
    ensure!(server.join("store").exists(), "there is no server");
    Ok(())
}
