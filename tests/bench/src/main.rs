//! Benchmarks that compare Sealane with other products in the same run on the same machine.
//!
//! Each prints ratios, then the underlying figures and the machine, as a table or JSON. Benchmarks assert nothing. The
//! methods are in docs/contributing/benchmark-methods.md.

mod affinity;
mod agents;
mod datapath;
mod drain;
mod failover;
mod fleet;
mod growth;
mod host;
mod kubernetes;
mod outliers;
mod pages;
mod propagation;
mod quantile;
mod report;
mod simulated_proxy;
mod store;
mod usage;
mod withdrawal;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Simulated agents and load generators share the cores with what they measure, so they should take little CPU.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Sealane, and other products for comparison, in the same run on this machine.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    after_help = "Examples:\n  cargo run --release -p sealane-bench -- store            # compare with a three-node \
                  etcd\n  cargo run --release -p sealane-bench -- datapath         # compare with Envoy, and with no \
                  proxy\n  cargo run --release -p sealane-bench -- failover -o json\n\nFirst build everything (cargo \
                  build --release --workspace). Do not use the machine for anything else during a measurement."
)]
struct Args {
    /// The output format.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: report::ReportFormat,
    #[command(subcommand)]
    what: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Measure how many exports three servers acknowledge, compared with the puts of a three-node etcd.
    Store(store::StoreBenchArgs),
    /// Measure the time from the SIGKILL of the leader to the next acknowledged write.
    Failover(failover::FailoverArgs),
    /// Measure the time from a change of an endpoint in one cluster until it reaches a proxy in another.
    Propagation(propagation::PropagationArgs),
    /// Measure the time from `sealane cluster drain` until proxies send no new request to the cluster.
    Drain(drain::DrainArgs),
    /// Measure the server cost of an endpoint flap with many connected agents.
    Agents(agents::AgentsBenchArgs),
    /// Measure a whole fleet: memory, propagation, reads, failover and restarts with up to ten million endpoints.
    Fleet(fleet::FleetArgs),
    /// Measure the cost of a cluster with 100, 1,000 and 10,000 services: startup, one change, memory and each CLI command.
    Growth(growth::GrowthArgs),
    /// Measure the latency of every list and page with 500 clusters and 1,000 services, and the cost of 100 open browsers.
    Pages(pages::PagesArgs),
    /// Measure how long changes take between two real Kubernetes API servers, also during failures.
    Kubernetes(kubernetes::KubernetesBenchArgs),
    /// Measure an agent's memory and CPU usage with very many Services, endpoints and Pods.
    Size(kubernetes::size::SizeArgs),
    /// Measure the time from the loss of a whole Kubernetes cluster to its withdrawal from another cluster.
    Withdrawal(withdrawal::WithdrawalArgs),
    /// Measure requests and throughput through a sidecar, a gateway and a second sidecar, compared with Envoy and HAProxy in
    /// the same positions.
    Datapath(datapath::DatapathArgs),
    /// Count the instructions per request in a sidecar, a gateway and a second sidecar. This needs valgrind.
    Instructions(datapath::instructions::InstructionsArgs),
    /// Measure a Gateway's requests, TLS handshakes, large route tables and route changes, compared with HAProxy, nginx and
    /// Envoy.
    Ingress(datapath::ingress::IngressArgs),
    /// Measure a sidecar's connections to an outside host, with and without EgressPolicies, and an agent's list of observed calls.
    Egress(datapath::egress::EgressArgs),
    /// Measure request rate and latency on long and lossy links, compared with direct calls and Envoy, and head-of-line blocking
    /// in a session.
    Link(datapath::link::LinkArgs),
    /// Measure failed requests and the time to recovery when pods fail, compared with Envoy's outlier detection.
    Outliers(outliers::OutliersArgs),
    /// Measure node mode on a Kubernetes node, compared with sidecars: requests, the start of a pod, and memory and CPU at rest.
    /// This needs root.
    Node(datapath::node::NodeArgs),
}

fn main() -> Result<()> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let report = runtime.block_on(async {
        match args.what {
            // These benchmarks need no Ctrl-C handling here: they clean up their clusters themselves, also when
            // interrupted.
            BenchCommand::Withdrawal(args) => withdrawal::run(args).await,
            BenchCommand::Node(args) => datapath::node::run(args).await,
            BenchCommand::Datapath(args) if args.needs_clusters() => datapath::run(args).await,
            // On Ctrl-C, drop the benchmark instead of exiting at once, so that third-party processes, which outlive their
            // parent, are stopped too.
            what => tokio::select! {
                report = measure(what) => report,
                _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
            },
        }
    })?;
    report.print(args.output)
}

async fn measure(what: BenchCommand) -> Result<report::BenchReport> {
    match what {
        BenchCommand::Store(args) => store::run(args).await,
        BenchCommand::Failover(args) => failover::run(args).await,
        BenchCommand::Propagation(args) => propagation::run(args).await,
        BenchCommand::Drain(args) => drain::run(args).await,
        BenchCommand::Kubernetes(args) => kubernetes::run(args).await,
        BenchCommand::Size(args) => kubernetes::size::run(args).await,
        BenchCommand::Withdrawal(args) => withdrawal::run(args).await,
        BenchCommand::Agents(args) => agents::run(args).await,
        BenchCommand::Fleet(args) => fleet::run(args).await,
        BenchCommand::Growth(args) => growth::run(args).await,
        BenchCommand::Pages(args) => pages::run(args).await,
        BenchCommand::Datapath(args) => datapath::run(args).await,
        BenchCommand::Node(args) => datapath::node::run(args).await,
        BenchCommand::Outliers(args) => outliers::run(args).await,
        BenchCommand::Instructions(args) => datapath::instructions::run(args).await,
        BenchCommand::Ingress(args) => datapath::ingress::run(args).await,
        BenchCommand::Egress(args) => datapath::egress::run(args).await,
        BenchCommand::Link(args) => datapath::link::run(args).await,
    }
}
