//! Routine maintenance: root rotation, upgrades and temporary outages.

use super::load::BackgroundTraffic;
use super::{AGENTS, GATEWAYS, sidecars};
use crate::clusters::POD_START_TIMEOUT;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::{self, NAMESPACE};
use sealane_tests::clusters::Environment;
use serde_json::json;
use std::time::{Duration, Instant};

const STORE: &str = "statefulset/sealane-federation";
/// The minimum duration of the federation servers' outage.
const STORE_OUTAGE_PERIOD: Duration = Duration::from_secs(60);

/// A cluster starts a root rotation. All new proxy certificates are signed by the new root, and each proxy gets one within
/// ten seconds. The previous root stays trusted for the maximum certificate lifetime.
pub(super) async fn rotate_root(environment: &Environment, cluster: &str) -> Result<()> {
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
pub(super) async fn pods_start_without_a_sidecar_while_nobody_answers_the_webhook(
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
pub(super) async fn without_the_store(
    environment: &Environment,
    load: &mut BackgroundTraffic<'_>,
) -> Result<()> {
    scale(environment, "east", STORE, "--replicas=0").await?;
    let get = ["get", "pod/sealane-federation-0", "--namespace", NAMESPACE, "--ignore-not-found"];
    until_true("the store is away", POD_START_TIMEOUT, async || {
        Ok(environment.kubectl("east", &get).await?.is_empty())
    })
    .await?;
    let since = Instant::now();
    while since.elapsed() < STORE_OUTAGE_PERIOD {
        // This loop needs no sleep, because each `assert_no_failures` call waits for more responses.
        load.assert_no_failures("the store was away").await?;
    }
    scale(environment, "east", STORE, "--replicas=1").await?;
    load.assert_no_failures("the store came back").await
}

/// Rolls agents and gateways with a chart upgrade, then scales the gateways up and down.
pub(super) async fn upgrade(environment: &Environment, cluster: &str) -> Result<()> {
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
