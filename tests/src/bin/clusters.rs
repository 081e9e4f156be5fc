//! Starts real Kubernetes clusters on this machine, for tests and manual use.

use anyhow::{Context, Result, bail};
use clap::{Args, Parser, Subcommand};
use sealane_tests::charts::{CHARTS, NAMESPACE};
use sealane_tests::clusters::layout::{
    MAX_CLUSTERS, NodePlan, Plan, Topology, default_plans, plan, with_workers,
};
use sealane_tests::clusters::{self, Environment, EnvironmentDir, Product};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{terraform, tools};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// The kubectl output format for the Ready condition of a node.
const READY_JSONPATH: &str = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;

/// Runs several real Kubernetes clusters on this machine, without a container engine.
///
/// The clusters run until `clusters down`, also after this command has ended. The command needs root. The first start
/// also needs Go, because it builds Kubernetes from its sources, which takes some minutes.
#[derive(Debug, Parser)]
#[command(
    name = "clusters",
    after_help = "Examples:\n  clusters up 2\n  clusters exec -- kubectl --context west get pods --all-namespaces\n  \
                  clusters node east -- nft list ruleset\n  clusters down\n\nState is kept in SEALANE_CLUSTERS \
                  (/var/lib/sealane-clusters), tools in SEALANE_TOOLS (~/.cache/sealane-tools)."
)]
struct Arguments {
    #[command(subcommand)]
    command: ClustersCommand,
}

#[derive(Debug, Subcommand)]
enum ClustersCommand {
    /// Start clusters. The clusters and their kubeconfig contexts are named east, west, north, south and so on.
    Up(UpArgs),
    /// Show the clusters and their state.
    Status,
    /// Print the path of the kubeconfig, which has a context for each cluster.
    Kubeconfig,
    /// Run a command that can reach the API servers, with KUBECONFIG set and kubectl in PATH.
    Exec {
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        words: Vec<String>,
    },
    /// Run a command in a node, with the node's processes, mounts and network.
    Node {
        /// The name of the node: the first node has the name of its cluster (`east`), the next one `east-2`.
        node: String,
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        words: Vec<String>,
    },
    /// Reboot a node that has no control plane, as a power loss does.
    Reboot {
        /// The name of the node, such as `east-2`.
        node: String,
    },
    /// Load images into the nodes; there is no registry.
    #[command(subcommand)]
    Images(ImagesCommand),
    /// Install missing packages (as root), and build the tools and images that are not built yet. Otherwise this happens
    /// when they are first needed.
    Tools {
        /// Install only the packages.
        #[arg(long)]
        packages: bool,
        /// Build only the latest released version of Sealane, which the upgrade tests need.
        #[arg(long, conflicts_with = "packages")]
        released: bool,
    },
    /// Stop all clusters, and delete everything that belongs to them.
    Down,
}

#[derive(Debug, Args)]
struct UpArgs {
    /// The number of clusters.
    #[arg(value_parser = clap::value_parser!(u8).range(1..=MAX_CLUSTERS as i64))]
    count: u8,
    /// Do not install Sealane.
    #[arg(long)]
    bare: bool,
    /// The number of federation servers in the first cluster: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = servers, conflicts_with = "bare")]
    servers: u8,
    /// A file with more values for one of Sealane's charts. Repeat the option for several files.
    #[arg(long, value_name = "CHART=FILE", value_parser = values, conflicts_with = "bare")]
    values: Vec<(String, PathBuf)>,
    /// Let pods of different clusters reach each other (the default).
    #[arg(long, conflicts_with = "networks")]
    flat: bool,
    /// Give every cluster the same pod addresses, so that other clusters reach only ports of its node. Sealane's gateways
    /// then connect the clusters.
    #[arg(long)]
    networks: bool,
    /// A cluster that has both IPv4 and IPv6. Repeat the option for several clusters, or use `none` for no cluster [default:
    /// the second cluster, unless --networks is given].
    #[arg(long, value_name = "CLUSTER")]
    dual_stack: Vec<String>,
    /// A cluster that gets one more node, in another zone. Repeat the option for more nodes, in the same or in other
    /// clusters.
    #[arg(long, value_name = "CLUSTER", conflicts_with = "networks")]
    worker: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum ImagesCommand {
    /// Import an OCI archive into every node.
    Load {
        /// The OCI archive to import.
        file: PathBuf,
    },
}

fn main() -> ExitCode {
    // Print a one-line error, never a backtrace.
    run(Arguments::parse().command).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(command: ClustersCommand) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    match command {
        ClustersCommand::Up(arguments) => runtime.block_on(up(&arguments))?,
        ClustersCommand::Status => return runtime.block_on(status()),
        ClustersCommand::Kubeconfig => println!("{}", running()?.kubeconfig().display()),
        ClustersCommand::Exec { words } => {
            let (program, arguments) = words.split_first().context("no command")?;
            let error = running()?.command(program)?.args(arguments).exec();
            return Err(error).with_context(|| format!("cannot run {program}"));
        }
        ClustersCommand::Node { node, words } => {
            let error = running()?.node_command(&node, &words)?.exec();
            return Err(error).context("cannot enter the node");
        }
        ClustersCommand::Reboot { node } => runtime.block_on(running()?.reboot(&node))?,
        ClustersCommand::Images(ImagesCommand::Load { file }) => {
            for line in runtime.block_on(running()?.load(&file))? {
                println!("{line}");
            }
        }
        ClustersCommand::Tools { released: true, .. } => {
            if previous_release::missing(ReleaseChoice::Latest).is_none() {
                previous_release::find(ReleaseChoice::Latest)?;
            }
        }
        ClustersCommand::Tools { packages, .. } => {
            runtime.block_on(clusters::install_packages())?;
            if packages {
                return Ok(ExitCode::SUCCESS);
            }
            tools::make(&tools::ALL)?;
            runtime.block_on(clusters::make_images())?;
            for tool in tools::ALL {
                println!("{}", tool.path()?.display());
            }
            println!("{}", terraform::runner::program()?.display());
        }
        ClustersCommand::Down => runtime.block_on(clusters::down(&EnvironmentDir::from_env()?))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn up(arguments: &UpArgs) -> Result<()> {
    let topology = if arguments.networks { Topology::Networks } else { Topology::Flat };
    let count = arguments.count.into();
    let plans = match &arguments.dual_stack[..] {
        [] => default_plans(count, topology),
        [none] if none == "none" => plan(count, topology, &[]),
        named => plan(count, topology, named),
    };
    let plans = plans.and_then(|plans| with_workers(plans, &arguments.worker)).map_err(anyhow::Error::msg)?;
    let work = async {
        let env_dir = EnvironmentDir::from_env()?;
        if arguments.bare {
            return Environment::up(env_dir, &plans).await;
        }
        let mut product = Product::of_this_build().await?;
        product.servers = arguments.servers;
        product.values.clone_from(&arguments.values);
        Environment::up_with(env_dir, &plans, &product).await
    };
    tokio::select! {
        up = work => up.map(|_| ()),
        interrupted = interrupted() => {
            interrupted?;
            eprintln!("interrupted; removing what was started");
            clusters::down(&EnvironmentDir::from_env()?).await?;
            bail!("interrupted")
        }
    }
}

/// Parses the number of federation servers.
fn servers(text: &str) -> Result<u8, String> {
    text.parse().ok().filter(|n| [1, 3, 5].contains(n)).ok_or_else(|| "must be 1, 3 or 5".to_owned())
}

/// Parses `CHART=FILE`.
fn values(text: &str) -> Result<(String, PathBuf), String> {
    let (chart, file) = text.split_once('=').ok_or("write CHART=FILE")?;
    if !CHARTS.contains(&chart) {
        return Err(format!("there is no chart {chart}; there are {}", CHARTS.join(", ")));
    }
    let file = std::path::absolute(file).map_err(|error| error.to_string())?;
    if !file.is_file() {
        return Err(format!("there is no file {}", file.display()));
    }
    Ok((chart.to_owned(), file))
}

/// Opens the existing environment. Dead nodes only cause a warning, so the other clusters stay usable.
fn running() -> Result<Environment> {
    let environment = Environment::existing(EnvironmentDir::from_env()?)?;
    for node in environment.dead_nodes() {
        eprintln!("warning: {}", clusters::dead_node_message(&node.name()));
    }
    Ok(environment)
}

async fn interrupted() -> Result<()> {
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        pressed = tokio::signal::ctrl_c() => pressed.context("cannot wait for Ctrl-C"),
        _ = term.recv() => Ok(()),
    }
}

async fn status() -> Result<ExitCode> {
    let environment = Environment::existing(EnvironmentDir::from_env()?)?;
    let lost: Vec<NodePlan<'_>> = environment.dead_nodes().collect();
    let mut all = true;
    for node in environment.plans().flat_map(Plan::nodes) {
        let (name, cluster) = (node.name(), node.cluster);
        let state = match (lost.contains(&node), node.number) {
            (true, _) => Err(anyhow::anyhow!("lost: {}", clusters::dead_node_message(&name))),
            (false, 0) => ready(&environment, &cluster.name).await,
            (false, _) => worker(&environment, &cluster.name, &name).await,
        };
        all &= state.is_ok();
        let state = state.unwrap_or_else(|error| format!("{error:#}"));
        let at = if node.number == 0 { cluster.server() } else { node.addresses().join(",") };
        println!("{name:8} {at}  pods {}  {state}", node.pods().join(","));
    }
    println!("kubeconfig {}", environment.kubeconfig().display());
    if environment.is_locked()? {
        all = false;
        println!("not finished: the clusters are still being started or stopped");
    }
    Ok(if all { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks a cluster's API server and summarizes its Sealane workloads.
async fn ready(environment: &Environment, cluster: &str) -> Result<String> {
    environment.kubectl(cluster, &["get", "--raw", "/readyz"]).await.context("not ready")?;
    Ok(format!("ready{}", workloads(environment, cluster).await?))
}

/// Checks that a worker node is ready.
async fn worker(environment: &Environment, cluster: &str, node: &str) -> Result<String> {
    let ready = environment.kubectl(cluster, &["get", "node", node, "--output", READY_JSONPATH]).await?;
    if ready != "True" {
        bail!("not ready");
    }
    Ok("ready".to_owned())
}

/// Describes how many of Sealane's pods are ready, out of the total.
async fn workloads(environment: &Environment, cluster: &str) -> Result<String> {
    let each = "jsonpath={range .items[*]}, {.metadata.name} {.status.readyReplicas}/{.spec.replicas}{end}";
    let args = ["get", "statefulsets,deployments", "--namespace", NAMESPACE, "--output", each];
    Ok(environment.kubectl(cluster, &args).await?.replace(" /", " 0/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_examples_of_the_help_are_understood() {
        let help = Arguments::command().render_long_help().to_string();
        let examples: Vec<&str> = help.lines().filter(|line| line.starts_with("  clusters ")).collect();
        assert_eq!(examples.len(), 4, "{help}");
        for example in examples {
            Arguments::try_parse_from(example.split_whitespace()).unwrap();
        }
        Arguments::try_parse_from(["clusters", "up", "2", "--networks"]).unwrap();
        assert!(Arguments::try_parse_from(["clusters", "up", "9"]).is_err());
        assert!(Arguments::try_parse_from(["clusters", "up", "2", "--servers", "2"]).is_err());
        assert!(Arguments::try_parse_from(["clusters", "up", "2", "--values", "sealane=x.yaml"]).is_err());
        assert!(Arguments::try_parse_from(["clusters", "up", "2", "--flat", "--networks"]).is_err());
    }
}
