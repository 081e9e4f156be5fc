//! Runs the data path loads between pods of two Kubernetes clusters that are connected only by gateways, with sidecars and
//! without. Envoy takes the same positions as Sealane, and "direct" uses a NodePort.
//!
//! Invariant: the clusters run before and after the benchmark, which leaves no objects in them. Every process runs from the
//! first load to the last.

mod congestion;
mod deploy;
mod migrations;
mod objects;

use super::hop::{BenchRoute, HOPS};
use super::{DatapathArgs, results};
use crate::report::BenchReport;
use anyhow::{Context, Result, anyhow, bail, ensure};
use congestion::CONGESTION_CONTROL;
use deploy::{BenchClusters, BenchDeployment};
use migrations::MigrationCounts;
use sealane_tests::clusters::layout::{Plan, Topology};
use sealane_tests::clusters::{Environment, EnvironmentDir};
use sealane_tests::third_party::envoy;
use std::path::Path;

/// The measured routes from client pod to server pod, in the same order as `BenchDeployment::routes`.
const ROUTES: [BenchRoute; 2] = [
    BenchRoute { name: "With sidecars: ", hops: &HOPS, passthrough_hop: Some(1) },
    BenchRoute {
        name: "Without proxies in the pods: ",
        hops: &["calling gateway", "called gateway"],
        passthrough_hop: None,
    },
];

/// Runs the benchmark and then removes its pods, even when interrupted.
pub(super) async fn run(args: DatapathArgs, folder: &Path) -> Result<BenchReport> {
    ensure!(!cfg!(debug_assertions), "this is a debug build: run it with cargo run --release");
    ensure!(rustix::process::geteuid().is_root(), "run this as root, who alone enters the networks of pods");
    super::raise_descriptor_limit()?;
    let environment = Environment::running(EnvironmentDir::at(folder)?)?;
    let plans: Vec<&Plan> = environment.plans().filter(|plan| plan.topology == Topology::Networks).collect();
    let [caller, called, ..] = plans[..] else {
        bail!(
            "{} has no two clusters of different networks: start them with `clusters up 2 --networks`",
            folder.display()
        );
    };
    let sides = BenchClusters { environment: &environment, caller, called };
    sides.clear().await.context("the pods of an earlier run can not be removed")?;
    let measured = tokio::select! {
        measured = measure(sides, &args) => measured,
        _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    };
    let cleared = sides.clear().await;
    let report = measured?;
    cleared.map(|()| report)
}

async fn measure(sides: BenchClusters<'_>, args: &DatapathArgs) -> Result<BenchReport> {
    let envoy = envoy::fetch().await?;
    let stage = sides.deploy(&super::binary()?, &envoy).await?;
    let mut found = [Vec::new(), Vec::new()];
    let mut migration_counts = vec![MigrationCounts::read(&stage.called_gateways)?];
    for number in 0..args.repetitions {
        for ((route, targets), found) in ROUTES.iter().zip(&stage.routes).zip(&mut found) {
            eprintln!("{}repetition {} of {}", route.name, number + 1, args.repetitions);
            found.push(
                super::measure_blocking(args.clone(), &super::CLUSTER_LOADS, targets.clone(), number.into())
                    .await?,
            );
        }
        migration_counts.push(MigrationCounts::read(&stage.called_gateways)?);
    }
    let mut report = BenchReport::new("Data path between pods of two Kubernetes clusters");
    for (route, found) in ROUTES.iter().zip(&found) {
        results::add(&mut report, route, args, found);
    }
    report.tables.push(migrations::table(&found[1], &migration_counts));
    report.notes = notes(args, &stage);
    Ok(report)
}

fn notes(args: &DatapathArgs, stage: &BenchDeployment) -> Vec<String> {
    let [calling, called] = stage.gateways;
    vec![
        format!(
            "Sealane as the clusters have it, with {calling} gateways in the calling cluster and {called} in the called one. \
             {} in as many pods, with {} worker threads each, which is the default of Sealane's proxies here. Both: TLS 1.3, \
             P-256 certificates, AES-128-GCM, no resumption.",
            envoy::name(),
            stage.workers
        ),
        format!("Congestion control of every socket in the pods: {CONGESTION_CONTROL}."),
        format!(
            "Median of {} repetitions [smallest - largest], {} s a load, four times that of the open loop, whose quantiles \
             are of all its answers; targets in turns, the same processes in all repetitions. Clients and applications are \
             threads of the benchmark. They share the cores with the proxies and with both clusters: rates are those of the \
             whole machine, CPU is that of each hop's processes.",
            args.repetitions, args.seconds
        ),
    ]
}
