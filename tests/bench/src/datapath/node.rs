//! Measures node mode beside sidecars and beside no proxy, on one Kubernetes node that the benchmark starts and removes.
//!
//! Invariant: the modes take turns. Requests and pod starts are measured before the node is filled.

mod cluster;

use super::backend::BenchBackend;
use super::figure::RepeatedMeasurement;
use super::hop::HopProcesses;
use super::load::LoadTarget;
use crate::report::{BenchReport, ReportTable};
use crate::store::directory;
use crate::usage;
use anyhow::{Context, Result, anyhow, ensure};
use cluster::{APPLICATION_PORT, BenchNode, ENDPOINTS, INIT_CONTAINER_MODE, WAIT_TIMEOUT};
use sealane_core::labels::PROXY_CONTAINER;
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{EnvironmentDir, down};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The values of the mesh label that are compared.
const MODES: [&str; 3] = ["disabled", "sidecar", "node"];
const CLIENTS: usize = 64;
const PACED_RATE: u32 = 1000;
const LOAD_PERIOD: Duration = Duration::from_secs(3);
/// The time for the last configuration to reach all workers.
const SETTLE_DELAY: Duration = Duration::from_secs(20);
const REST_PERIOD: Duration = Duration::from_secs(60);
const MIB: f64 = 1024.0 * 1024.0;

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// How often each mode's requests and pod start are measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    repetitions: u16,
    /// The number of idle pods in node mode.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=170))]
    pods: u32,
    /// The number of imports.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    imports: u32,
    /// The number of local Services, besides those of the imports.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(..=40_000))]
    services: u32,
    /// The data directory of the cluster [default: target/bench].
    #[arg(long)]
    directory: Option<PathBuf>,
}

/// One figure of each mode, in the order of [`MODES`], with a value for each repetition.
type ModeSamples = [Vec<f64>; MODES.len()];

pub(crate) async fn run(args: NodeArgs) -> Result<BenchReport> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root: it starts a Kubernetes node");
    super::raise_descriptor_limit()?;
    let env_dir = EnvironmentDir::at(&directory(args.directory.as_deref()).join("clusters"))?;
    let measured = tokio::select! {
        measured = measure(&env_dir, &args) => measured,
        _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    };
    let removed = down(&env_dir).await;
    measured.and_then(|report| removed.map(|()| report))
}

async fn measure(env_dir: &EnvironmentDir, args: &NodeArgs) -> Result<BenchReport> {
    let node = BenchNode::start(env_dir).await?;
    let mut report = BenchReport::new("Node mode");
    let [cpu, p50, p99] = requests(&node, args.repetitions).await?;
    let [plain, sidecar, worker, init_container] = pod_starts(&node, args.repetitions).await?;
    let init_delay: Vec<f64> =
        init_container.iter().zip(&plain).map(|(with, without)| with - without).collect();
    let start = [plain, sidecar, worker];
    let mut table =
        ReportTable::new("Two pods on one node, HTTP/1.1", &["", "no proxy", "sidecars", "node mode"]);
    for (name, samples) in [
        ("CPU of both proxies per request, µs", &cpu),
        ("latency p50, µs", &p50),
        ("latency p99, µs", &p99),
        ("from creating a pod until it is ready, s", &start),
    ] {
        table
            .rows
            .push([name.to_owned()].into_iter().chain(samples.iter().map(|each| median(each))).collect());
    }
    report.tables.push(table);
    let each = |[plain, sidecar, node]: &ModeSamples, of: fn(f64, f64, f64) -> f64| {
        median(&(0..plain.len()).map(|at| of(plain[at], sidecar[at], node[at])).collect::<Vec<_>>())
    };
    let added = |plain, sidecar, node| (node - plain) / (sidecar - plain);
    report.ratios = vec![
        format!("CPU per request: x {} of sidecars", each(&cpu, added)),
        format!("Added latency, p50: x {} of sidecars", each(&p50, added)),
        format!("Added time to a pod's start: {} s", each(&start, |plain, _, node| node - plain)),
        format!("Added by an init container that exits at once: {} s", median(&init_delay)),
    ];
    at_rest(&node, args, &mut report).await?;
    report.notes.push(format!(
        "Median of {} repetitions [smallest - largest]. CPU is measured with {CLIENTS} clients, and latency at {PACED_RATE} \
         requests a second. All proxies have the chart's defaults. Each import has {ENDPOINTS} endpoints.",
        args.repetitions
    ));
    Ok(report)
}

fn median(each: &[f64]) -> String {
    RepeatedMeasurement::median(each).map(|figure| figure.to_string()).unwrap_or_default()
}

/// The modes of all repetitions, each with its index. Each repetition begins with another mode.
fn turns(modes: &[&'static str], repetitions: u16) -> impl Iterator<Item = (usize, &'static str)> {
    let indexes = (0..usize::from(repetitions)).flat_map(|first| first..first + modes.len());
    indexes.map(|at| (at % modes.len(), modes[at % modes.len()]))
}

/// The CPU per request, and the p50 and p99 of the latency, in microseconds.
async fn requests(node: &BenchNode, repetitions: u16) -> Result<[ModeSamples; 3]> {
    let mut targets = Vec::new();
    for mode in MODES {
        targets.push(load_target(node, mode).await?);
    }
    let mut found = <[ModeSamples; 3]>::default();
    for (at, mode) in turns(&MODES, repetitions) {
        eprintln!("requests, {mode}");
        let target = targets[at].clone();
        let loads = move || {
            target.in_client_network(|| {
                Ok((target.requests(CLIENTS, LOAD_PERIOD)?, target.paced(PACED_RATE, LOAD_PERIOD)?))
            })
        };
        let (closed, paced) = tokio::task::spawn_blocking(loads).await??;
        let micros = |share| paced.latency.quantile(share).unwrap_or_default().as_secs_f64() * 1e6;
        for (samples, value) in
            found.iter_mut().zip([closed.cost(1.0).iter().sum(), micros(0.5), micros(0.99)])
        {
            samples[at].push(value);
        }
    }
    node.delete_pods().await?;
    Ok(found)
}

async fn load_target(node: &BenchNode, mode: &str) -> Result<LoadTarget> {
    let (client, server) = (format!("client-{mode}"), format!("server-{mode}"));
    node.start_pods(&[client.clone(), server.clone()], mode).await?;
    let entry = node.expose(&server).await?;
    let (client, server) = (node.pod(&client).await?, node.pod(&server).await?);
    let hops = match mode {
        "sidecar" => vec![client.process(PROXY_CONTAINER)?, server.process(PROXY_CONTAINER)?],
        "node" => node.node_proxy().await?.processes().collect(),
        _ => Vec::new(),
    };
    let backend =
        server.network()?.within(|| BenchBackend::start((Ipv4Addr::UNSPECIFIED, APPLICATION_PORT).into()))?;
    let (hops, backend) = (HopProcesses::of(vec![hops]), Arc::new(backend));
    let target = LoadTarget { entry, hops, backend, client: Some(client.network()?) };
    until_true(&format!("the server answers in mode {mode}"), WAIT_TIMEOUT, async || {
        let target = target.clone();
        tokio::task::spawn_blocking(move || target.check_reachable()).await?.map(|()| true)
    })
    .await?;
    Ok(target)
}

/// The seconds from creating a pod until it is ready: in each of the [`MODES`], and then with only an init container.
async fn pod_starts(node: &BenchNode, repetitions: u16) -> Result<[Vec<f64>; 4]> {
    let (mut found, modes) = (<[Vec<f64>; 4]>::default(), [&MODES[..], &[INIT_CONTAINER_MODE]].concat());
    for (number, (at, mode)) in turns(&modes, repetitions).enumerate() {
        eprintln!("pod start, {mode}");
        // The kubelet looks at its containers once a second. Start at every phase of that cycle.
        tokio::time::sleep(Duration::from_millis(number as u64 * 379 % 1000)).await;
        let began = Instant::now();
        node.start_pods(&[format!("new-{number}")], mode).await?;
        found[at].push(began.elapsed().as_secs_f64());
    }
    node.delete_pods().await?;
    Ok(found)
}

/// Fills the node, and measures the node proxy's memory and CPU. Then measures one sidecar there.
async fn at_rest(node: &BenchNode, args: &NodeArgs, report: &mut BenchReport) -> Result<()> {
    eprintln!("{} pods, {} imports and {} Services", args.pods, args.imports, args.services);
    node.start_pods(&(0..args.pods).map(|at| format!("idle-{at}")).collect::<Vec<_>>(), "node").await?;
    node.create_services(args.imports, args.services).await?;
    tokio::time::sleep(SETTLE_DELAY).await;
    let node_proxy = node.node_proxy().await?;
    let supervisor = node_proxy.process_with_argument("node-proxy").context("the supervisor does not run")?;
    let processes: Vec<u32> = node_proxy.processes().collect();
    // The others are the supervisor and its pod's pause process.
    ensure!(processes.len() == args.pods as usize + 2, "the node proxy has {} processes", processes.len());
    let cpu = || processes.iter().copied().map(usage::cpu).sum::<Result<Duration>>();
    let before = cpu()?;
    tokio::time::sleep(REST_PERIOD).await;
    let percent = 100.0 * cpu()?.saturating_sub(before).div_duration_f64(REST_PERIOD);
    let memory = processes.iter().copied().map(usage::proportional_memory).sum::<Result<u64>>()? as f64 / MIB;
    let volume = rustix::fs::statvfs(format!("/proc/{supervisor}/root/var/lib/sealane"))?;
    let worker = node_proxy.process_with_argument("--node-worker").context("no worker runs")?;
    node.start_pods(&["sided".to_owned()], "sidecar").await?;
    let sidecar = node.pod("sided").await?.process(PROXY_CONTAINER)?;
    let mut table = ReportTable::new("Memory on the full node", &["", "MiB"]);
    for (name, bytes) in [
        ("the supervisor, PSS", usage::proportional_memory(supervisor)?),
        ("the state volume, which is in memory", (volume.f_blocks - volume.f_bfree) * volume.f_frsize),
        ("one worker, private", usage::own_memory(worker)?),
        ("one sidecar, private", usage::own_memory(sidecar)?),
    ] {
        table.rows.push(vec![name.to_owned(), format!("{:.1}", bytes as f64 / MIB)]);
    }
    report.tables.push(table);
    report.ratios.push(format!(
        "With {} idle pods, {} imports and {} local Services: {memory:.0} MiB (PSS), and {percent:.2} % of a core",
        args.pods, args.imports, args.services
    ));
    Ok(())
}
