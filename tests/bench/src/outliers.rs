//! Measures failed requests and the time to recovery when pods fail, compared with Envoy's outlier detection.
//!
//! Each row has its own servers and its own client for each product. Rows run concurrently, because the counts depend on
//! the request rate and not on CPU.

mod envoy;
mod results;

use crate::report::BenchReport;
use crate::store::sealane_binary;
use anyhow::{Context, Result, ensure};
use futures::future::ready;
use futures::{StreamExt, TryStreamExt, stream};
use results::Sample;
use sealane_demo::harness::{LocalLab, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::faults::application::FaultyServer;
use sealane_lab::faults::client::open_loop;
use sealane_lab::fixtures::balancing::{FailureKind, PodGroup, apply_route, wait_for_standbys};
use sealane_lab::fixtures::http_mesh::{start_caller, start_clusters};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const KINDS: [(&str, FailureKind); 7] = [
    ("500", FailureKind::ServerError),
    ("gRPC UNAVAILABLE", FailureKind::GrpcError),
    ("hang, route timeout", FailureKind::RouteTimeout),
    ("hang, client gives up", FailureKind::ClientTimeout),
    ("stall after the head", FailureKind::Stall),
    ("reset", FailureKind::Reset),
    ("429", FailureKind::Overload),
];
/// How many pods of the first priority fail, and how many it has.
const POD_COUNTS: [(u8, u8); 3] = [(3, 3), (MAX_PRIMARY_PODS, MAX_PRIMARY_PODS), (1, 3)];
const MAX_PRIMARY_PODS: u8 = 30;
const STANDBY_PODS: u8 = 2;
/// The number of requests before the pods fail. They outlast the slow start.
const WARM_UP_REQUESTS: usize = 110;

#[derive(Debug, clap::Args)]
pub(crate) struct OutliersArgs {
    /// For how many seconds the pods fail.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=3600))]
    seconds: u64,
    /// How many rows run at the same time. Lower it for a debug build.
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u8).range(1..))]
    concurrent_rows: u8,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
struct FailureCase {
    title: &'static str,
    kind: FailureKind,
    failing_pods: u8,
    primary_pods: u8,
}

/// The servers of one row, for one product.
#[derive(Debug)]
struct CaseService {
    name: String,
    case: FailureCase,
    primary: Vec<FaultyServer>,
    standby: Vec<FaultyServer>,
}

pub(crate) async fn run(args: OutliersArgs) -> Result<BenchReport> {
    let mut report = BenchReport::new("Failing pods");
    sealane_runtime::process::raise_descriptor_limit()?;
    let lab = LocalLab::new(sealane_binary()?, &std::env::temp_dir(), "info")?;
    eprintln!("starting two clusters with {MAX_PRIMARY_PODS} and {STANDBY_PODS} pods, and Envoy");
    let (_federation, mut east, mut west) = start_clusters(&lab).await?;
    let (primary, standby) = tokio::try_join!(
        PodGroup::with_sidecars(&lab, &mut east, 8, MAX_PRIMARY_PODS),
        PodGroup::with_sidecars(&lab, &mut west, 9, STANDBY_PODS),
    )?;
    let services = start_services(&primary, &standby, 8_000).await?;
    for service in &services {
        if let Some(rule) = service.case.kind.route_rule() {
            apply_route(&east, &service.name, &rule)?;
        }
        primary.export(&service.name, &service.primary)?;
        standby.export(&service.name, &service.standby)?;
    }
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    start_caller(&lab, &mut east, &names).await?;
    let caller = east.pod("caller")?;
    wait_for_standbys(caller, &names).await?;
    let listeners: Vec<SocketAddr> = caller.spec.calls.iter().map(|(_, listener)| *listener).collect();

    let envoy_services = start_services(&primary, &standby, 8_100).await?;
    let (envoy, envoy_listeners) = envoy::start(&lab, &envoy_services).await?;

    let duration = Duration::from_secs(args.seconds);
    eprintln!("warming up, and then failing pods for {duration:?}");
    let measure_all = async |services: &[CaseService], listeners: &[SocketAddr]| {
        let rows = services.iter().zip(listeners).map(|(service, &at)| measure(service, at, duration));
        stream::iter(rows).buffered(args.concurrent_rows.into()).try_collect::<Vec<_>>().await
    };
    let (of_sealane, of_envoy) =
        tokio::try_join!(async { measure_all(&services, &listeners).await.context("Sealane") }, async {
            measure_all(&envoy_services, &envoy_listeners)
                .await
                .with_context(|| format!("Envoy\n{}", envoy.log_text()))
        },)?;
    results::add_to(&mut report, &of_sealane, &of_envoy, duration);
    Ok(report)
}

fn cases() -> impl Iterator<Item = FailureCase> {
    POD_COUNTS.into_iter().flat_map(|(failing_pods, primary_pods)| {
        KINDS.map(|(title, kind)| FailureCase { title, kind, failing_pods, primary_pods })
    })
}

async fn start_services(primary: &PodGroup, standby: &PodGroup, first_port: u16) -> Result<Vec<CaseService>> {
    let mut services = Vec::new();
    for (port, case) in (first_port..).zip(cases()) {
        let mut primary = primary.start_servers("primary", port).await?;
        primary.truncate(case.primary_pods.into());
        let standby = standby.start_servers("standby", port).await?;
        services.push(CaseService { name: format!("service-{port}"), case, primary, standby });
    }
    Ok(services)
}

/// Warms up, makes the pods fail, and returns the requests that were sent in the following `duration`.
async fn measure(service: &CaseService, listener: SocketAddr, duration: Duration) -> Result<Vec<Sample>> {
    let (case, client) = (service.case, &service.case.kind.client(listener));
    let responds = async || Ok(!client.send("/", None).await.is_failure());
    wait::until_true(&format!("the service of {case:?} responds"), WAIT_TIMEOUT, responds).await?;
    let warm_up: Vec<_> = client.load().take(WARM_UP_REQUESTS).collect().await;
    let failure = warm_up[WARM_UP_REQUESTS / 2..].iter().find(|record| record.is_failure());
    ensure!(
        failure.is_none(),
        "{case:?} failed with healthy pods; on a busy machine, lower --concurrent-rows: {failure:?}"
    );

    service.primary[..case.failing_pods.into()].iter().for_each(|server| server.set(case.kind.behavior()));
    let start = Instant::now();
    let load = open_loop(|_| async move {
        Sample { sent_at: start.elapsed(), is_failure: client.send("/", None).await.is_failure() }
    });
    Ok(load.take_while(|sample| ready(sample.sent_at < duration)).collect().await)
}
