//! The data path benchmark: requests and bytes through sidecar, gateway and sidecar. Compares Sealane with Envoy and HAProxy
//! in the same positions and with a direct connection, in turns, with the same client and backend.
//!
//! Invariant: every target gets the same load code, counting starts after connections are established and warm, and CPU time
//! comes from the kernel. On loopback, each repetition restarts every process. Between Kubernetes clusters, processes run
//! until the end.

mod backend;
mod clusters;
mod envoy;
mod figure;
mod haproxy;
mod hop;
mod identities;
pub(crate) mod link;
mod load;
mod namespace;
mod peer;
mod sealane;
mod tell;

use crate::report::Report;
use anyhow::{Context, Result, ensure};
use backend::Backend;
use envoy::Envoy;
use envoy::config::Speaks;
use haproxy::Haproxy;
use hop::Hops;
use load::{Done, Target};
use sealane_demo::harness::Lab;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long connections stay idle before memory is measured.
const REST: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Args {
    /// The number of repetitions, each with new processes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    repetitions: u16,
    /// The duration of each load. The open loop runs four turns of this length.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The number of clients in the closed-loop load.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// The request rate of the open-loop load, per second.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// The number of idle connections during the memory measurement.
    #[arg(long, default_value_t = 1000, conflicts_with = "clusters")]
    idle: usize,
    /// Run only these loads. By default, all loads run.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Load>,
    /// Compare Sealane only with these products; all of them by default.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with = "clusters")]
    beside: Vec<Who>,
    /// Measure between pods of the two Kubernetes clusters that `clusters up 2 --networks` started, instead of on loopback
    /// addresses. DIR is the directory where `clusters` keeps its files, usually /var/lib/sealane-clusters. This needs root.
    #[arg(long, value_name = "DIR")]
    clusters: Option<PathBuf>,
}

impl Args {
    /// Whether the run creates pods in clusters, which it must remove when interrupted.
    pub(crate) fn needs_clusters(&self) -> bool {
        self.clusters.is_some()
    }
}

/// The proxy under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Who {
    /// No proxy between client and backend.
    #[value(skip)]
    Direct,
    /// Envoy as a TCP proxy.
    #[value(name = "envoy-tcp")]
    Envoy,
    /// Envoy as an HTTP/1.1 proxy.
    EnvoyHttp1,
    /// Envoy as an HTTP/2 proxy.
    EnvoyHttp2,
    /// HAProxy as an HTTP/1.1 proxy.
    Haproxy,
    /// Sealane's proxies.
    #[value(skip)]
    Sealane,
}

/// The products that Sealane is compared with.
const PEERS: [Who; 4] = [Who::Envoy, Who::EnvoyHttp1, Who::EnvoyHttp2, Who::Haproxy];

impl Who {
    /// Whether this proxy supports a load. The bulk streams are not HTTP.
    fn carries(self, load: Load) -> bool {
        matches!(self, Who::Direct | Who::Envoy | Who::Sealane)
            || !matches!(load, Load::Upload | Load::Download)
    }

    /// The display name.
    fn name(self) -> &'static str {
        match self {
            Who::Direct => "direct",
            Who::Envoy => "Envoy TCP",
            Who::EnvoyHttp1 => "Envoy HTTP/1.1",
            Who::EnvoyHttp2 => "Envoy HTTP/2",
            Who::Haproxy => "HAProxy",
            Who::Sealane => "Sealane",
        }
    }
}

/// The binaries under test.
struct Programs {
    sealane: PathBuf,
    envoy: PathBuf,
    haproxy: Haproxy,
}

/// The kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Load {
    /// Closed loop of small requests.
    Requests,
    /// Open loop of small requests.
    Paced,
    /// One bulk stream to the backend.
    Upload,
    /// One bulk stream from the backend.
    Download,
    /// A load that opens new connections.
    Connects,
}

const LOADS: [Load; 5] = [Load::Requests, Load::Paced, Load::Upload, Load::Download, Load::Connects];

impl Load {
    /// The number of turns per target. One response in a hundred decides the open loop's p99, and one slow second of the
    /// machine delays hundreds. So it runs longer, in turns that spread such noise over all targets.
    fn turns(self) -> usize {
        if self == Load::Paced { 4 } else { 1 }
    }
}

/// The resident memory of a chain's hops, in bytes.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    /// The memory of each hop after the first request.
    fresh: Vec<u64>,
    /// The private (unshared) part of `fresh`.
    own: Vec<u64>,
    /// The memory of each hop with idle connections open.
    idle: Vec<u64>,
}

/// The results of one repetition.
#[derive(Debug, Default)]
pub(crate) struct Repetition {
    loads: BTreeMap<(Load, Who), Done>,
    memory: BTreeMap<Who, Memory>,
    /// The memory of a sidecar from the proxy-only binary after its first request, in bytes.
    small: Option<u64>,
}

pub(crate) async fn run(args: Args) -> Result<Report> {
    match args.clusters.clone() {
        Some(folder) => clusters::run(Args { idle: 0, ..args }, &folder).await,
        None => on_loopback(args).await,
    }
}

async fn on_loopback(args: Args) -> Result<Report> {
    let programs =
        Programs { sealane: binary()?, envoy: envoy::binary::fetch().await?, haproxy: Haproxy::fetch()? };
    let outside = if namespace::inside() {
        None
    } else {
        let Err(why) = namespace::enter();
        Some(why)
    };
    raise_descriptor_limit()?;
    let mut repetitions = Vec::new();
    for number in 0..args.repetitions {
        eprintln!("repetition {} of {}", number + 1, args.repetitions);
        repetitions.push(repeat(&args, &programs, number.into()).await?);
    }
    Ok(tell::report(&args, &repetitions, &programs.haproxy.name, outside))
}

/// The binary under test: `SEALANE_BIN` if set, otherwise the one from this build.
fn binary() -> Result<PathBuf> {
    let binary = match std::env::var_os("SEALANE_BIN") {
        Some(binary) => std::path::absolute(PathBuf::from(binary)).context("SEALANE_BIN is no path")?,
        None => {
            let own = std::env::current_exe().context("no path of the benchmark itself")?;
            own.with_file_name("sealane")
        }
    };
    ensure!(binary.exists(), "there is no {}: build the workspace first, in this profile", binary.display());
    Ok(binary)
}

async fn repeat(args: &Args, programs: &Programs, number: usize) -> Result<Repetition> {
    let lab = Lab::new(programs.sealane.clone(), &std::env::temp_dir(), "info")?;
    let ours = sealane::Chain::start(&lab, sealane::Reach::Gateway, sealane::Sessions::Kept).await?;
    let at = sealane::backend(&lab);
    let backend = Arc::new(Backend::start(at)?);
    let target = |entry, hops| Target { entry, hops, backend: Arc::clone(&backend), client: None };
    let mut targets = BTreeMap::from([
        (Who::Direct, target(at, Hops::default())),
        (Who::Sealane, target(ours.stand().await?, ours.hops()?)),
    ]);
    let mut peers = Vec::new();
    for who in PEERS.into_iter().filter(|who| args.beside.is_empty() || args.beside.contains(who)) {
        let envoy = |speaks| Envoy { binary: &programs.envoy, speaks };
        let chain = match who {
            Who::Haproxy => peer::Chain::start(&lab, &programs.haproxy, at).await?,
            Who::EnvoyHttp1 => peer::Chain::start(&lab, &envoy(Speaks::Http1), at).await?,
            Who::EnvoyHttp2 => peer::Chain::start(&lab, &envoy(Speaks::Http2), at).await?,
            _ => peer::Chain::start(&lab, &envoy(Speaks::Tcp), at).await?,
        };
        targets.insert(who, target(chain.entry, chain.hops.clone()));
        peers.push(chain);
    }
    let args = args.clone();
    let small = ours.small(&lab, &programs.sealane).await?;
    // The loads run on their own threads and block.
    let measured = tokio::task::spawn_blocking(move || measure(&args, &targets, number)).await?;
    drop((ours, peers));
    Ok(Repetition { small, ..measured? })
}

fn measure(args: &Args, targets: &BTreeMap<Who, Target>, number: usize) -> Result<Repetition> {
    let mut found = Repetition::default();
    if args.idle > 0 {
        for (&who, target) in targets.iter().filter(|(who, _)| **who != Who::Direct) {
            let (fresh, own) = (target.hops.resident()?, target.hops.own_memory()?);
            let idle = target.idle(args.idle, REST).with_context(|| format!("idle, {who:?}"))?;
            found.memory.insert(who, Memory { fresh, own, idle });
        }
    }
    let wanted = |load: &Load| args.only.is_empty() || args.only.contains(load);
    let turns = LOADS.into_iter().filter(wanted).flat_map(|load| std::iter::repeat_n(load, load.turns()));
    for (place, load) in turns.enumerate() {
        let mut order: Vec<_> = targets.iter().filter(|(who, _)| who.carries(load)).collect();
        // Rotate the order, because the first target may suffer from the previous load's leftovers.
        let first = (place + number) % order.len();
        order.rotate_left(first);
        for (who, target) in order {
            let done = apply(load, args, target).with_context(|| format!("{load:?}, {who:?}"))?;
            eprintln!("  {load:?} {who:?}: {:.0} a second", done.rate());
            let done = match found.loads.remove(&(load, *who)) {
                Some(before) => before.and(done),
                None => done,
            };
            found.loads.insert((load, *who), done);
        }
    }
    Ok(found)
}

fn apply(load: Load, args: &Args, target: &Target) -> Result<Done> {
    let span = Duration::from_secs(args.seconds);
    target.there(|| match load {
        Load::Requests => target.requests(args.clients, span),
        Load::Paced => target.paced(args.rate, span),
        Load::Upload => target.upload(span),
        Load::Download => target.download(span),
        Load::Connects => target.connects(span),
    })
}

/// Raises the file descriptor limit. Each connection needs two descriptors in this process.
fn raise_descriptor_limit() -> Result<()> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("can not raise the limit of open files")
}
