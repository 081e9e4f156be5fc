//! Measures the time from `sealane cluster drain` until proxies send no new request to the cluster.
//!
//! `west` and `east` export the same services. A meshed caller in each cluster sends requests to some of them, and prefers `west`.

use crate::growth::ADDRESSES;
use crate::quantile::LatencySamples;
use crate::report::{BenchReport, ReportTable};
use crate::store::sealane_binary;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use sealane_demo::harness::http::{Greeting, KeepAliveConnection};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, inspect, manifests, wait,
};
use sealane_lab::fixtures::http_mesh::{APP_PORT, start_caller, wait_until_callable};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const SERVERS: usize = 3;
const GOAL: Duration = Duration::from_secs(1);
/// The pause between two requests of a probe. It is the measurement's resolution, and leaves the CPU to what is measured.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// After this many responses in a row from one cluster, that cluster has all requests of a probe.
const CONSECUTIVE_RESPONSES: u32 = 20;
/// The time for the agents to finish what the previous command has caused.
const SETTLE_DELAY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
pub(crate) struct DrainArgs {
    /// The number of services that both clusters export.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(3..=10_000))]
    services: u32,
    /// How often the cluster is drained.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
}

/// The times from the start of one kind of command.
#[derive(Default)]
struct CommandSamples {
    exited: LatencySamples,
    moved: LatencySamples,
}

pub(crate) async fn run(args: DrainArgs) -> Result<BenchReport> {
    let lab = LocalLab::new(sealane_binary()?, &std::env::temp_dir(), "warn,sealane=info")?;
    let federation = LocalFederation::of(&lab, SERVERS).await?;
    let services: Vec<String> = (0..args.services).map(|number| format!("service-{number:05}")).collect();
    let probed = [0, services.len() / 2, services.len() - 1].map(|at| services[at].as_str());
    eprintln!("two clusters export {} services", services.len());
    let start = |name, block| start_cluster(&lab, &federation, (name, block), &services, &probed);
    let clusters = tokio::try_join!(start("west", 1), start("east", 3))?;
    let mut probes = Vec::new();
    for cluster in [&clusters.0, &clusters.1] {
        wait_for_imports(cluster, services.len()).await?;
        for service in probed {
            probes.push(wait_until_callable(cluster.pod("caller")?, service).await?);
        }
    }
    try_join_all(probes.iter().map(|probe| first_of_moved_requests(*probe, "west"))).await?;

    let (mut drain, mut undrain) = (CommandSamples::default(), CommandSamples::default());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        drain.measure(&federation, &["cluster", "drain", "west", "--yes"], &probes, "east").await?;
        undrain.measure(&federation, &["cluster", "undrain", "west"], &probes, "west").await?;
    }
    Ok(report(&args, &drain, &undrain))
}

/// Starts a cluster whose one application pod is the endpoint of all services, and its caller.
async fn start_cluster(
    lab: &LocalLab,
    federation: &LocalFederation,
    (name, block): (&str, u8),
    services: &[String],
    probed: &[&str],
) -> Result<LabCluster> {
    let spec = LabClusterSpec::new(name, block).with_addresses(ADDRESSES);
    let (mut cluster, address) = (LabCluster::enrol(federation, lab, spec).await?, lab.address(block, 101));
    cluster.start_pod(LocalPodSpec::server("app", "app", address, APP_PORT, 15_008)).await?;
    start_caller(lab, &mut cluster, probed).await?;
    for service in services {
        let mut objects = vec![
            manifests::service("shop", service, 80),
            manifests::slice(name, "shop", service, "app", address, APP_PORT),
            manifests::export("shop", service),
        ];
        objects.extend((name != "west" && probed.contains(&service.as_str())).then(|| prefer_west(service)));
        cluster.apply(service, &objects.join("---\n"))?;
    }
    Ok(cluster)
}

fn prefer_west(service: &str) -> String {
    format!(
        "apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {{name: {service}, namespace: shop}}
spec:
  targetRef: {{group: multicluster.x-k8s.io, kind: ServiceImport, name: {service}}}
  clusters: [{{name: west, priority: 0}}, {{name: local, priority: 1}}]
"
    )
}

/// Waits until the caller's proxy has this many imports with candidates in both clusters.
async fn wait_for_imports(cluster: &LabCluster, services: usize) -> Result<()> {
    wait::until_ok(&format!("the caller in {} has all imports", cluster.name()), TIMEOUT, async || {
        // The dump is large, so frequent polls would slow the proxy down.
        sleep(SETTLE_DELAY).await;
        let config = inspect::config(cluster.pod("caller")?.admin).await?;
        let imports = config.outbound.iter().filter(|import| config.clusters(&import.service).len() == 2);
        let count = imports.count();
        ensure!(count == services, "it has {count}");
        Ok(())
    })
    .await
}

/// Sends requests until `cluster` serves them all. Returns when the first of these was sent. A failed request is an error.
async fn first_of_moved_requests(address: SocketAddr, cluster: &str) -> Result<Instant> {
    let mut connection = KeepAliveConnection::open(address).await?;
    let (start, mut consecutive) = (Instant::now(), 0);
    let mut first = start;
    while consecutive < CONSECUTIVE_RESPONSES {
        ensure!(start.elapsed() < TIMEOUT, "the requests to {address} have not moved to {cluster}");
        if consecutive == 0 {
            first = Instant::now();
        }
        let greeting: Greeting = connection.get_with_marker("drain").await?.json()?;
        consecutive = if greeting.cluster == cluster { consecutive + 1 } else { 0 };
        sleep(PROBE_INTERVAL).await;
    }
    Ok(first)
}

impl CommandSamples {
    /// Runs a command that moves the requests of all probes to `cluster`.
    async fn measure(
        &mut self,
        federation: &LocalFederation,
        command: &[&str],
        probes: &[SocketAddr],
        cluster: &str,
    ) -> Result<()> {
        sleep(SETTLE_DELAY).await;
        let start = Instant::now();
        let (exited, moved) = tokio::try_join!(
            async { federation.sealane(command).await.map(|_| start.elapsed()) },
            try_join_all(probes.iter().map(|probe| first_of_moved_requests(*probe, cluster))),
        )?;
        self.exited.push(exited);
        self.moved.push(moved.into_iter().max().unwrap_or(start) - start);
        Ok(())
    }
}

fn report(args: &DrainArgs, drain: &CommandSamples, undrain: &CommandSamples) -> BenchReport {
    let mut report = BenchReport::new("The drain of a cluster");
    let is_met = drain.moved.quantile(1.0).is_some_and(|slowest| slowest <= GOAL);
    report.ratios.push(format!(
        "With {} services, proxies send no new request to the cluster after p50 {} ms and at most {} ms (goal {GOAL:?}: {})",
        args.services,
        drain.moved.millis(0.5),
        drain.moved.millis(1.0),
        if is_met { "met" } else { "missed" }
    ));
    let columns = ["command", "requests have moved p50", "maximum", "command has exited p50", "maximum"];
    let mut table = ReportTable::new("Milliseconds from the start of the command:", &columns);
    for (command, samples) in [("drain", drain), ("undrain", undrain)] {
        let times = [&samples.moved, &samples.exited].map(|times| [times.millis(0.5), times.millis(1.0)]);
        table.rows.push([command.to_owned()].into_iter().chain(times.into_iter().flatten()).collect());
    }
    report.tables.push(table);
    report.notes.push(format!(
        "{} rounds, with {SERVERS} servers and two clusters. The time of a drain includes its preview. No request failed.",
        args.rounds
    ));
    report
}
