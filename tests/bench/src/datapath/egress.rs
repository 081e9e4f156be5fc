//! The egress benchmark: what a sidecar spends on connections to an outside host, and what an agent spends on observed calls.

mod observed_calls;
mod sidecars;

use super::figure::RepeatedMeasurement;
use super::load::{self, LoadResult, LoadTarget};
use super::{binary, namespace, proxy_binary};
use crate::quantile::LatencySamples;
use crate::report::{BenchReport, ReportTable};
use anyhow::{Context, Result};
use sealane_demo::harness::LocalLab;
use sealane_lab::faults::flood::client_hello;
use sidecars::{ALLOWED_HOST, EgressCase, EgressSidecars, POLICY_HOSTS};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The number of connections of each case in one turn of the latency measurement.
const LATENCY_SAMPLES: usize = 500;

#[derive(Debug, Clone, clap::Args)]
#[command(
    after_help = "Examples:\n  bench egress --baseline old/sealane-proxy\n  bench egress --only agent -o json"
)]
pub(crate) struct EgressArgs {
    /// Run only this part.
    #[arg(long, value_enum)]
    only: Option<EgressPart>,
    /// How often each sidecar runs each load.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=100))]
    turns: u16,
    /// The measured duration of one load.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// The `sealane-proxy` binary under test [default: the one beside `sealane`].
    #[arg(long, value_name = "FILE")]
    proxy: Option<PathBuf>,
    /// An older `sealane-proxy`. Its CPU time without a policy is compared with that of --proxy.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum EgressPart {
    /// The CPU time and the latency of outside connections.
    Proxy,
    /// The memory and the writes of the agent's observed calls. It takes three minutes.
    Agent,
}

/// A measured time. All are in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EgressMetric {
    ConnectionCpu,
    UploadCpu,
    DownloadCpu,
    LatencyP50,
    LatencyP99,
}

const CPU_METRICS: [(EgressMetric, &str); 3] = [
    (EgressMetric::ConnectionCpu, "CPU per connection"),
    (EgressMetric::UploadCpu, "CPU per MB sent"),
    (EgressMetric::DownloadCpu, "CPU per MB received"),
];
const LATENCY_METRICS: [(EgressMetric, &str); 2] =
    [(EgressMetric::LatencyP50, "latency p50"), (EgressMetric::LatencyP99, "latency p99")];

type TurnResults = BTreeMap<(EgressCase, EgressMetric), f64>;

pub(crate) async fn run(args: EgressArgs) -> Result<BenchReport> {
    let sealane = binary()?;
    let new_lab = || LocalLab::new(sealane.clone(), &std::env::temp_dir(), "info");
    let mut report = BenchReport::new("Egress");
    report.notes.push(namespace::enter_if_possible());
    if args.only != Some(EgressPart::Agent) {
        let (lab, proxy) = (new_lab()?, proxy_binary(args.proxy.as_deref(), &sealane)?);
        let sidecars = EgressSidecars::start(&lab, &proxy, args.baseline.as_deref()).await?;
        let (span, mut turns) = (Duration::from_secs(args.seconds), Vec::new());
        for number in 1..=args.turns {
            eprintln!("turn {number} of {}", args.turns);
            let mut targets = sidecars.targets.clone();
            if number.is_multiple_of(2) {
                targets.reverse();
            }
            turns.push(tokio::task::spawn_blocking(move || measure_turn(&targets, span)).await??);
        }
        add_results(&mut report, &turns);
    }
    if args.only != Some(EgressPart::Proxy) {
        report.ratios.extend(observed_calls::measure(&new_lab()?).await?);
    }
    Ok(report)
}

fn measure_turn(targets: &[(EgressCase, LoadTarget)], span: Duration) -> Result<TurnResults> {
    let (hello, mut results) = (client_hello(ALLOWED_HOST)?, TurnResults::new());
    let cpu = |result: LoadResult, unit| result.cost(unit)[0];
    for (case, target) in targets.iter().filter(|(case, _)| *case != EgressCase::Direct) {
        results.insert((*case, EgressMetric::ConnectionCpu), cpu(target.connects(&hello, span)?, 1.0));
    }
    // The streams name no host, so the policy would refuse them.
    for (case, target) in
        targets.iter().filter(|(case, _)| matches!(case, EgressCase::Baseline | EgressCase::NoPolicy))
    {
        results.insert((*case, EgressMetric::UploadCpu), cpu(target.upload(span)?, 1e6));
        results.insert((*case, EgressMetric::DownloadCpu), cpu(target.download(span)?, 1e6));
    }
    for (case, target) in targets {
        let samples = load::block_on_local(sequential_connections(target, &hello))?;
        for (metric, share) in [(EgressMetric::LatencyP50, 0.5), (EgressMetric::LatencyP99, 0.99)] {
            results
                .insert((*case, metric), samples.quantile(share).context("no samples")?.as_secs_f64() * 1e6);
        }
    }
    Ok(results)
}

async fn sequential_connections(target: &LoadTarget, hello: &[u8]) -> Result<LatencySamples> {
    let mut samples = LatencySamples::default();
    for _ in 0..LATENCY_SAMPLES {
        let start = Instant::now();
        load::send_once(target.entry, hello).await?;
        samples.push(start.elapsed());
    }
    Ok(samples)
}

fn median(turns: &[TurnResults], of: impl Fn(&TurnResults) -> Option<f64>) -> Option<RepeatedMeasurement> {
    RepeatedMeasurement::median(&turns.iter().filter_map(of).collect::<Vec<_>>())
}

fn add_results(report: &mut BenchReport, turns: &[TurnResults]) {
    use EgressCase::{Baseline, Direct, Enforced, NoPolicy};
    for (metric, name) in CPU_METRICS {
        let ratio =
            median(turns, |turn| Some(turn.get(&(NoPolicy, metric))? / turn.get(&(Baseline, metric))?));
        report.ratios.extend(
            ratio.map(|it| format!("No policy, {name}: x {it} of the baseline (goal: at most 1.05)")),
        );
    }
    let p50 = EgressMetric::LatencyP50;
    let added = median(turns, |turn| Some(turn.get(&(Enforced, p50))? - turn.get(&(NoPolicy, p50))?));
    report.ratios.extend(added.map(|it| {
        format!(
            "Policies with {POLICY_HOSTS} hosts add {it} us to a TLS connection at p50 (goal: at most 200)"
        )
    }));
    let columns = ["", "no proxy", "baseline", "no policy", "enforced"];
    let mut table = ReportTable::new("Connections to an outside host; in us", &columns);
    for (metric, name) in CPU_METRICS.into_iter().chain(LATENCY_METRICS) {
        let cells = [Direct, Baseline, NoPolicy, Enforced].map(|case| {
            median(turns, |turn| turn.get(&(case, metric)).copied())
                .map_or_else(|| "-".to_owned(), |it| it.to_string())
        });
        table.rows.push([name.to_owned()].into_iter().chain(cells).collect());
    }
    report.tables.push(table);
}
