//! Runs the real Flagger with the Canary of `rollouts.md`, while another cluster calls the service.

use super::load::SteadyLoad;
use super::page::GuidePage;
use super::{POD_START_TIMEOUT, connect, start_clusters, workloads};
use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::layout::Topology;
use sealane_tests::clusters::{Environment, in_clusters};
use sealane_tests::tools::{self, FLAGGER};
use std::path::Path;
use std::time::Duration;
use tokio::process::{Child, Command};

const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);
const NEW_VERSION: &str = "west/v2";

#[test]
fn flagger_shifts_the_calls_of_another_cluster() {
    in_clusters("flagger_shifts_the_calls_of_another_cluster", async |env_dir| {
        let program = FLAGGER.ready().await?;
        let environment = &start_clusters(env_dir, 2, Topology::Networks).await?;
        workloads::deploy_for_flagger(environment).await?;
        let kubeconfig = tempfile::NamedTempFile::new()?;
        let flagger = start(environment, &program, kubeconfig.path()).await?;
        let pid = flagger.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("Flagger ended")?;

        // The same analysis with a shorter interval and larger steps, and without the queries to Prometheus.
        let mut canary: serde_json::Value =
            serde_saphyr::from_str(&GuidePage::open(environment, "rollouts.md")?.file("canary.yaml")?)?;
        canary["spec"]["analysis"] =
            serde_json::json!({"interval": "10s", "threshold": 5, "stepWeight": 25, "maxWeight": 50});
        environment.apply("west", &canary.to_string()).await?;
        wait_for(environment, "phase", "Initialized").await?;
        let load = SteadyLoad::start(connect(environment, "meshed", "cart").await?);
        load.expect_share("west/v1", 100).await?;

        let patch = format!(
            r#"--patch=[{{"op": "replace", "path": "/spec/template/spec/containers/0/args/2", "value": "--name={NEW_VERSION}"}}]"#
        );
        environment.kubectl("west", &["patch", "-nshop", "deployment/cart", "--type=json", &patch]).await?;
        for percent in [25, 50] {
            wait_for(environment, "canaryWeight", &percent.to_string()).await?;
            // Hold Flagger at this step while the share is measured.
            kill_process(pid, Signal::STOP)?;
            load.expect_share(NEW_VERSION, percent).await?;
            kill_process(pid, Signal::CONT)?;
        }
        wait_for(environment, "phase", "Succeeded").await?;
        load.expect_share(NEW_VERSION, 100).await
    });
}

/// Installs Flagger's CRDs in `west`, and runs the controller outside the cluster.
async fn start(environment: &Environment, program: &Path, kubeconfig: &Path) -> Result<Child> {
    let crds = format!("--filename={}", tools::flagger_crds()?.display());
    environment.kubectl("west", &["apply", "--server-side", &crds]).await?;
    let list = async || {
        environment.kubectl("west", &["get", "canaries,metrictemplates,alertproviders"]).await.map(|_| true)
    };
    until_true("Flagger's CRDs are served", POD_START_TIMEOUT, list).await?;
    std::fs::write(
        kubeconfig,
        environment.kubectl("west", &["config", "view", "--minify", "--flatten"]).await?,
    )?;
    let mut command = Command::from(environment.command(&program.to_string_lossy())?);
    command.arg(format!("-kubeconfig={}", kubeconfig.display()));
    command.args(["-mesh-provider=gatewayapi:v1", "-control-loop-interval=1s", "-log-level=info"]);
    Ok(command.args(["-metrics-server=http://127.0.0.1:9", "-port=0"]).kill_on_drop(true).spawn()?)
}

async fn wait_for(environment: &Environment, field: &str, value: &str) -> Result<()> {
    let path = format!("-ojsonpath={{.status.{field}}}");
    let has_value =
        async || Ok(environment.kubectl("west", &["get", "-nshop", "canary/cart", &path]).await? == value);
    until_true(&format!("the Canary's {field} is {value}"), ROLLOUT_TIMEOUT, has_value).await.map(drop)
}
