//! The ingress benchmark: one proxy that terminates TLS in front of a plaintext backend. Compares Sealane with HAProxy,
//! nginx and Envoy, in turns.
//!
//! Invariant: all products have the same number of workers, and the same certificate, routes, client and backend.

mod changes;
mod client;
mod gateway;
mod peers;
mod results;
pub(super) mod serial;
mod setup;
mod tls;

use super::backend::BenchBackend;
use super::hop::HopProcesses;
use super::load::LoadResult;
use super::namespace;
use crate::report::BenchReport;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use client::{HttpsLoad, HttpsTarget};
use gateway::SealaneGateway;
use peers::{Peer, PeerProgram};
use results::{Measurements, ProxyMeasurements};
use sealane_demo::harness::ingress::HTTPS_PORT;
use sealane_demo::harness::process::resident;
use sealane_demo::harness::{ChildProcess, LocalLab};
use sealane_runtime::process::raise_descriptor_limit;
use setup::{ProxySetup, RouteTable};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:\n  bench ingress --only http1,http2 --beside haproxy\n  \
                        bench ingress --only routes,changes --alone -o json")]
pub(crate) struct IngressArgs {
    /// Run only these parts; all of them by default.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Compare Sealane only with these products; all of them by default.
    #[arg(long, value_enum, value_delimiter = ',')]
    beside: Vec<Peer>,
    /// Measure only Sealane.
    #[arg(long, conflicts_with = "beside")]
    alone: bool,
    /// How often each product runs each load.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    turns: u16,
    /// The measured duration of one turn.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The number of route changes.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..=5000))]
    changes: u16,
    /// The requests per second during the route changes.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    rate: u32,
    /// The number of workers of each product. A Gateway has two by default.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    workers: u16,
    /// The `sealane-proxy` binary under test [default: the one beside `sealane`].
    #[arg(long, value_name = "FILE")]
    proxy: Option<PathBuf>,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Requests from HTTP/1.1 clients.
    Http1,
    /// Requests from HTTP/2 clients.
    Http2,
    /// New connections with a full handshake.
    Full,
    /// New connections with a resumed handshake.
    Resumed,
    /// Memory and CPU with 5,000 routes on 1,000 host names.
    Routes,
    /// The time until a change of one of 5,000 routes is in force, for Sealane only.
    Changes,
}

impl Part {
    fn load(self) -> Option<HttpsLoad> {
        match self {
            Part::Http1 => Some(HttpsLoad::Http1),
            Part::Http2 => Some(HttpsLoad::Http2),
            Part::Full => Some(HttpsLoad::FullHandshakes),
            Part::Resumed => Some(HttpsLoad::ResumedHandshakes),
            Part::Routes => Some(HttpsLoad::AllRoutes),
            Part::Changes => None,
        }
    }
}

/// The values of a list option, or all values if it is not given.
fn selected<T: ValueEnum + PartialEq>(option: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| option.is_empty() || option.contains(*value)).cloned().collect()
}

/// A running proxy, and its results so far.
struct MeasuredProxy {
    /// The process whose memory counts. In production, the workers of nginx share most of theirs.
    first_process: u32,
    target: HttpsTarget,
    results: ProxyMeasurements,
}

impl MeasuredProxy {
    /// Waits until the proxy serves its routes.
    async fn ready(
        name: &str,
        processes: &[ChildProcess],
        entry: SocketAddr,
        setup: &ProxySetup,
    ) -> Result<Self> {
        let hops = HopProcesses::of(vec![processes.iter().map(ChildProcess::id).collect()]);
        let target = HttpsTarget { entry, hops, certificate: setup.certificate.clone() };
        let logs = || processes.iter().map(ChildProcess::log_text).collect::<String>();
        target.wait_for_routes(setup.routes).await.with_context(|| format!("{name}: {}", logs()))?;
        Ok(MeasuredProxy { first_process: processes[0].id(), target, results: ProxyMeasurements::new(name) })
    }

    async fn run_turn(&self, load: HttpsLoad, span: Duration, backend: &BenchBackend) -> Result<LoadResult> {
        let (target, before) = (self.target.clone(), backend.responses.count.load(Ordering::Relaxed));
        let result = tokio::task::spawn_blocking(move || target.run(load, span)).await??;
        let served = backend.responses.count.load(Ordering::Relaxed) - before;
        ensure!(served >= result.count, "the backend got only {served} of {} requests", result.count);
        Ok(result)
    }
}

/// All products with one route table.
struct Deployment {
    /// Sealane's is the first.
    proxies: Vec<MeasuredProxy>,
    gateway: SealaneGateway,
    _peers: Vec<ChildProcess>,
    _lab: LocalLab,
}

impl Deployment {
    async fn start(args: &IngressArgs, peers: &[PeerProgram], setup: &ProxySetup) -> Result<Self> {
        let sealane = super::binary()?;
        let proxy = super::proxy_binary(args.proxy.as_deref(), &sealane)?;
        let lab = LocalLab::new(sealane, &std::env::temp_dir(), "info")?;
        let gateway = SealaneGateway::start(&lab, proxy, setup).await?;
        let own = std::slice::from_ref(gateway.proxy()?);
        let mut proxies = vec![MeasuredProxy::ready("Sealane", own, gateway.entry(), setup).await?];
        let mut processes = Vec::new();
        for (peer, host) in peers.iter().zip(1..) {
            let entry = lab.socket(11, host, HTTPS_PORT);
            let started = peer.start(&lab, entry, setup)?;
            proxies.push(MeasuredProxy::ready(&peer.name(), &started, entry, setup).await?);
            processes.extend(started);
        }
        Ok(Deployment { proxies, gateway, _peers: processes, _lab: lab })
    }

    fn into_results(self) -> Vec<ProxyMeasurements> {
        self.proxies.into_iter().map(|proxy| proxy.results).collect()
    }
}

pub(crate) async fn run(args: IngressArgs) -> Result<BenchReport> {
    let mut report = BenchReport::new("Ingress: TLS from clients, plaintext to the backend");
    let parts = selected(&args.only);
    let mut peers = Vec::new();
    if !args.alone && parts != [Part::Changes] {
        for peer in selected(&args.beside) {
            peers.push(PeerProgram::fetch(peer).await?);
        }
    }
    report.notes.push(namespace::enter_if_possible());
    report.notes.push(format!(
        "Each figure is the median of {} turns of {} s, with its range. Workers of each product: {}.",
        args.turns, args.seconds, args.workers
    ));
    raise_descriptor_limit()?;
    let lab = LocalLab::new(super::binary()?, &std::env::temp_dir(), "info")?;
    let setup = ProxySetup::generate(&lab, args.workers)?;
    let backend = BenchBackend::start(setup.backend.into())?;
    let mut small = Deployment::start(&args, &peers, &setup).await?;
    for load in parts.iter().filter_map(|part| part.load()).filter(|load| *load != HttpsLoad::AllRoutes) {
        take_turns(&args, load, small.proxies.iter_mut().collect(), &backend).await?;
    }
    let mut found = Measurements::default();
    if parts.contains(&Part::Routes) || parts.contains(&Part::Changes) {
        let setup = ProxySetup { routes: RouteTable::Large, ..setup };
        let mut large = Deployment::start(&args, &peers, &setup).await?;
        if parts.contains(&Part::Routes) {
            let pairs = small.proxies.iter_mut().zip(&mut large.proxies).flat_map(|(one, many)| [one, many]);
            take_turns(&args, HttpsLoad::AllRoutes, pairs.collect(), &backend).await?;
        }
        if parts.contains(&Part::Changes) {
            eprintln!("{} route changes", args.changes);
            let target = &large.proxies[0].target;
            found.changes = Some(changes::measure(&large.gateway, target, args.changes, args.rate).await?);
        }
        found.many_routes = large.into_results();
    }
    found.one_route = small.into_results();
    found.add_to(&mut report);
    Ok(report)
}

/// Runs a load on each proxy in turns. The order alternates, so that a drift of the machine's speed favors none.
async fn take_turns(
    args: &IngressArgs,
    load: HttpsLoad,
    mut proxies: Vec<&mut MeasuredProxy>,
    backend: &BenchBackend,
) -> Result<()> {
    for _ in 0..args.turns {
        for proxy in &mut proxies {
            let label = format!("{}, {}", load.name(), proxy.results.name);
            let result = proxy.run_turn(load, Duration::from_secs(args.seconds), backend).await;
            let result = result.with_context(|| label.clone())?;
            eprintln!("  {label}: {:.0} a second, {:.1} us each", result.rate(), results::cpu(&result));
            proxy.results.turns.entry(load).or_default().push(result);
            proxy.results.resident = proxy.results.resident.max(resident(proxy.first_process)?);
        }
        proxies.reverse();
    }
    Ok(())
}
