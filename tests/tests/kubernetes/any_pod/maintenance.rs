//! Routine maintenance: root rotation, upgrades and temporary outages.

use super::load::{BackgroundTraffic, failure_window};
use super::{AGENTS, GATEWAYS, sidecars};
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::benchmark;
use sealane_tests::charts::{self, NAMESPACE};
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::json;
use std::time::{Duration, Instant};

const STORE: &str = "statefulset/sealane-federation";
/// The minimum duration of the federation servers' outage.
const STORE_OUTAGE_PERIOD: Duration = Duration::from_secs(60);
/// The maximum time for which requests may fail after a gateway is killed.
const MAX_FAILURE_WINDOW: Duration = Duration::from_secs(2);

pub(crate) async fn roots_rotate(environment: &Environment) -> Result<()> {
    tokio::try_join!(rotate_root(environment, "east"), rotate_root(environment, "west")).map(drop)
}

/// A cluster starts a root rotation. All new proxy certificates are signed by the new root, and each proxy gets one within
/// ten seconds. The previous root stays trusted for the maximum certificate lifetime.
async fn rotate_root(environment: &Environment, cluster: &str) -> Result<()> {
    let rotate = ["exec", "--namespace", NAMESPACE, "sealane-agent-0", "--", "/sealane", "agent"];
    let rotate = [&rotate[..], &["rotate-root", "--dir", "/var/lib/sealane"]].concat();
    let output = environment.kubectl(cluster, &rotate).await?;
    ensure!(output.starts_with("this cluster has a new root certificate"), "{cluster}: {output}");
    let output = environment.kubectl(cluster, &[&rotate[..], &["--status"]].concat()).await?;
    ensure!(output.contains("is being rotated"), "{cluster}: {output}");
    Ok(())
}

/// Breaks the webhook by pointing the API server of `east` at a port that its Service lacks. Meanwhile it has the chart's
/// default failure policy.
pub(crate) async fn pods_start_without_a_sidecar_while_nobody_answers_the_webhook(
    environment: &Environment,
) -> Result<()> {
    for (port, failure_policy, status) in [(444, "Ignore", ""), (443, "Fail", "injected")] {
        let changes = json!([
            {"op": "replace", "path": "/webhooks/0/clientConfig/service/port", "value": port},
            {"op": "replace", "path": "/webhooks/0/failurePolicy", "value": failure_policy},
        ]);
        let patch = format!("--patch={changes}");
        let args = ["patch", "mutatingwebhookconfiguration/sealane-injection", "--type=json", &patch];
        environment.kubectl("east", &args).await?;
        sidecars::wait_for_injection_status(environment, "east", status).await?;
    }
    Ok(())
}

/// Takes the federation servers down for a minute, which is longer than any lease lasts.
pub(crate) async fn without_the_store(environment: &Environment, load: &BackgroundTraffic) -> Result<()> {
    scale(environment, "east", STORE, "--replicas=0").await?;
    let system = environment.namespace("east", NAMESPACE);
    until_true("the store is away", POD_START_TIMEOUT, async || {
        Ok(system.find(ObjectKind::Pod, "sealane-federation-0").await?.is_none())
    })
    .await?;
    let (since, mut outage) = (Instant::now(), Ok(()));
    while outage.is_ok() && since.elapsed() < STORE_OUTAGE_PERIOD {
        // This loop needs no sleep, because each `assert_no_failures` call waits for more responses.
        outage = load.assert_no_failures("the store was away").await;
    }
    outage.and(scale(environment, "east", STORE, "--replicas=1").await)?;
    load.assert_no_failures("the store came back").await
}

pub(crate) async fn kill_gateways(environment: &Environment, load: &BackgroundTraffic) -> Result<()> {
    for cluster in ["east", "west"] {
        environment.kill_one(cluster, "--role=gateway")?;
        let lost = load.new_failures().await?;
        let lasted = failure_window(&lost)?;
        eprintln!("a gateway of {cluster} was killed: {} failures in {lasted:?}", lost.len());
        benchmark::check_duration("period of failed requests", lasted, MAX_FAILURE_WINDOW)
            .with_context(|| format!("{lost:#?}"))?;
        environment.rolled_out(cluster, GATEWAYS).await?;
    }
    Ok(())
}

pub(crate) async fn upgrade_both(environment: &Environment, load: &BackgroundTraffic) -> Result<()> {
    tokio::try_join!(upgrade(environment, "east"), upgrade(environment, "west"))?;
    load.assert_no_failures("gateways and agents were upgraded, and gateways came and went").await
}

/// Rolls agents and gateways with a chart upgrade, then scales the gateways up and down.
async fn upgrade(environment: &Environment, cluster: &str) -> Result<()> {
    let chart = charts::path("sealane-cluster").display().to_string();
    let changed = "--set-string=agent.podAnnotations.upgraded=yes,gateway.podAnnotations.upgraded=yes";
    environment.helm(cluster, &["upgrade", "sealane-cluster", &chart, "--reuse-values", changed]).await?;
    tokio::try_join!(environment.rolled_out(cluster, AGENTS), environment.rolled_out(cluster, GATEWAYS))?;
    scale(environment, cluster, GATEWAYS, "--replicas=3").await?;
    scale(environment, cluster, GATEWAYS, "--replicas=2").await
}

async fn scale(environment: &Environment, cluster: &str, workload: &str, replicas: &str) -> Result<()> {
    environment.kubectl(cluster, &["scale", workload, replicas, "--namespace", NAMESPACE]).await?;
    environment.rolled_out(cluster, workload).await
}
