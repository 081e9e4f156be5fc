//! Measures the time from the loss of a whole Kubernetes cluster until another cluster removes its endpoints from
//! EndpointSlices and from a proxy.
//!
//! Uses two clusters with nodes and pods on a flat network, installed from the charts, without gateways. The clock starts
//! before every process of one cluster is signalled. It stops when kubectl finds none of its endpoints in the other cluster,
//! and when a proxy there receives the update. A killed cluster stays dead, so each kill needs new clusters.

mod proxy;

use crate::quantile::LatencySamples;
use crate::report::{BenchReport, ReportTable};
use crate::store::directory;
use anyhow::{Result, bail, ensure};
use proxy::WithdrawalObserver;
use rustix::process::Signal;
use sealane_tests::clusters::{ClusterLossFixture, EnvironmentDir, Product, down};
use std::path::PathBuf;
use std::time::Instant;

#[derive(Debug, clap::Args)]
pub(crate) struct WithdrawalArgs {
    /// The number of times to freeze the cluster. It is resumed after each withdrawal.
    #[arg(long, default_value_t = 10)]
    repetitions: usize,
    /// The number of times to kill the cluster. Both clusters are recreated each time.
    #[arg(long, default_value_t = 3)]
    kills: usize,
    /// The data directory of the clusters [default: target/bench].
    #[arg(long)]
    directory: Option<PathBuf>,
}

/// The withdrawal and recovery times measured so far.
#[derive(Default)]
struct WithdrawalResults {
    frozen: WithdrawalTimes,
    killed: WithdrawalTimes,
    recovery: LatencySamples,
}

/// The time until the other cluster has removed all endpoints of the lost cluster.
#[derive(Default)]
struct WithdrawalTimes {
    slices: LatencySamples,
    proxy: LatencySamples,
}

impl WithdrawalTimes {
    async fn measure(
        &mut self,
        losing: &ClusterLossFixture,
        proxy: &WithdrawalObserver,
        signal: Signal,
    ) -> Result<()> {
        let expected = proxy.expect_loss().await?;
        let sent = Instant::now();
        self.slices.push(losing.measure_withdrawal(signal).await?);
        self.proxy.push(expected.wait().await? - sent);
        Ok(())
    }
}

/// Runs the benchmark and then removes the clusters, even when interrupted. If a step fails, earlier measurements are still
/// reported.
pub(crate) async fn run(args: WithdrawalArgs) -> Result<BenchReport> {
    ensure!(args.repetitions + args.kills > 0, "there is nothing to measure");
    let env_dir = EnvironmentDir::at(&directory(args.directory.as_deref()).join("clusters"))?;
    let mut results = WithdrawalResults::default();
    let measured = tokio::select! {
        measured = measure(&env_dir, &args, &mut results) => measured,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    let failed = measured.and(down(&env_dir).await);
    if results.frozen.slices.len() + results.killed.slices.len() == 0 {
        failed?;
        bail!("nothing was measured");
    }
    let mut report = report(&results);
    report.notes.extend(failed.err().map(|error| format!("It broke off: {error:#}")));
    Ok(report)
}

async fn measure(
    env_dir: &EnvironmentDir,
    args: &WithdrawalArgs,
    results: &mut WithdrawalResults,
) -> Result<()> {
    let product = Product::of_this_build().await?;
    for kill in 1..=args.kills.max(1) {
        let losing = ClusterLossFixture::begin(env_dir.clone(), &product).await?;
        let proxy = WithdrawalObserver::open(losing.environment()).await?;
        let stops = if kill == 1 { args.repetitions } else { 0 };
        for stop in 1..=stops {
            eprintln!("stop {stop} of {stops}");
            results.frozen.measure(&losing, &proxy, Signal::STOP).await?;
            results.recovery.push(losing.resume().await?);
        }
        if args.kills > 0 {
            eprintln!("kill {kill} of {}", args.kills);
            results.killed.measure(&losing, &proxy, Signal::KILL).await?;
        }
        down(env_dir).await?;
    }
    Ok(())
}

fn report(results: &WithdrawalResults) -> BenchReport {
    let mut report =
        BenchReport::new("From the loss of a whole Kubernetes cluster to its withdrawal from another");
    let columns = ["event", "times", "p50 (ms)", "max (ms)"];
    let mut table =
        ReportTable::new("As kubectl finds it in the EndpointSlices of the other cluster.", &columns);
    for (event, samples) in [
        (
            "every process stopped, until no EndpointSlice has its endpoints (goal 10000)",
            &results.frozen.slices,
        ),
        ("the same, until a proxy was told", &results.frozen.proxy),
        ("every process continued, until its endpoints are back", &results.recovery),
        (
            "every process killed, until no EndpointSlice has its endpoints (goal 10000)",
            &results.killed.slices,
        ),
        ("the same, until a proxy was told", &results.killed.proxy),
    ] {
        let count = samples.len().to_string();
        table.rows.push(vec![event.to_owned(), count, samples.millis(0.5), samples.millis(1.0)]);
    }
    report.tables.push(table);
    report.notes.push(
        "One flat network, no gateways, leases of 5 s; the servers run in the other cluster. What EndpointSlices have is \
         asked by kubectl, over and over, which takes some 0.1 s each time."
            .to_owned(),
    );
    report
}
