//! Measures three real servers at the design point: 500 clusters that each export 1,000 services of 20 endpoints.
//!
//! The agents are simulated in this process, and speak the real protocol. Endpoints keep changing through all phases.

mod agent;
mod exporter;
mod importer;
mod run;
mod stream;
mod topology;
mod tracker;

use crate::report::{BenchReport, ReportTable};
use crate::store::sealane_binary;
use anyhow::{Result, ensure};
use run::FleetRun;
use sealane_demo::harness::LocalLab;
use topology::Topology;

const EXAMPLES: &str = "Examples:
  bench fleet --clusters 50
      All phases, with one million endpoints.
  bench fleet --clusters 500 --rate 50 --restarts plain,one-core,released --leader-kill-rate 1000 --recovery-only
      Every recovery figure, with ten million endpoints.
  bench fleet --clusters 500 --seconds 1 --drain-only
      The time until all agents have the drain of a cluster.
  taskset -c 0 bench fleet --clusters 500 --services 250 --imports 60 --rate 20 --seconds 5
      A quarter of the endpoints, on one core from the start.

Progress and each figure are printed to standard error during the run.";

/// The conditions under which all servers restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum RestartVariant {
    /// The agents resume their sessions.
    Plain,
    /// The agents behave like older releases: they compare digests, and wait at most five seconds for a session.
    Released,
    /// Like `plain`, but the servers and the agents share one CPU from when the servers are ready.
    OneCore,
}

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct FleetArgs {
    /// The numbers of clusters to measure. 500 need about 12 GiB of memory and 15 GiB in the temporary directory.
    #[arg(long, value_delimiter = ',', default_values_t = [50, 500])]
    clusters: Vec<usize>,
    /// The services that each cluster exports.
    #[arg(long, default_value_t = 1_000)]
    services: usize,
    /// The endpoints of each service.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    endpoints: u8,
    /// The services that each cluster imports from others.
    #[arg(long, default_value_t = 200)]
    imports: usize,
    /// Let each cluster also import its own services, as it does unless its import grant excludes them.
    #[arg(long)]
    own_imports: bool,
    /// The endpoint changes a second, of all clusters together.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// How long to measure the steady state, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=500))]
    seconds: u64,
    /// Restart all servers once for each of these variants, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "plain")]
    restarts: Vec<RestartVariant>,
    /// At the end, kill the leader once more, at this many endpoint changes a second.
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    leader_kill_rate: Option<u32>,
    /// Skip the drain, the reads, the backup and the empty server.
    #[arg(long)]
    recovery_only: bool,
    /// Measure only the steady state and the drain of a cluster.
    #[arg(long, conflicts_with_all = ["recovery_only", "restarts", "leader_kill_rate"])]
    drain_only: bool,
}

pub(crate) async fn run(args: FleetArgs) -> Result<BenchReport> {
    let FleetArgs { services, endpoints, imports, own_imports, rate, .. } = args;
    let topology = |clusters: &usize| Topology {
        clusters: *clusters,
        services,
        endpoints: endpoints.into(),
        imports,
        own_imports,
    };
    let topologies: Vec<Topology> = args.clusters.iter().map(topology).collect();
    ensure!(
        topologies.iter().all(Topology::is_valid),
        "use at least 20 imports and 10 clusters, one cluster for every 10 imports, and more than 10 services for every 50 imports"
    );
    let mut table = ReportTable::new("By the number of clusters:", &["what"]);
    for topology in topologies {
        eprintln!("{} clusters, {} endpoints", topology.clusters, topology.total_endpoints());
        let lab = LocalLab::new(sealane_binary()?, &std::env::temp_dir(), "warn,sealane_federation=info")?;
        let figures = FleetRun::measure(lab, topology, &args).await?.figures;
        table.columns.push(topology.clusters.to_string());
        for (row, (name, value)) in figures.into_iter().enumerate() {
            match table.rows.get_mut(row) {
                Some(row) => row.push(value),
                None => table.rows.push(vec![name, value]),
            }
        }
    }
    let mut report = BenchReport::new("A whole fleet");
    report.tables.push(table);
    report.notes.push(format!(
        "Each cluster exports {services} services of {endpoints} endpoints, and imports {imports}{}. {rate} endpoints change a second.",
        if own_imports { " and its own" } else { "" }
    ));
    Ok(report)
}
