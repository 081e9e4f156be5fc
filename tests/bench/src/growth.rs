//! Measures the cost of a cluster that exports 100, 1,000 or 10,000 services: startup time, one change, memory, and each CLI
//! command that lists them.
//!
//! `west` is a manifest cluster with one file per service, and exports every service; `east` imports them all. A change
//! rewrites one file with a different exported label. It has arrived when `east` has written that label into its
//! ServiceImport. There are no applications and no calls.

mod table;

use crate::quantile::LatencySamples;
use crate::report::BenchReport;
use crate::store::sealane_binary;
use crate::usage;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, inspect, manifests, wait,
};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const NAMESPACE: &str = "shop";
/// The address range from which imported services get their IPs. Nothing listens there, because there is no sidecar.
pub(crate) const ADDRESSES: &str = "240.0.0.0/16";
/// The subnet numbers of the clusters `west` and `east`, within the test lab's address block.
const WEST: u8 = 1;
const EAST: u8 = 3;
/// The address range of the exported endpoints, which have no pods and are never called.
const ENDPOINTS: &str = "192.0.2.0/24";
/// The timeouts for all imports to reach the importing cluster `east`, and for one change to reach it.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The wait before each measurement, so that late writes of the previous step are not counted.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// The interval between two measured changes: long enough for all processes to become idle.
const CHANGE_INTERVAL: Duration = Duration::from_millis(1_500);
/// The number of runs of each CLI command.
const REPETITIONS: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct GrowthArgs {
    /// The numbers of exported services to measure, each in its own federation.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1_000, 10_000])]
    services: Vec<usize>,
    /// The number of changes to measure for each number of services.
    #[arg(long, default_value_t = 20)]
    changes: u32,
    /// The number of federation servers.
    #[arg(long, default_value_t = 3)]
    servers: usize,
}

/// The benchmark results for one count of exported services.
struct GrowthMeasurement {
    services: usize,
    /// The time from the exporting agent's start until it is ready, and until the importing agent has written every import.
    started: Duration,
    imported: Duration,
    /// The time from a restart of the importing agent, with its state on disk, until it is ready.
    resumed: Duration,
    /// The resident memory of the exporting agent, the importing agent and the largest server.
    resident: [u64; 3],
    /// The CPU time of one change: for each agent, and for all servers together.
    cpu: [Duration; 3],
    change: LatencySamples,
    commands: Vec<(&'static str, LatencySamples)>,
}

/// The federation and its two clusters.
struct GrowthFixture {
    // Field order matters: the clusters are dropped first, then the federation, then the test lab.
    west: LabCluster,
    east: LabCluster,
    federation: LocalFederation,
    _lab: LocalLab,
}

pub(crate) async fn run(args: GrowthArgs) -> Result<BenchReport> {
    ensure!(args.changes > 0 && args.servers > 0, "there is nothing to measure");
    ensure!(
        args.services.iter().all(|services| (1..=10_000).contains(services)),
        "a federation takes 1 to 10000 services of a cluster"
    );
    let mut all = Vec::new();
    for services in &args.services {
        eprintln!("{services} services");
        all.push(measure(&args, *services).await.with_context(|| format!("with {services} services"))?);
    }
    Ok(table::report(&args, &all))
}

async fn measure(args: &GrowthArgs, services: usize) -> Result<GrowthMeasurement> {
    let mut world = GrowthFixture::new(args.servers).await?;
    world.west.kill_agent();
    for number in 0..services {
        world.write(number, "first")?;
    }
    let began = Instant::now();
    world.west.start_agent().await?;
    let started = began.elapsed();
    world.wait_for_imports(services).await?;
    let imported = began.elapsed();

    sleep(SETTLE_DELAY).await;
    world.east.kill_agent();
    let began = Instant::now();
    world.east.start_agent().await?;
    let resumed = began.elapsed();
    world.wait_for_imports(services).await?;
    sleep(SETTLE_DELAY).await;

    let (change, cpu) = world.changes(args.changes, services).await?;
    let resident = world.resident()?;
    let commands = world.commands().await?;
    Ok(GrowthMeasurement { services, started, imported, resumed, resident, cpu, change, commands })
}

impl GrowthFixture {
    async fn new(servers: usize) -> Result<Self> {
        let lab = LocalLab::new(sealane_binary()?, &std::env::temp_dir(), "warn,sealane=info")?;
        let federation = LocalFederation::of(&lab, servers).await?;
        let site = |name, block| {
            let mut spec = LabClusterSpec::new(name, block).with_addresses(ADDRESSES);
            spec.agent = ["--allow-endpoints", ENDPOINTS].map(str::to_owned).to_vec();
            LabCluster::enrol(&federation, &lab, spec)
        };
        let (west, east) = tokio::try_join!(site("west", WEST), site("east", EAST))?;
        Ok(GrowthFixture { west, east, federation, _lab: lab })
    }

    /// Writes the manifests of one service, exported with this label.
    fn write(&self, number: usize, label: &str) -> Result<()> {
        let name = name(number);
        let host = u8::try_from(number % 250).unwrap_or(0) + 1;
        let address = Ipv4Addr::new(192, 0, 2, host);
        let text = [
            manifests::service(NAMESPACE, &name, 80),
            slice(&name, address),
            format!("{}spec:\n  exportedLabels:\n    round: {label}\n", manifests::export(NAMESPACE, &name)),
        ];
        self.west.apply(&name, &text.join("---\n"))
    }

    /// Waits until the importing cluster `east` has written this many imports.
    async fn wait_for_imports(&self, services: usize) -> Result<()> {
        let written = wait::until_true("every import is written", IMPORT_TIMEOUT, async || {
            let status = inspect::agent(self.east.agent_admin()).await?;
            let (imports, files) = (&status["view"]["imports"], &status["output"]["files"]);
            let enough = |count: &serde_json::Value| count.as_u64().is_some_and(|n| n >= services as u64);
            ensure!(enough(imports) && enough(files), "{imports} imports and {files} files");
            Ok(true)
        });
        written.await.map(drop)
    }

    /// Changes one service at a time. Returns each change's latency, and the CPU time per change minus the idle usage.
    async fn changes(&self, changes: u32, services: usize) -> Result<(LatencySamples, [Duration; 3])> {
        let (before, began) = (self.cpu_time()?, Instant::now());
        sleep(CHANGE_INTERVAL * changes).await;
        let rest = began.elapsed();
        let (rested, began) = (self.cpu_time()?, Instant::now());
        let mut samples = LatencySamples::default();
        for round in 0..changes {
            let next = Instant::now() + CHANGE_INTERVAL;
            samples.push(self.change(round as usize % services, &format!("r{round}")).await?);
            sleep(next.saturating_duration_since(Instant::now())).await;
        }
        let (done, busy) = (self.cpu_time()?, began.elapsed());
        let cost = |at: usize| {
            let idle = rested[at].saturating_sub(before[at]);
            let idle = idle.mul_f64(busy.as_secs_f64() / rest.as_secs_f64());
            done[at].saturating_sub(rested[at]).saturating_sub(idle) / changes
        };
        Ok((samples, [cost(0), cost(1), cost(2)]))
    }

    /// Changes a service's exported label, and waits until the importing cluster `east` has the new label.
    async fn change(&self, number: usize, label: &str) -> Result<Duration> {
        let import =
            self.east.out().join("serviceimports").join(format!("{NAMESPACE}.{}.yaml", name(number)));
        let (wanted, began) = (format!("round: {label}\n"), Instant::now());
        self.write(number, label)?;
        loop {
            if std::fs::read_to_string(&import).is_ok_and(|text| text.contains(&wanted)) {
                return Ok(began.elapsed());
            }
            ensure!(
                began.elapsed() < CHANGE_TIMEOUT,
                "the change `{label}` did not arrive in {}",
                import.display()
            );
            sleep(Duration::from_millis(1)).await;
        }
    }

    fn servers(&self) -> Result<Vec<&ChildProcess>> {
        let processes = self.federation.servers.iter().map(|server| server.process.as_ref());
        processes.collect::<Option<Vec<_>>>().context("a server does not run")
    }

    fn agents(&self) -> Result<[&ChildProcess; 2]> {
        let runs = |site: &'static str| move || format!("the agent of {site} does not run");
        let west = self.west.agent.as_ref().with_context(runs("west"))?;
        Ok([west, self.east.agent.as_ref().with_context(runs("east"))?])
    }

    /// The CPU time of each agent, and of all servers together.
    fn cpu_time(&self) -> Result<[Duration; 3]> {
        let [west, east] = self.agents()?;
        let servers = self.servers()?.into_iter().map(|server| usage::cpu(server.id()));
        Ok([usage::cpu(west.id())?, usage::cpu(east.id())?, servers.sum::<Result<Duration>>()?])
    }

    fn resident(&self) -> Result<[u64; 3]> {
        let [west, east] = self.agents()?;
        let servers = self.servers()?.into_iter().map(ChildProcess::resident).collect::<Result<Vec<_>>>()?;
        Ok([west.resident()?, east.resident()?, servers.into_iter().max().unwrap_or(0)])
    }

    /// Times each read-only CLI command.
    async fn commands(&self) -> Result<Vec<(&'static str, LatencySamples)>> {
        let lines = [
            "status",
            "clusters",
            "clusters west",
            "services",
            "services -o json",
            "services shop/web-0",
            "endpoints shop/web-0 --from east",
            "explain shop/web-0 --from east",
        ];
        let mut all = Vec::new();
        for line in lines {
            let args: Vec<&str> = line.split(' ').collect();
            let mut samples = LatencySamples::default();
            for _ in 0..REPETITIONS {
                let began = Instant::now();
                self.federation.sealane(&args).await?;
                samples.push(began.elapsed());
            }
            all.push((line, samples));
        }
        Ok(all)
    }
}

/// An EndpointSlice with one endpoint and no pod.
pub(crate) fn slice(service: &str, address: Ipv4Addr) -> String {
    format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: {service}-1\n  namespace: \
         {NAMESPACE}\n  labels:\n    kubernetes.io/service-name: {service}\naddressType: IPv4\nports:\n- name: http\n  \
         protocol: TCP\n  port: 8080\nendpoints:\n- addresses:\n  - {address}\n  conditions:\n    ready: true\n"
    )
}

fn name(number: usize) -> String {
    format!("web-{number}")
}
