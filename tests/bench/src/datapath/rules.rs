//! Measures the calling sidecar's CPU per request through an HTTPRoute with one rule, and with 500.

use super::backend::{BenchBackend, REQUEST};
use super::figure::RepeatedMeasurement;
use super::load::{self, LoadTarget};
use super::sealane::{self, ChainOptions, SealaneChain};
use super::{DatapathArgs, ProxyPrograms, Repetition};
use anyhow::Result;
use sealane_demo::harness::wait;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MANY_RULES: usize = 500;
/// How often the two routes alternate, so that a slow moment of the machine hits both.
const TURNS: usize = 3;
/// The timeout for a route to be in force.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(20);

/// Each kind of match: its name, its YAML with `VALUE`, and the value that the benchmark's request has.
const MATCHES: [(&str, &str, &str); 4] = [
    ("path prefix", "path: {value: /VALUE}", "1k"),
    ("header value", "headers: [{name: User-Agent, value: VALUE}]", "bench"),
    ("path expression", "path: {type: RegularExpression, value: '/VALUE(/[0-9]+)?'}", "1k"),
    (
        "header expression",
        "headers: [{name: User-Agent, type: RegularExpression, value: 'VALUE(/.*)?'}]",
        "bench",
    ),
];

/// For each of [`MATCHES`], the CPU per request with one rule and with many, in microseconds.
pub(crate) type RuleCosts = Vec<[f64; 2]>;

/// A route whose last rule matches the benchmark's request. Requests for `/ready` are redirected to a path with `label`.
fn route(rules: usize, (_, condition, value): (&str, &str, &str), label: &str) -> String {
    let import = "group: multicluster.x-k8s.io, kind: ServiceImport, name: echo";
    let values = (1..rules).map(|number| format!("other-{number}")).chain([value.to_owned()]);
    let rule = |value: String| {
        format!(
            "  - matches: [{{{}}}]\n    backendRefs: [{{{import}, port: 80}}]\n",
            condition.replace("VALUE", &value)
        )
    };
    let redirect = format!("{{path: {{type: ReplaceFullPath, replaceFullPath: /{label}}}}}");
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: echo, namespace: shop}}\nspec:\n  \
         parentRefs: [{{{import}}}]\n  rules:\n  - matches: [{{path: {{type: Exact, value: /ready}}}}]\n    filters: \
         [{{type: RequestRedirect, requestRedirect: {redirect}}}]\n{}",
        values.map(rule).collect::<String>()
    )
}

/// Whether the route with this label is in force.
async fn is_in_force(entry: SocketAddr, label: &str) -> Result<bool> {
    let (mut stream, mut response) = (load::open(entry).await?, [0; 512]);
    stream.write_all(String::from_utf8_lossy(REQUEST).replace("/1k", "/ready").as_bytes()).await?;
    let length = stream.read(&mut response).await?;
    Ok(String::from_utf8_lossy(&response[..length]).contains(&format!("/{label}\r\n")))
}

pub(super) async fn measure(args: &DatapathArgs, programs: &ProxyPrograms) -> Result<RuleCosts> {
    let lab = programs.new_lab()?;
    let options = ChainOptions::through_gateway(Some(&programs.proxy), true, args.workers);
    let chain = SealaneChain::start(&lab, &options).await?;
    let backend = Arc::new(BenchBackend::start(sealane::backend(&lab))?);
    let entry = chain.wait_until_reachable().await?;
    let (clients, span) = (args.clients, Duration::from_secs(args.seconds));
    let mut costs = vec![[0.0; 2]; MATCHES.len()];
    for (kind, costs) in costs.iter_mut().enumerate() {
        for turn in 0..2 * TURNS {
            let label = format!("{kind}-{turn}");
            chain.apply_at_caller("route", &route([1, MANY_RULES][turn % 2], MATCHES[kind], &label))?;
            wait::until_true("the route is in force", ROUTE_TIMEOUT, async || {
                is_in_force(entry, &label).await
            })
            .await?;
            let target =
                LoadTarget { entry, hops: chain.hops()?, backend: Arc::clone(&backend), client: None };
            let result = tokio::task::spawn_blocking(move || target.requests(clients, span)).await??;
            costs[turn % 2] += result.cost(1.0)[0] / TURNS as f64;
        }
    }
    Ok(costs)
}

/// One report line for each kind of match, if the load ran.
pub(super) fn ratios(found: &[Repetition]) -> impl Iterator<Item = String> {
    MATCHES.iter().enumerate().filter_map(|(kind, (name, ..))| {
        let median = |of: fn([f64; 2]) -> f64| {
            let values: Vec<f64> = found.iter().filter_map(|found| Some(of(found.rules.as_ref()?[kind]))).collect();
            RepeatedMeasurement::median(&values)
        };
        let (ratio, one) = (median(|[one, many]| many / one)?, median(|[one, _]| one)?);
        Some(format!(
            "Sealane HTTP, the calling sidecar's CPU per request with {MANY_RULES} rules by {name}: x {ratio} of {one} us \
             with one rule (goal: at most 1.1)"
        ))
    })
}
