//! Measures acknowledged commands per second on three servers with real fsync, alternating with a three-node etcd for
//! comparison.
//!
//! Each client has its own connection and one 256-byte command outstanding, acknowledged by its own commit. A Sealane client
//! is the agent of its own cluster and changes an endpoint; an etcd client puts a value. The stores share one disk, and each
//! is idle while another is measured.

mod disk;
pub(crate) mod etcd;
pub(crate) mod load;
pub(crate) mod members;
mod results;
pub(crate) mod session;

use crate::report::BenchReport;
use anyhow::{Context, Result, bail, ensure};
use etcd::{EtcdCluster, EtcdPutClient, EtcdSetup};
use futures::stream::{StreamExt, TryStreamExt};
use load::{SliceResult, SliceTiming, drive};
use members::EnrolledClient;
use results::{StoreCase, StoreResults};
use sealane_demo::harness::{ChildProcess, LocalFederation, LocalLab};
use session::BenchSession;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum number of attempts at one timed run (a slice) of the store benchmark. A leader change during the run causes a
/// retry.
const MAX_ATTEMPTS: usize = 3;
/// The number of sessions opened concurrently.
const OPEN_CONCURRENCY: usize = 32;

#[derive(Debug, clap::Args)]
pub(crate) struct StoreBenchArgs {
    /// The numbers of clients to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    clients: Vec<usize>,
    /// The measured duration of one time slice, in seconds.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// The warm-up before each time slice, in seconds.
    #[arg(long, default_value_t = 0.4)]
    warmup: f64,
    /// The number of time slices per case.
    #[arg(long, default_value_t = 3)]
    repetitions: usize,
    /// The data directory of all three stores; it must be on a disk [default: target/bench].
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Skip the etcd cluster without TLS.
    #[arg(long)]
    tls_only: bool,
    /// Measure only Sealane, without etcd.
    #[arg(long)]
    alone: bool,
}

/// The server that all clients connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum EntryServer {
    Leader,
    Follower,
}

/// A replicated store under test: Sealane's federation servers, or an etcd cluster.
enum StoreUnderTest {
    Sealane(LocalFederation, Vec<EnrolledClient>),
    Etcd(EtcdCluster),
}

pub(crate) async fn run(args: StoreBenchArgs) -> Result<BenchReport> {
    ensure!(
        args.repetitions > 0 && args.seconds > 0.0 && !args.clients.is_empty(),
        "there is nothing to measure"
    );
    let binary = sealane_binary()?;
    let directory = directory(args.directory.as_deref());
    std::fs::create_dir_all(&directory)?;
    let disk = disk::describe(&directory)?;
    let lab = LocalLab::new(binary, &directory, "warn,sealane_federation=info")?;
    let max_clients = args.clients.iter().copied().max().unwrap_or(1);
    let stores = stores(&lab, &args, max_clients).await?;
    let timing = SliceTiming {
        warmup: Duration::try_from_secs_f64(args.warmup)?,
        measured: Duration::try_from_secs_f64(args.seconds)?,
    };
    let mut cells = StoreResults::new(stores.iter().map(StoreUnderTest::name).collect());
    for repetition in 1..=args.repetitions {
        for &clients in &args.clients {
            for via in [EntryServer::Leader, EntryServer::Follower] {
                eprintln!("repetition {repetition}: {clients} clients at {}", via.name());
                for (at, store) in stores.iter().enumerate() {
                    let slice = store.slice(clients, via, timing).await;
                    let slice = slice.with_context(|| format!("{}, {clients} clients", store.name()))?;
                    cells.put(StoreCase { via, clients, store: at }, slice);
                }
            }
        }
    }
    let program = match stores.get(1) {
        Some(StoreUnderTest::Etcd(etcd)) => Some(etcd.program().await?),
        _ => None,
    };
    Ok(report(&cells, &args, program.as_deref(), &disk))
}

/// The server binary under test: `SEALANE_BIN` if set, otherwise the one next to this executable.
pub(crate) fn sealane_binary() -> Result<PathBuf> {
    if let Some(named) = std::env::var_os("SEALANE_BIN") {
        return Ok(named.into());
    }
    ensure!(!cfg!(debug_assertions), "this is a debug build: run it with cargo run --release");
    let own = std::env::current_exe().context("no path of the benchmark itself")?;
    let beside = own.with_file_name("sealane");
    ensure!(beside.exists(), "there is no {}: cargo build --release -p sealane", beside.display());
    Ok(beside)
}

/// The given data directory, or `target/bench`.
pub(crate) fn directory(named: Option<&Path>) -> PathBuf {
    let target =
        || std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| PathBuf::from("target"), PathBuf::from);
    let chosen = named.map_or_else(|| target().join("bench"), Path::to_owned);
    std::path::absolute(&chosen).unwrap_or(chosen)
}

async fn stores(lab: &LocalLab, args: &StoreBenchArgs, max_clients: usize) -> Result<Vec<StoreUnderTest>> {
    eprintln!("starting three servers, and having {max_clients} clusters join");
    let federation = LocalFederation::of(lab, 3).await?;
    let members = members::enrol(&federation.context, max_clients).await?;
    let mut stores = vec![StoreUnderTest::Sealane(federation, members)];
    if args.alone {
        return Ok(stores);
    }
    let secure = EtcdSetup { name: "etcd-tls", title: "etcd, TLS", network: 1, tls: true, timers: None };
    let plain = EtcdSetup { name: "etcd-plain", title: "etcd, plain", network: 2, tls: false, timers: None };
    for setup in [secure, plain].into_iter().take(if args.tls_only { 1 } else { 2 }) {
        stores.push(StoreUnderTest::Etcd(EtcdCluster::start(lab, setup).await?));
    }
    Ok(stores)
}

impl EntryServer {
    fn name(self) -> &'static str {
        match self {
            EntryServer::Leader => "the leader",
            EntryServer::Follower => "a follower",
        }
    }

    /// The index (0 to 2) of the server that the clients connect to, given the leader's index.
    fn server(self, leader: usize) -> usize {
        match self {
            EntryServer::Leader => leader,
            EntryServer::Follower => (leader + 1) % 3,
        }
    }
}

impl StoreUnderTest {
    fn name(&self) -> &'static str {
        match self {
            StoreUnderTest::Sealane(..) => "Sealane",
            StoreUnderTest::Etcd(etcd) => etcd.title(),
        }
    }

    async fn leader(&self) -> Result<usize> {
        match self {
            StoreUnderTest::Sealane(federation, _) => federation.leader().await,
            StoreUnderTest::Etcd(etcd) => etcd.wait_for_leader().await,
        }
    }

    /// Measures one timed run (a slice) on this store. Retries if the leader changes during it.
    async fn slice(&self, clients: usize, via: EntryServer, timing: SliceTiming) -> Result<SliceResult> {
        for _ in 0..MAX_ATTEMPTS {
            let leader = self.leader().await?;
            let slice = self.measure(clients, via.server(leader), timing).await;
            if self.leader().await? == leader {
                return slice;
            }
            eprintln!("leadership moved; once more");
        }
        bail!("leadership moved during each of {MAX_ATTEMPTS} slices: is the machine busy?")
    }

    async fn measure(&self, clients: usize, server: usize, timing: SliceTiming) -> Result<SliceResult> {
        match self {
            StoreUnderTest::Sealane(federation, members) => {
                let address = federation.servers[server].grpc.to_string();
                let opening = members.iter().take(clients).map(|m| BenchSession::open(m, &address));
                let sessions: Vec<BenchSession> =
                    futures::stream::iter(opening).buffer_unordered(OPEN_CONCURRENCY).try_collect().await?;
                let processes =
                    federation.servers.iter().filter_map(|s| s.process.as_ref().map(ChildProcess::id));
                drive(sessions, &processes.collect::<Vec<_>>(), timing).await
            }
            StoreUnderTest::Etcd(etcd) => {
                let putters = (0..clients).map(|n| Ok(EtcdPutClient::new(etcd.connect(server)?, n)));
                drive(putters.collect::<Result<Vec<_>>>()?, &etcd.processes(), timing).await
            }
        }
    }
}

fn report(cells: &StoreResults, args: &StoreBenchArgs, program: Option<&str>, disk: &str) -> BenchReport {
    let mut report =
        BenchReport::new("Acknowledged export commands on three servers, beside a three-node etcd");
    report.ratios = cells.verdicts(&args.clients);
    for via in [EntryServer::Leader, EntryServer::Follower] {
        report.tables.push(cells.table(via, &args.clients));
    }
    report.notes = vec![
        format!(
            "{} slices of {} s each after {} s of warm-up, the stores in turn; told is the median of the slices and, in \
             brackets, their range. Ratios are between slices of the same turn.",
            args.repetitions, args.seconds, args.warmup
        ),
        "Each client has a connection of its own and one command of 256 bytes outstanding: for Sealane a change of an \
         endpoint (which every replica validates and applies), by an agent with a cluster, a certificate and an export \
         session of its own; for etcd key and value of a put."
            .to_owned(),
        "Servers and clients share the processor: the processor time of both is in the table.".to_owned(),
        "Nobody watches either store meanwhile.".to_owned(),
        format!("Every store syncs to the same disk: {disk}."),
    ];
    if let Some(program) = program {
        report.notes.push(format!(
            "{program} with its own timers and defaults; Sealane with its own too. Both use mutual TLS 1.3 between members \
             and to clients; \"etcd, plain\" uses none, which favours it."
        ));
    }
    report
}
