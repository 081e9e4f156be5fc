//! Runs the documentation's first commands, from two clusters without Sealane to the first call between them.

use crate::clusters::{POD_START_TIMEOUT, answers, exec};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::command::run;
use sealane_tests::clusters::{Environment, Product, export};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// The timeout for an install command on a busy machine.
pub(crate) const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The Admission CRD, with which the servers admit clusters.
const ADMISSIONS: &str = "customresourcedefinition/admissions.sealane.dev";

/// Runs the documentation's first commands. Requires two clusters that have pods in the namespace `shop`, and nothing of
/// Sealane but its CRDs and image.
pub(crate) async fn four_commands(environment: &Environment, product: &Product) -> Result<()> {
    let user = CliUser::new(environment, product);

    // Delete the Admission CRD, which a cluster that never had Sealane lacks. The other CRDs stay, because CoreDNS watches
    // their kinds.
    environment.kubectl("east", &["delete", ADMISSIONS]).await?;
    let founded = user.json(&["federation", "install", "--kube-context", "east"]).await?;
    environment
        .kubectl("east", &["wait", "--for=condition=Established", "--timeout=20s", ADMISSIONS])
        .await?;
    ensure!(founded["servers"].as_array().is_some_and(|servers| servers.len() == 3), "{founded}");
    let first = user.json(&add("east", &[])).await?;
    ensure!(first["reached"] == json!([]) && first["federation"] == founded["federation"], "{first}");
    environment.kubectl("east", &["get", "mutatingwebhookconfiguration/sealane-mesh"]).await?;
    let folder = tempfile::tempdir()?;
    let values = preflight_errors_are_reported(&user, folder.path()).await?;
    let balanced = add("west", &["--expose", "load-balancer", "--values", &values]);
    let (second, ()) = tokio::try_join!(
        user.json(&balanced),
        assign_load_balancer_address(environment, "west", "sealane-gateway")
    )?;
    ensure!(second["reached"] == json!(["east"]), "{second}");
    environment.apply("west", &export("echo").to_string()).await?;
    called(environment).await?;
    admitted(environment).await?;

    planned(&user, folder.path()).await?;
    unchanged(&user).await?;
    let status = user.json(&["clusters", "--federation-context", "east"]).await?;
    ensure!(status["clusters"].as_array().is_some_and(|clusters| clusters.len() == 2), "{status}");
    Ok(())
}

/// The documented `cluster add` arguments: each cluster is its own network, and pods call through the gateways.
pub(crate) fn add<'a>(cluster: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let args = ["cluster", "add", cluster, "--kube-context", cluster, "--federation-context", "east"];
    [&args[..], more].concat()
}

/// A simulated user who runs commands with `sealane`, helm, kubectl and a kubeconfig.
pub(crate) struct CliUser<'a> {
    environment: &'a Environment,
    program: String,
}

impl<'a> CliUser<'a> {
    pub(crate) fn new(environment: &'a Environment, product: &Product) -> Self {
        CliUser { environment, program: product.binary.display().to_string() }
    }

    async fn sealane(&self, args: &[&str]) -> Result<String> {
        let mut command = self.environment.command(&self.program)?;
        command.args(args).stdin(Stdio::null());
        run(&mut command.into(), INSTALL_TIMEOUT).await
    }

    pub(crate) async fn json(&self, args: &[&str]) -> Result<Value> {
        let output = self.sealane(&[args, &["--output", "json"]].concat()).await?;
        serde_json::from_str(&output).with_context(|| format!("sealane {args:?} prints {output}"))
    }

    /// The error text of a command that must fail.
    pub(crate) async fn refused(&self, args: &[&str]) -> Result<String> {
        let failed = self.sealane(args).await.err();
        Ok(format!("{:#}", failed.with_context(|| format!("sealane {args:?} does not fail"))?))
    }
}

/// Checks that problems in `west` are reported before the federation servers are contacted, and a missing image soon after.
/// Returns the Helm values that restore the right image.
async fn preflight_errors_are_reported(user: &CliUser<'_>, folder: &Path) -> Result<String> {
    let environment = user.environment;
    let says = async |more: &[&str], expected: &[&str]| -> Result<()> {
        let error = user.refused(&add("west", more)).await?;
        let missing = expected.iter().find(|part| !error.contains(**part));
        ensure!(missing.is_none(), "no {missing:?} in: {error}");
        Ok(())
    };
    let values = |name: &str, values: Value| -> Result<String> {
        let file = folder.join(name);
        std::fs::write(&file, values.to_string())?;
        Ok(file.display().to_string())
    };

    let ours = json!({"app.kubernetes.io/managed-by": "sealane-agent"});
    for (name, labels, expected) in [
        ("clusterset.k8s.io", ours, ["west belongs to the federation another,", "--kube-context west --yes"]),
        (
            "clusterset.k8s.io",
            json!({}),
            ["west belongs to the ClusterSet another,", "--context west delete"],
        ),
        ("cluster.clusterset.k8s.io", json!({}), ["west is called another by", "--context west delete"]),
    ] {
        let property = json!({"apiVersion": "about.k8s.io/v1beta1", "kind": "ClusterProperty",
            "metadata": {"name": name, "labels": labels}, "spec": {"value": "another"}});
        environment.apply("west", &property.to_string()).await?;
        says(&[], &expected).await?;
        environment.kubectl("west", &["delete", "clusterproperties.about.k8s.io", name]).await?;
    }
    let wrong = values("wrong.json", json!({"mesh": 2}))?;
    says(&["--values", &wrong], &["cannot use the files of --values", "'mesh'"]).await?;
    let clusters = user.json(&["clusters", "--federation-context", "east"]).await?;
    ensure!(clusters["added"].as_array().is_some_and(|added| added.len() == 1), "{clusters}");

    // Use an image tag that the nodes lack, with a pull policy that never fetches it.
    let image = values("missing.json", json!({"image": {"tag": "missing", "pullPolicy": "Never"}}))?;
    let more = ["--expose", "load-balancer", "--values", &image];
    says(&more, &["cannot start the agent", "the nodes have no image sealane:missing"]).await?;
    values("right.json", json!({"image": {"tag": "", "pullPolicy": "IfNotPresent"}}))
}

/// Acts as a cloud controller: gives a Service the node as its load balancer.
pub(crate) async fn assign_load_balancer_address(
    environment: &Environment,
    cluster: &str,
    service: &str,
) -> Result<()> {
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": node(environment, cluster)?}]}}});
    let (service, patch) = (format!("service/{service}"), format!("--patch={status}"));
    let args = ["patch", &service, "--subresource=status", "--type=merge", &patch];
    let args = [&args[..], &["--namespace", NAMESPACE]].concat();
    let patched = async || environment.kubectl(cluster, &args).await.map(|_| true);
    until_true("the Service waits for its address", POD_START_TIMEOUT, patched).await.map(drop)
}

/// The address of a cluster's first node.
pub(crate) fn node(environment: &Environment, cluster: &str) -> Result<String> {
    let plan = environment.plans().find(|plan| plan.name == cluster).context("no such cluster")?;
    Ok(plan.first().address().to_string())
}

/// Checks that a pod in `east` can call a pod in `west` by its clusterset name.
pub(crate) async fn called(environment: &Environment) -> Result<()> {
    let name = "echo.shop.svc.clusterset.local";
    until_true("its name is known", POD_START_TIMEOUT, async || {
        let output = exec(environment, "east", &["nslookup", name]).await?;
        ensure!(output.contains("Name:"), "{output}");
        Ok(true)
    })
    .await?;
    answers(environment, "east", name, "west").await
}

/// Checks that the servers accept the Admission objects that the command wrote, as they do those from Terraform and GitOps.
async fn admitted(environment: &Environment) -> Result<()> {
    let wait = ["wait", "--for=condition=Accepted", "--timeout=50s", "admission/east", "admission/west"];
    environment.kubectl("east", &[&wait[..], &["--namespace", NAMESPACE]].concat()).await.map(drop)
}

/// A dry run of `sealane federation install` includes the CRDs, and their Job uses the same image as the servers.
async fn planned(user: &CliUser<'_>, folder: &Path) -> Result<()> {
    let file = folder.join("registry.json");
    std::fs::write(&file, json!({"global": {"imageRegistry": "registry.example.org"}}).to_string())?;
    let values = file.display().to_string();
    let plan = ["federation", "install", "--kube-context", "east", "--dry-run", "--values", &values];
    let plan = user.sealane(&plan).await?;
    let charts: Vec<&str> = plan.split("# The chart sealane-").skip(1).collect();
    let names: Vec<&str> = charts.iter().filter_map(|chart| chart.split(' ').next()).collect();
    ensure!(names == ["crds", "federation"], "{plan}");
    let image = "image: registry.example.org/sealane:";
    ensure!(charts.iter().all(|chart| chart.contains(image)), "{plan}");
    Ok(())
}

/// A dry run and a second run of `sealane cluster add` change nothing, and its gateway connectivity check leaves nothing
/// behind.
async fn unchanged(user: &CliUser<'_>) -> Result<()> {
    let environment = user.environment;
    let objects = async || {
        let path = "jsonpath={.items[*].metadata.uid} {.items[*].metadata.generation}";
        let kinds = "pods,services,statefulsets,deployments";
        environment.kubectl("west", &["get", kinds, "--namespace", NAMESPACE, "--output", path]).await
    };
    let before = objects().await?;
    let plan = user.sealane(&add("west", &["--dry-run"])).await?;
    ensure!(plan.contains("--join-cluster=west") && plan.contains("kind: Namespace"), "{plan}");
    ensure!(plan.contains("\n#   kind: Admission\n"), "{plan}");
    let again = user.json(&add("west", &[])).await?;
    ensure!(again["reached"] == json!(["east"]), "{again}");
    ensure!(objects().await? == before, "the second run changed something");
    until_true("the first greeting is gone", WAIT_TIMEOUT, async || {
        let left = ["get", "services,serviceexports", "--namespace=default", "--output=name"];
        let left = environment.kubectl("west", &left).await?;
        ensure!(!left.contains("sealane-joining"), "{left}");
        Ok(true)
    })
    .await
    .map(drop)
}
