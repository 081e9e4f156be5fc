//! The gray failures that `bench outliers` measures. Here they only have to reach the right state.

use super::records::{PRIMARY, STANDBY, failed, served_by, summary, wait_for_window};
use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use sealane_demo::harness::LabCluster;
use sealane_lab::faults::client::{RecordingClient, RequestRecord, open_loop_every};
use sealane_lab::fixtures::gray_failures::{Deployment, GrayFailure, Sites};
use std::time::Duration;

const SCENARIOS: [GrayFailure; 7] = [
    GrayFailure::StandbyNotFound,
    GrayFailure::SlowCluster,
    GrayFailure::QuietCallers(3),
    GrayFailure::RetryChain,
    GrayFailure::TcpPodCloses,
    GrayFailure::TcpClusterCloses,
    GrayFailure::TcpClusterClosesWithoutFailover,
];
/// At this rate, a budget of ten retries a second for each hop would allow seven times the load.
const CHAIN_INTERVAL: Duration = Duration::from_millis(200);
const CHAIN_BATCH: usize = 20;
const MAX_CHAIN_BATCHES: usize = 15;

/// Starts and exports the scenarios whose name contains `filter`.
pub(super) async fn deploy(east: &LabCluster, sites: Sites<'_>, filter: &str) -> Result<Vec<Deployment>> {
    let (mut deployments, mut ports) = (Vec::new(), 9_000..);
    for scenario in SCENARIOS.into_iter().filter(|scenario| scenario.name().contains(filter)) {
        let deployment = Deployment::start(scenario, sites, &mut ports).await?;
        deployment.apply_manifests(east, sites)?;
        deployments.push(deployment);
    }
    Ok(deployments)
}

pub(super) async fn run(deployment: &mut Deployment, east: &LabCluster, standby: &LabCluster) -> Result<()> {
    deployment.connect_to_sidecars(east, standby).await?;
    let clients = &deployment.services[0].clients;
    let client = &clients[0];
    let is_healthy = |window: &[RequestRecord]| failed(window) == 0 && served_by(window, STANDBY) == 0;
    wait_for_window("the primary pods serve the warm-up", &mut client.load(), 20, is_healthy).await?;
    // The agent sends advice only to proxies that have called the service.
    for other in &clients[1..] {
        wait_for_window("another caller has a response", &mut other.load(), 1, is_healthy).await?;
    }
    deployment.inject_fault();
    match deployment.scenario {
        GrayFailure::StandbyNotFound => standby_with_404_gets_few_requests(client).await,
        GrayFailure::SlowCluster | GrayFailure::TcpClusterCloses => standby_takes_over(client).await,
        GrayFailure::QuietCallers(_) => quiet_caller_follows_advice(&clients[..2], &clients[2]).await,
        GrayFailure::RetryChain => retries_stop(deployment, client).await,
        GrayFailure::TcpPodCloses => closing_pod_loses_its_share(client).await,
        GrayFailure::TcpClusterClosesWithoutFailover => connections_stay(client).await,
        other => bail!("{other:?} has no test"),
    }
}

async fn standby_with_404_gets_few_requests(client: &RecordingClient) -> Result<()> {
    let records: Vec<_> = client.load().take(200).collect().await;
    ensure!(
        served_by(&records, PRIMARY) >= 170,
        "the primary pods should get 170 of 200 requests: {}",
        summary(&records)
    );
    Ok(())
}

async fn standby_takes_over(client: &RecordingClient) -> Result<()> {
    let has_moved = |window: &[RequestRecord]| served_by(window, STANDBY) >= 18;
    wait_for_window("the standby serves 18 of 20 requests", &mut client.load(), 20, has_moved).await
}

/// A caller that learns alone needs three failures before it tries another cluster.
async fn quiet_caller_follows_advice(busy: &[RecordingClient], quiet: &RecordingClient) -> Result<()> {
    // So many requests span three of the proxies' reports to their agent.
    try_join_all(busy.iter().map(async |client| {
        let has_moved = |window: &[RequestRecord]| served_by(window, STANDBY) >= 140;
        wait_for_window("the standby serves 140 of 160 requests", &mut client.load(), 160, has_moved).await
    }))
    .await?;
    let records: Vec<_> = stream::iter(0..10).then(|_| quiet.send("/", None)).collect().await;
    ensure!(
        failed(&records) <= 2,
        "at most 2 of the quiet caller's 10 requests should fail: {}",
        summary(&records)
    );
    Ok(())
}

async fn retries_stop(deployment: &Deployment, client: &RecordingClient) -> Result<()> {
    let last = deployment.services.last().context("the chain has no service")?;
    let mut load = open_loop_every(CHAIN_INTERVAL, |_| client.send("/", None));
    let mut received = Vec::new();
    while received.len() < MAX_CHAIN_BATCHES {
        let before = last.requests();
        let records: Vec<_> = load.by_ref().take(CHAIN_BATCH).collect().await;
        ensure!(
            received.is_empty() || failed(&records) == CHAIN_BATCH,
            "all requests should fail: {}",
            summary(&records)
        );
        let count = last.requests() - before;
        received.push(count);
        ensure!(
            received[0] > CHAIN_BATCH * 3 / 2,
            "the routes should retry at first, but the last service got {count} requests"
        );
        if count <= 3 * CHAIN_BATCH {
            return Ok(());
        }
    }
    bail!(
        "for each {CHAIN_BATCH} requests, the last service got {received:?}, and never at most three times as many"
    )
}

async fn closing_pod_loses_its_share(client: &RecordingClient) -> Result<()> {
    let (mut load, mut to_standby) = (client.load(), 0);
    wait_for_window("a connection fails", &mut load, 1, |window| failed(window) == 1).await?;
    wait_for_window("at most 2 of 60 connections fail", &mut load, 60, |window| {
        to_standby = to_standby.max(served_by(window, STANDBY));
        failed(window) <= 2
    })
    .await?;
    ensure!(
        to_standby == 0,
        "the standby served {to_standby} of 60 connections, without sealane.dev/tcp-failover"
    );
    Ok(())
}

async fn connections_stay(client: &RecordingClient) -> Result<()> {
    let records: Vec<_> = client.load().take(150).collect().await;
    ensure!(
        failed(&records) == records.len(),
        "without sealane.dev/tcp-failover, no connection should reach the standby: {}",
        summary(&records)
    );
    Ok(())
}
