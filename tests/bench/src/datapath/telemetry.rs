//! Measures what request metrics and traces add to the sidecars' CPU per request.

use super::backend::BenchBackend;
use super::figure::RepeatedMeasurement;
use super::load::LoadTarget;
use super::sealane::{self, ChainOptions, SealaneChain};
use super::{DatapathArgs, ProxyPrograms, Repetition};
use anyhow::Result;
use axum::Router;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// How often the chains take turns, so that a slow moment of the machine hits all.
const TURNS: usize = 5;

/// The CPU per request of the calling and the called sidecar, in microseconds: without metrics, with them, and with traces too.
pub(crate) type TelemetryCosts = [[f64; 2]; 3];

pub(super) async fn measure(args: &DatapathArgs, programs: &ProxyPrograms) -> Result<TelemetryCosts> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let traces =
        vec![format!("--otlp-endpoint=http://{}", listener.local_addr()?), "--trace-percent=1".to_owned()];
    let collector = tokio::spawn(
        axum::serve(listener, Router::new().fallback(async |_: axum::body::Bytes| "{}")).into_future(),
    );
    let options = ChainOptions::through_gateway(Some(&programs.proxy), true, args.workers);
    let mut chains = Vec::new();
    for agent in [vec!["--no-request-metrics".to_owned()], Vec::new(), traces] {
        let lab = programs.new_lab()?;
        let chain = SealaneChain::start_with(&lab, &options, &agent).await?;
        let backend = Arc::new(BenchBackend::start(sealane::backend(&lab))?);
        chains.push((chain.wait_until_reachable().await?, chain, backend, lab));
    }
    let (clients, span) = (args.clients, Duration::from_secs(args.seconds));
    let mut costs = TelemetryCosts::default();
    for _ in 0..TURNS {
        for ((entry, chain, backend, _), [calling, called]) in chains.iter().zip(&mut costs) {
            let target =
                LoadTarget { entry: *entry, hops: chain.hops()?, backend: Arc::clone(backend), client: None };
            let cost = tokio::task::spawn_blocking(move || target.requests(clients, span)).await??.cost(1.0);
            *calling += cost[0] / TURNS as f64;
            *called += cost[2] / TURNS as f64;
        }
    }
    collector.abort();
    Ok(costs)
}

/// One report line for metrics and one for traces, if the load ran.
pub(super) fn ratios(found: &[Repetition]) -> impl Iterator<Item = String> {
    [(1, "request metrics", "1.05"), (2, "traces of 1% of requests", "1.02")].into_iter().filter_map(|(at, what, goal)| {
        let median = |end: usize| {
            let ratio = |found: &Repetition| found.telemetry.map(|costs| costs[at][end] / costs[at - 1][end]);
            RepeatedMeasurement::median(&found.iter().filter_map(ratio).collect::<Vec<_>>())
        };
        let (calling, called) = (median(0)?, median(1)?);
        Some(format!(
            "Sealane HTTP, CPU per request with {what}: x {calling} in the calling sidecar, x {called} in the called one \
             (goal: at most {goal})"
        ))
    })
}
