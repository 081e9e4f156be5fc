//! What a cluster costs that exports 100, 1,000 or 10,000 services: to start, to change one of them, in memory, and to each command
//! that shows them.
//!
//! `west` is described by files, with all objects of a service in one, and exports every service; `east` imports them all.
//! A change writes one file anew with another exported label, and has arrived when `east` has written that label into its
//! ServiceImport. Nothing is called: there are no applications.

mod table;

use crate::agents::binary;
use crate::quantile::Samples;
use crate::report::Report;
use crate::usage;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Federation, Lab, Process, Site, SiteSpec, inspect, manifests, wait};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const NAMESPACE: &str = "shop";
/// Where imports get their addresses: nothing listens there, for there is no sidecar.
const ADDRESSES: &str = "240.0.0.0/16";
/// The networks of the block that `west` and `east` live in.
const WEST: u8 = 1;
const EAST: u8 = 3;
/// The network of the endpoints, which are no pods and are never called.
const ENDPOINTS: &str = "192.0.2.0/24";
/// How long everything may take to arrive in `east`, and how long one change may.
const PATIENCE: Duration = Duration::from_secs(300);
const CHANGE: Duration = Duration::from_secs(20);
/// How long everything rests before it is measured: what is written late belongs to what was before.
const REST: Duration = Duration::from_secs(5);
/// From one change to the next: each finds everything at rest.
const BETWEEN: Duration = Duration::from_millis(1_500);
/// How often each command runs.
const REPETITIONS: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many services the cluster exports, each number in a federation of its own.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1_000, 10_000])]
    services: Vec<usize>,
    /// How many changes are measured for each number.
    #[arg(long, default_value_t = 20)]
    changes: u32,
    /// How many servers form the federation.
    #[arg(long, default_value_t = 3)]
    servers: usize,
}

/// What was measured with one number of services.
struct Measured {
    services: usize,
    /// From the start of the agent that exports until it is ready, and until the other one has written every import.
    started: Duration,
    imported: Duration,
    /// From the start of the agent that imports until it is ready, with everything on its disk.
    resumed: Duration,
    /// Of the exporting agent, the importing one, and the largest server.
    resident: [u64; 3],
    /// Processor time of one change: of both agents, and of all servers together.
    cpu: [Duration; 3],
    change: Samples,
    commands: Vec<(&'static str, Samples)>,
}

/// The federation and its two clusters.
struct World {
    // Ended in this order.
    west: Site,
    east: Site,
    federation: Federation,
    _lab: Lab,
}

pub(crate) async fn run(args: Args) -> Result<Report> {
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

async fn measure(args: &Args, services: usize) -> Result<Measured> {
    let mut world = World::new(args.servers).await?;
    world.west.kill_agent();
    for number in 0..services {
        world.write(number, "first")?;
    }
    let began = Instant::now();
    world.west.start_agent().await?;
    let started = began.elapsed();
    world.imported(services).await?;
    let imported = began.elapsed();

    sleep(REST).await;
    world.east.kill_agent();
    let began = Instant::now();
    world.east.start_agent().await?;
    let resumed = began.elapsed();
    world.imported(services).await?;
    sleep(REST).await;

    let (change, cpu) = world.changes(args.changes, services).await?;
    let resident = world.resident()?;
    let commands = world.commands().await?;
    Ok(Measured { services, started, imported, resumed, resident, cpu, change, commands })
}

impl World {
    async fn new(servers: usize) -> Result<Self> {
        let lab = Lab::new(binary()?, &std::env::temp_dir(), "warn,sealane=info")?;
        let federation = Federation::of(&lab, servers).await?;
        let site = |name, block| {
            let mut spec = SiteSpec::new(name, block).with_addresses(ADDRESSES);
            spec.agent = ["--allow-endpoints", ENDPOINTS].map(str::to_owned).to_vec();
            Site::enrol(&federation, &lab, spec)
        };
        let (west, east) = tokio::try_join!(site("west", WEST), site("east", EAST))?;
        Ok(World { west, east, federation, _lab: lab })
    }

    /// Writes everything about a service, exported with this label.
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

    /// Waits until `east` has written so many imports.
    async fn imported(&self, services: usize) -> Result<()> {
        let written = wait::until_true("every import is written", PATIENCE, async || {
            let status = inspect::agent(self.east.agent_admin()).await?;
            let (imports, files) = (&status["view"]["imports"], &status["output"]["files"]);
            let enough = |count: &serde_json::Value| count.as_u64().is_some_and(|n| n >= services as u64);
            ensure!(enough(imports) && enough(files), "{imports} imports and {files} files");
            Ok(true)
        });
        written.await.map(drop)
    }

    /// Changes one service after the other: how long each change took, and what one cost, less what the same time costs at rest.
    async fn changes(&self, changes: u32, services: usize) -> Result<(Samples, [Duration; 3])> {
        let (before, began) = (self.used()?, Instant::now());
        sleep(BETWEEN * changes).await;
        let rest = began.elapsed();
        let (rested, began) = (self.used()?, Instant::now());
        let mut samples = Samples::default();
        for round in 0..changes {
            let next = Instant::now() + BETWEEN;
            samples.push(self.change(round as usize % services, &format!("r{round}")).await?);
            sleep(next.saturating_duration_since(Instant::now())).await;
        }
        let (done, busy) = (self.used()?, began.elapsed());
        let cost = |at: usize| {
            let idle = rested[at].saturating_sub(before[at]);
            let idle = idle.mul_f64(busy.as_secs_f64() / rest.as_secs_f64());
            done[at].saturating_sub(rested[at]).saturating_sub(idle) / changes
        };
        Ok((samples, [cost(0), cost(1), cost(2)]))
    }

    /// Writes a service with another label, and waits until `east` has it.
    async fn change(&self, number: usize, label: &str) -> Result<Duration> {
        let import =
            self.east.out().join("serviceimports").join(format!("{NAMESPACE}.{}.yaml", name(number)));
        let (wanted, began) = (format!("round: {label}\n"), Instant::now());
        self.write(number, label)?;
        loop {
            if std::fs::read_to_string(&import).is_ok_and(|text| text.contains(&wanted)) {
                return Ok(began.elapsed());
            }
            ensure!(began.elapsed() < CHANGE, "the change `{label}` did not arrive in {}", import.display());
            sleep(Duration::from_millis(1)).await;
        }
    }

    fn servers(&self) -> Result<Vec<&Process>> {
        let processes = self.federation.servers.iter().map(|server| server.process.as_ref());
        processes.collect::<Option<Vec<_>>>().context("a server does not run")
    }

    fn agents(&self) -> Result<[&Process; 2]> {
        let runs = |site: &'static str| move || format!("the agent of {site} does not run");
        let west = self.west.agent.as_ref().with_context(runs("west"))?;
        Ok([west, self.east.agent.as_ref().with_context(runs("east"))?])
    }

    /// The processor time of both agents, and of all servers together.
    fn used(&self) -> Result<[Duration; 3]> {
        let [west, east] = self.agents()?;
        let servers = self.servers()?.into_iter().map(|server| usage::cpu(server.id()));
        Ok([usage::cpu(west.id())?, usage::cpu(east.id())?, servers.sum::<Result<Duration>>()?])
    }

    fn resident(&self) -> Result<[u64; 3]> {
        let [west, east] = self.agents()?;
        let servers = self.servers()?.into_iter().map(Process::resident).collect::<Result<Vec<_>>>()?;
        Ok([west.resident()?, east.resident()?, servers.into_iter().max().unwrap_or(0)])
    }

    /// Each command that shows something, as an administrator types it.
    async fn commands(&self) -> Result<Vec<(&'static str, Samples)>> {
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
            let words: Vec<&str> = line.split(' ').collect();
            let mut samples = Samples::default();
            for _ in 0..REPETITIONS {
                let began = Instant::now();
                self.federation.sealane(&words).await?;
                samples.push(began.elapsed());
            }
            all.push((line, samples));
        }
        Ok(all)
    }
}

/// An EndpointSlice of one endpoint, which has no pod.
fn slice(service: &str, address: Ipv4Addr) -> String {
    format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: {service}-1\n  namespace: \
         {NAMESPACE}\n  labels:\n    kubernetes.io/service-name: {service}\naddressType: IPv4\nports:\n- name: http\n  \
         protocol: TCP\n  port: 8080\nendpoints:\n- addresses:\n  - {address}\n  conditions:\n    ready: true\n"
    )
}

fn name(number: usize) -> String {
    format!("web-{number}")
}
