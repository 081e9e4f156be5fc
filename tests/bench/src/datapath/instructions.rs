//! Counts the instructions that each proxy of a chain executes for one request.
//!
//! Invariant: the count depends on the program, and not on the speed of the machine. The work of a proxy depends on what has arrived
//! when it wakes up. So one request is in flight at a time, and all processes share one CPU, on which a wakeup preempts nobody.
//! The processes that probe the gateway are frozen, because each probe costs it a TLS handshake.

mod auxv;
mod callgrind;
mod results;

use super::backend::{BenchBackend, response_buffer};
use super::grpc::{self, GrpcBackend};
use super::ingress::serial::SerialClient;
use super::load::{self, RESPONSE_TIMEOUT};
use super::sealane::{self, ChainOptions, SealaneChain, SessionMode};
use super::{binary, namespace, proxy_binary};
use crate::affinity;
use crate::report::BenchReport;
use anyhow::{Context, Result, ensure};
use callgrind::Callgrind;
use clap::ValueEnum;
use results::{LoadCounts, RoundCounts};
use sealane_demo::harness::LocalLab;
use sealane_lab::grpc::EchoClient;
use sealane_lab::https_client::HttpVersion;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The requests in a round. A round is short, so that in some rounds no timer fires.
const ROUND_REQUESTS: u32 = 50;
/// The rounds after the warm-up. Together they carry less than the 1 MiB at which a connection leaves its session.
const ROUNDS: u32 = 14;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct InstructionsArgs {
    /// The `sealane-proxy` program to measure [default: the one beside `sealane`]. The server and the agents are not measured, so
    /// `sealane` can be a debug build.
    #[arg(long, value_name = "FILE")]
    proxy: Option<PathBuf>,
    /// Another `sealane-proxy` program to compare with.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Run only these loads.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<CountedLoad>,
    /// Measure dedicated mTLS connections, which also carry a connection after its first MiB, instead of sessions.
    #[arg(long)]
    no_sessions: bool,
}

/// The request that a load repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CountedLoad {
    /// An HTTP/1.1 request on an open connection, between meshed pods.
    Http1,
    /// A unary gRPC call on an open connection, between meshed pods.
    Grpc,
    /// A request on an open connection, as opaque TCP.
    Tcp,
    /// A new opaque TCP connection with one request.
    Connects,
    /// An HTTP/1.1 request on an open TLS connection to a Gateway, for a route without policies.
    IngressHttp1,
    /// The same request over HTTP/2.
    IngressHttp2,
}

impl CountedLoad {
    fn name(self) -> &'static str {
        match self {
            Self::Http1 => "HTTP/1.1 request",
            Self::Grpc => "gRPC call",
            Self::Tcp => "opaque TCP request",
            Self::Connects => "new TCP connection",
            Self::IngressHttp1 => "HTTP/1.1 request to a Gateway",
            Self::IngressHttp2 => "HTTP/2 request to a Gateway",
        }
    }

    /// The service whose requests the sidecars must parse and count. `None` for opaque TCP.
    fn meshed_service(self) -> Option<&'static str> {
        match self {
            Self::Http1 => Some("shop/echo"),
            Self::Grpc => Some("shop/grpc"),
            Self::Tcp | Self::Connects | Self::IngressHttp1 | Self::IngressHttp2 => None,
        }
    }
}

pub(crate) async fn run(args: InstructionsArgs) -> Result<BenchReport> {
    let sealane = binary()?;
    let proxy = proxy_binary(args.proxy.as_deref(), &sealane)?;
    let baseline = args.baseline.as_deref().map(std::path::absolute).transpose()?;
    baseline.iter().chain([&proxy]).try_for_each(|program| check_is_proxy(program))?;
    let valgrind = output(Command::new("valgrind").arg("--version")).context("install valgrind")?;
    if !namespace::inside() {
        // vgdb wakes a proxy with ptrace. Proxies are not dumpable, so that needs root in their user namespace.
        let Err(why) = namespace::enter();
        return Err(why.context("counting instructions needs a user namespace"));
    }
    auxv::disable_prctl()?;
    serialize_scheduling()?;
    let mut counts = Vec::new();
    for &load in
        CountedLoad::value_variants().iter().filter(|load| args.only.is_empty() || args.only.contains(load))
    {
        let rounds = measure(&args, &sealane, &proxy, load).await.context(load.name())?;
        let baseline = match &baseline {
            Some(program) => measure(&args, &sealane, program, load).await.context("the baseline")?,
            None => Vec::new(),
        };
        counts.push(LoadCounts { name: load.name(), rounds, baseline });
    }
    let mut report = results::report(&counts, ROUND_REQUESTS);
    report.notes.push(format!(
        "User-space instructions of {}, counted by {}: each proxy's minimum in {ROUNDS} rounds of {ROUND_REQUESTS} requests.",
        proxy.display(),
        valgrind.trim()
    ));
    Ok(report)
}

/// Refuses `sealane`, whose subcommand `proxy` has another allocator.
fn check_is_proxy(program: &Path) -> Result<()> {
    let version = output(Command::new(program).arg("--version"))?;
    ensure!(version.starts_with("sealane-proxy "), "{} is not sealane-proxy", program.display());
    Ok(())
}

/// Moves this process and its future children to one CPU, with the policy `SCHED_BATCH`.
fn serialize_scheduling() -> Result<()> {
    let own = std::process::id();
    affinity::set(own, &affinity::first_cpu(&rustix::thread::sched_getaffinity(None)?)?)?;
    output(Command::new("chrt").args(["--all-tasks", "--batch", "--pid", "0", &own.to_string()])).map(drop)
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a load through a new chain, so that it finds no heap or connection of another load.
async fn measure(
    args: &InstructionsArgs,
    sealane: &Path,
    proxy: &Path,
    load: CountedLoad,
) -> Result<Vec<RoundCounts>> {
    eprintln!("{}: {}", load.name(), proxy.display());
    let callgrind = Callgrind::wrap(proxy)?;
    let lab = LocalLab::new(sealane.to_owned(), &std::env::temp_dir(), "info")?;
    let version = match load {
        CountedLoad::IngressHttp1 => HttpVersion::Http1,
        CountedLoad::IngressHttp2 => HttpVersion::Http2,
        _ => return measure_chain(args, &lab, &callgrind, load).await,
    };
    let mut client = SerialClient::start(&lab, callgrind.program(), version).await?;
    let counter = RoundCounter { callgrind: &callgrind, proxies: [None, Some(client.process()?), None] };
    counter.count(async || client.request().await).await
}

async fn measure_chain(
    args: &InstructionsArgs,
    lab: &LocalLab,
    callgrind: &Callgrind,
    load: CountedLoad,
) -> Result<Vec<RoundCounts>> {
    let program = callgrind.program();
    let mut options = ChainOptions::through_gateway(Some(&program), load.meshed_service().is_some(), 1);
    if args.no_sessions {
        options.sessions = SessionMode::Off;
    }
    let chain = SealaneChain::start(lab, &options).await?;
    let _backend = BenchBackend::start(sealane::backend(lab))?;
    let entry = chain.wait_until_reachable().await?;
    let counter = RoundCounter { callgrind, proxies: chain.proxies()?.map(Some) };
    let rounds = if load == CountedLoad::Grpc {
        let _backend = GrpcBackend::start(sealane::grpc_backend(lab))?;
        let mut client = EchoClient::connect(chain.export_grpc(lab).await?).await?;
        chain.freeze_probers()?;
        counter.count(async || client.unary(grpc::PAYLOAD).await.map(drop)).await?
    } else if load == CountedLoad::Connects {
        chain.freeze_probers()?;
        counter.count(async || request_and_close(entry).await).await?
    } else {
        let (mut stream, mut response) = (load::open(entry).await?, response_buffer());
        chain.freeze_probers()?;
        counter.count(async || load::round_trip(&mut stream, &mut response).await).await?
    };
    if let Some(service) = load.meshed_service() {
        chain.check_requests_counted(service, (ROUND_REQUESTS * ROUNDS).into()).await?;
    }
    Ok(rounds)
}

/// Waits for the backend's close too, so that the teardown does not overlap with the next connection.
async fn request_and_close(entry: SocketAddr) -> Result<()> {
    let (mut stream, mut response) = (load::open(entry).await?, response_buffer());
    load::round_trip(&mut stream, &mut response).await?;
    stream.shutdown().await?;
    ensure!(stream.read(&mut response).await? == 0, "bytes followed the response");
    Ok(())
}

/// Counts the instructions of a chain's proxies in each round of a load.
struct RoundCounter<'a> {
    callgrind: &'a Callgrind,
    /// The process of each hop that the load has.
    proxies: [Option<u32>; 3],
}

impl RoundCounter<'_> {
    async fn count(&self, mut request: impl AsyncFnMut() -> Result<()>) -> Result<Vec<RoundCounts>> {
        let mut rounds = Vec::new();
        let take_count = async |proxy| match proxy {
            Some(process) => self.callgrind.take_count(process).await,
            None => Ok(0),
        };
        for _ in 0..=ROUNDS {
            for _ in 0..ROUND_REQUESTS {
                tokio::time::timeout(RESPONSE_TIMEOUT, request()).await.context("no response in time")??;
            }
            let [out, gateway, inbound] = self.proxies.map(&take_count);
            rounds.push(tokio::try_join!(out, gateway, inbound)?.into());
        }
        // The first round is the warm-up.
        Ok(rounds.split_off(1))
    }
}
