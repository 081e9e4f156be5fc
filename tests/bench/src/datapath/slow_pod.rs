//! Measures tail latency over ten pods behind a gateway, before and after one of them becomes slow.

use super::backend::BenchBackend;
use super::figure::RepeatedMeasurement;
use super::load::LoadTarget;
use super::sealane::{self, ChainOptions, SealaneChain};
use super::{DatapathArgs, LoadKind, ProxyPrograms, Repetition};
use crate::quantile::LatencySamples;
use crate::report::ReportTable;
use anyhow::{Context, Result};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PODS: u8 = 10;
/// The slow pod's delay before each response.
const DELAY_MS: u64 = 100;
/// How long the load runs before each measurement, so that the balancer can adapt.
const SETTLE_PERIOD: Duration = Duration::from_secs(2);

/// The result of one repetition.
#[derive(Debug)]
pub(crate) struct SlowPodResult {
    baseline: Phase,
    degraded: Phase,
    /// The index of the slow pod.
    slow: usize,
}

/// One measurement of the open loop.
#[derive(Debug)]
struct Phase {
    latency: LatencySamples,
    /// The number of responses of each pod.
    responses: Vec<u64>,
}

pub(super) async fn measure(args: &DatapathArgs, programs: &ProxyPrograms) -> Result<SlowPodResult> {
    let lab = programs.new_lab()?;
    let options = ChainOptions::through_gateway(Some(&programs.proxy), true, args.workers);
    let mut chain = SealaneChain::start(&lab, &options).await?;
    let backend = Arc::new(BenchBackend::start(sealane::backend(&lab))?);
    let mut backends = vec![Arc::clone(&backend)];
    for number in 2..=PODS {
        backends.push(Arc::new(chain.add_pod(&lab, number).await?));
    }
    chain.wait_for_endpoints(PODS.into()).await?;
    let target =
        LoadTarget { entry: chain.wait_until_reachable().await?, hops: chain.hops()?, backend, client: None };
    let (rate, span) = (args.rate, Duration::from_secs(args.seconds * LoadKind::Paced.turns() as u64));
    let result = tokio::task::spawn_blocking(move || {
        let baseline = run_phase(&target, &backends, rate, span)?;
        // Slow down the busiest pod: a pod without traffic would not test the balancer.
        let slow = (0..backends.len()).max_by_key(|pod| baseline.responses[*pod]).context("no pods")?;
        backends[slow].responses.delay_ms.store(DELAY_MS, Ordering::Relaxed);
        anyhow::Ok(SlowPodResult { baseline, degraded: run_phase(&target, &backends, rate, span)?, slow })
    });
    let result = result.await??;
    chain
        .check_requests_counted(
            "shop/echo",
            (result.baseline.latency.len() + result.degraded.latency.len()) as u64,
        )
        .await?;
    Ok(result)
}

fn run_phase(
    target: &LoadTarget,
    backends: &[Arc<BenchBackend>],
    rate: u32,
    span: Duration,
) -> Result<Phase> {
    let counts = || backends.iter().map(|backend| backend.responses.count.load(Ordering::Relaxed));
    target.paced(rate, SETTLE_PERIOD)?;
    let before: Vec<u64> = counts().collect();
    let latency = target.paced(rate, span)?.latency;
    Ok(Phase { latency, responses: counts().zip(before).map(|(after, before)| after - before).collect() })
}

/// The median of a value over the repetitions.
fn median(found: &[Repetition], of: impl Fn(&SlowPodResult) -> Option<f64>) -> Option<String> {
    let values: Vec<f64> = found.iter().filter_map(|repetition| of(repetition.slow_pod.as_ref()?)).collect();
    RepeatedMeasurement::median(&values).map(|median| median.to_string())
}

fn micros(phase: &Phase, share: f64) -> Option<f64> {
    phase.latency.quantile(share).map(|latency| latency.as_secs_f64() * 1e6)
}

/// The report line that compares p99 with and without the slow pod.
pub(super) fn goal(found: &[Repetition]) -> Option<String> {
    let ratio =
        median(found, |result| Some(micros(&result.degraded, 0.99)? / micros(&result.baseline, 0.99)?))?;
    Some(format!(
        "Sealane HTTP, p99 with one of {PODS} pods slow: x {ratio} of p99 without it (goal: at most 2)"
    ))
}

/// The table of both phases, if the load ran.
pub(super) fn table(found: &[Repetition], rate: u32) -> Option<ReportTable> {
    let caption = format!("Sealane HTTP, open loop of {rate}/s over {PODS} pods behind the gateway; in us");
    let columns = ["", "p50", "p99", "p99.9", "pods with requests", "% of requests to the slow pod"];
    let row = |name: String, phase: fn(&SlowPodResult) -> &Phase| {
        let quantile = |share| median(found, |result| micros(phase(result), share));
        let pods =
            median(found, |result| Some(phase(result).responses.iter().filter(|n| **n > 0).count() as f64));
        let slow_share = median(found, |result| {
            let responses = &phase(result).responses;
            Some(100.0 * responses[result.slow] as f64 / responses.iter().sum::<u64>() as f64)
        });
        Some(vec![name, quantile(0.5)?, quantile(0.99)?, quantile(0.999)?, pods?, slow_share?])
    };
    let rows = vec![
        row("no delay".to_owned(), |result| &result.baseline)?,
        row(format!("one pod delays by {DELAY_MS} ms"), |result| &result.degraded)?,
    ];
    Some(ReportTable { rows, ..ReportTable::new(&caption, &columns) })
}
