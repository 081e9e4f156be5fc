//! What the Terraform modules would install, installed. Helm's values and the objects come from the state that Terraform has
//! after a run with stand-ins for the providers. Two clusters federate so. The servers' CronJob backs them up into buckets of three
//! clouds. When the servers are lost, one bucket and the root key are enough to rebuild them.

use crate::clusters::{POD, settle};
use crate::first_call::{balance, called, node};
use crate::lost_volume::status;
use crate::values::Site;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::buckets::{self, Buckets, FOLDERS};
use sealane_tests::charts::{self, NAMESPACE, root};
use sealane_tests::clusters::command::{QUICK, run};
use sealane_tests::clusters::{Environment, Product, export, in_clusters, two};
use sealane_tests::skip;
use sealane_tests::terraform::bench::{self, Bench, Trial};
use sealane_tests::terraform::objects::objects;
use sealane_tests::terraform::rules::{Release, releases};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use tokio::task::{JoinHandle, block_in_place, spawn_blocking};

/// Where Terraform finds the configuration `tests/terraform`: where examples are.
const CONFIGURATION: &str = "examples/tested";
const FEDERATION: &str = "sealane-federation";
/// The domain of the servers, which the clusters' own DNS answers for.
const DOMAIN: &str = "sealane.default.svc.cluster.local";
/// What the stand-in says of every load balancer.
const MADE: &str = "made-hostname";
/// The Secret with the credentials for the buckets.
const CREDENTIALS: &str = "bucket-credentials";

#[test]
fn the_terraform_modules_install_back_up_and_rebuild_a_federation() {
    in_clusters("the_terraform_modules_install_back_up_and_rebuild_a_federation", async |place| {
        let prepared = prepare();
        let product = Product::of_this_build().await?;
        let environment = Environment::prepared(place, &two(), &product).await?;
        settle(&environment, ["east", "west"]).await?;
        by_modules(&environment, &product, prepared).await
    });
}

/// Downloads and builds what is needed, while something else is tested: the first time, that takes minutes.
fn prepare() -> JoinHandle<Result<Bench>> {
    spawn_blocking(|| buckets::install().and_then(|_| Bench::new()))
}

/// Both clusters have pods of the namespace `shop`, and nothing of Sealane but its CRDs and its image.
async fn by_modules(
    environment: &Environment,
    product: &Product,
    prepared: JoinHandle<Result<Bench>>,
) -> Result<()> {
    if let Some(reason) = bench::missing().or_else(buckets::missing) {
        skip("what the Terraform modules install", &reason);
        return Ok(());
    }
    let bench = prepared.await.context("nobody prepared it")??;
    let buckets = Buckets::start(environment).await?;
    environment.apply("east", &buckets.secret(NAMESPACE, CREDENTIALS).to_string()).await?;
    let record = record(&node(environment, "east")?).to_string();
    for cluster in ["east", "west"] {
        environment.apply(cluster, &record).await?;
    }
    let mut platform = Platform::new(environment, bench.trial()?)?;
    platform.federates().await?;
    backed_up(environment, product, &buckets).await.with_context(|| buckets.said())?;
    platform.is_rebuilt().await.with_context(|| buckets.said())
}

/// What people's DNS says of the first server: here its load balancer is a node.
fn record(address: &str) -> Value {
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

/// The cluster whose provider has a resource. The right to join is an object of the hub.
fn cluster(address: &str) -> &'static str {
    let is_of_west = address.starts_with("module.join_west") && !address.ends_with(".admission");
    if is_of_west { "west" } else { "east" }
}

/// Whoever manages both clusters by the modules.
struct Platform<'a> {
    environment: &'a Environment,
    trial: Trial<'a>,
    /// The inputs of the configuration.
    inputs: Value,
    /// What Terraform said at last.
    state: Value,
}

impl<'a> Platform<'a> {
    fn new(environment: &'a Environment, trial: Trial<'a>) -> Result<Self> {
        let folder = trial.path(CONFIGURATION);
        std::fs::create_dir_all(&folder).context("no folder for the configuration")?;
        std::fs::copy(root().join("tests/terraform/main.tf"), folder.join("main.tf"))
            .context("no main.tf")?;
        let (_, folder) = FOLDERS[0];
        let inputs = json!({
            "domain": DOMAIN,
            "networks": ["10.0.0.0/8"],
            "bucket": {"folder": folder, "secret": CREDENTIALS},
        });
        let platform = Platform { environment, trial, inputs, state: Value::Null };
        platform.terraform(&["init"])?;
        Ok(platform)
    }

    /// What Terraform says to these words.
    fn terraform(&self, words: &[&str]) -> Result<String> {
        block_in_place(|| self.trial.terraform(CONFIGURATION, words)?.good())
    }

    /// First the servers, then both clusters, as the examples tell people to do it.
    async fn federates(&mut self) -> Result<()> {
        let environment = self.environment;
        self.apply(&Value::Null).await?;
        environment.rolled_out("east", "statefulset/sealane-federation").await?;
        let described: Value = serde_json::from_str(&self.described().await?)?;
        let key = async |cluster: &'static str| {
            environment.kubectl(cluster, &["get", "--raw", "/openid/v1/jwks"]).await
        };
        let keys = json!({"east": key("east").await?, "west": key("west").await?});
        self.inputs["joining"] = json!({"federation": described, "keys": keys});
        self.apply(&Value::Null).await?;
        // It fails where there is something to change.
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

    /// What the federation says of itself, by the command that an output names.
    async fn described(&self) -> Result<String> {
        let line = self.terraform(&["output", "-raw", "describe_command"])?;
        let mut command = self.environment.command("sh")?;
        command.args(["-c", &line]).stdin(Stdio::null());
        run(&mut command.into(), QUICK).await.with_context(|| line.clone())
    }

    /// Applies the configuration, and installs in the clusters what is new in the state, or other than before.
    async fn apply(&mut self, root_key: &Value) -> Result<()> {
        let file = self.trial.path(CONFIGURATION).join("inputs.auto.tfvars.json");
        std::fs::write(file, self.inputs.to_string()).context("can not write the inputs")?;
        self.terraform(&["apply", "-auto-approve"])?;
        let state = serde_json::from_str(&self.terraform(&["show", "-json"])?)?;
        let former = std::mem::replace(&mut self.state, state);
        self.make(&former, root_key).await?;
        let former = releases(&former);
        tokio::try_join!(self.install("east", &former), self.install("west", &former)).map(drop)
    }

    /// The objects that Terraform makes by itself.
    async fn make(&self, former: &Value, root_key: &Value) -> Result<()> {
        let former = objects(former);
        for mut object in objects(&self.state).into_iter().filter(|object| !former.contains(object)) {
            let cluster = cluster(&object.address);
            if object.manifest["kind"] == "Secret" {
                object.manifest["data"] = root_key.clone();
            }
            self.environment.apply(cluster, &object.manifest.to_string()).await?;
            if object.manifest["spec"]["type"] == "LoadBalancer" {
                let name = object.manifest["metadata"]["name"].as_str().context("a Service has a name")?;
                balance(self.environment, cluster, name).await?;
            }
        }
        Ok(())
    }

    /// What Helm installs in a cluster, with the values as they are, but for the addresses that no cloud has given.
    async fn install(&self, at: &str, former: &[Release]) -> Result<()> {
        let is_new = |release: &Release| cluster(&release.address) == at && !former.contains(release);
        for release in releases(&self.state).into_iter().filter(is_new) {
            let file = tempfile::NamedTempFile::new()?;
            let values = release.values.replace(MADE, &node(self.environment, at)?);
            std::fs::write(file.path(), values).context("can not write the values")?;
            let chart = self.trial.path(CONFIGURATION).join(&release.chart).display().to_string();
            let values = format!("--values={}", file.path().display());
            let words = ["upgrade", &release.name, &chart, "--install", &values];
            self.environment.helm(at, &words).await.with_context(|| release.address.clone())?;
        }
        Ok(())
    }

    /// The cluster of the servers loses all that they had. What is left is the bucket, and the root key in another place.
    async fn is_rebuilt(&mut self) -> Result<()> {
        let environment = self.environment;
        let federation = status(environment).await?["status"]["federation"].clone();
        let secret = ["get", "secret/sealane-federation", "--namespace", NAMESPACE];
        let data = [&secret[..], &["--output=jsonpath={.data}"]].concat();
        let root_key = environment.kubectl("east", &data).await?;
        let hub = Site { environment, cluster: "east" };
        hub.end(&[FEDERATION]).await?;
        hub.forget(&[FEDERATION]).await?;

        self.inputs["restore"] = json!(true);
        self.inputs["root_key"] = json!(root_key);
        self.apply(&serde_json::from_str(&root_key)?).await?;
        environment.rolled_out("east", "statefulset/sealane-federation").await?;
        until_true("both clusters are back", POD, async || {
            let status = status(environment).await?;
            ensure!(status["status"]["federation"] == federation, "it is another federation: {status}");
            ensure!(status["status"]["clusters"]["live"] == 2, "{status}");
            Ok(true)
        })
        .await?;
        called(environment).await
    }
}

/// The CronJob runs once for each cloud. A copy of the federation begins with what it wrote.
async fn backed_up(environment: &Environment, product: &Product, buckets: &Buckets) -> Result<()> {
    Site { environment, cluster: "east" }.may_back_up().await?;
    let chart = charts::path(FEDERATION).display().to_string();
    for (cloud, folder) in FOLDERS {
        let to = format!("--set=backup.destination={folder}");
        environment.helm("east", &["upgrade", FEDERATION, &chart, "--reuse-values", &to]).await?;
        let job = format!("backup-{cloud}");
        let create = ["create", "job", &job, "--from=cronjob/sealane-backup", "--namespace", NAMESPACE];
        environment.kubectl("east", &create).await?;
        // The CronJob keeps few of its Jobs, so each is waited for before the next one.
        let job = format!("job/{job}");
        let wait = ["wait", &job, "--for=condition=Complete", "--timeout=50s", "--namespace", NAMESPACE];
        let what = format!("the backup in {folder} is made");
        until_true(&what, POD, async || environment.kubectl("east", &wait).await.map(|_| true)).await?;
        copied(environment, &product.binary, buckets, folder).await.context(folder)?;
    }
    Ok(())
}

/// Makes a server of a copy, from the newest backup of a folder.
async fn copied(environment: &Environment, program: &Path, buckets: &Buckets, folder: &str) -> Result<()> {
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
    run(&mut command.into(), QUICK).await?;
    ensure!(server.join("store").exists(), "there is no server");
    Ok(())
}
