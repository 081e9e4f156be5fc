//! The table of pods that fail outright: failed requests, and the time to recovery.

mod results;

use super::envoy::{self, Upstream};
use super::{OutliersArgs, stop_agents};
use crate::report::BenchReport;
use anyhow::{Result, ensure};
use futures::future::{join_all, ready};
use futures::{StreamExt, stream};
use results::Sample;
use sealane_demo::harness::LocalLab;
use sealane_lab::faults::application::FaultyServer;
use sealane_lab::faults::client::open_loop;
use sealane_lab::fixtures::balancing::{
    FailureKind, PRIMARY, PodGroup, STANDBY, apply_route, wait_for_standbys,
};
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
const POD_COUNTS: [(u8, u8); 4] = [(3, 3), (30, 30), (1, 3), (1, 1)];
const STANDBY_PODS: u8 = 2;
/// The number of requests before the pods fail. They outlast the slow start.
const WARM_UP_REQUESTS: usize = 110;

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailureCase {
    title: &'static str,
    kind: FailureKind,
    failing_pods: u8,
    primary_pods: u8,
}

impl FailureCase {
    fn pods(&self) -> String {
        format!("{} of {}", self.failing_pods, self.primary_pods)
    }

    /// The name by which `--rows` selects it.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.pods(), self.title)
    }
}

/// The servers of one row, for one product.
#[derive(Debug)]
struct CaseService {
    name: String,
    case: FailureCase,
    primary: Vec<FaultyServer>,
    standby: Vec<FaultyServer>,
}

impl CaseService {
    fn upstream(&self) -> Upstream {
        Upstream {
            route_timeout: self.case.kind.route_timeout(),
            ..Upstream::new(self.name.clone(), self.case.kind.protocol(), &[&self.primary, &self.standby])
        }
    }
}

pub(super) async fn run(
    lab: &LocalLab,
    args: &OutliersArgs,
    cases: &[FailureCase],
    report: &mut BenchReport,
) -> Result<()> {
    let primary_pods = cases.iter().map(|case| case.primary_pods).max().unwrap_or(0);
    eprintln!("starting two clusters with {primary_pods} and {STANDBY_PODS} pods, and Envoy");
    let (_federation, mut east, mut west) = start_clusters(lab).await?;
    let (primary, standby) = tokio::try_join!(
        PodGroup::with_sidecars(lab, &mut east, 8, primary_pods),
        PodGroup::with_sidecars(lab, &mut west, 9, STANDBY_PODS),
    )?;
    let services = start_services(cases, &primary, &standby, 8_000).await?;
    for service in &services {
        if let Some(rule) = service.case.kind.route_rule() {
            apply_route(&east, &service.name, &rule)?;
        }
        primary.export(&service.name, &service.primary)?;
        standby.export(&service.name, &service.standby)?;
    }
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    start_caller(lab, &mut east, &names).await?;
    let caller = east.pod("caller")?;
    wait_for_standbys(caller, &names).await?;
    let listeners: Vec<SocketAddr> = caller.spec.calls.iter().map(|(_, listener)| *listener).collect();

    let envoy_services = start_services(cases, &primary, &standby, 8_100).await?;
    let upstreams: Vec<_> = envoy_services.iter().map(CaseService::upstream).collect();
    let (envoy, envoy_listeners) = envoy::start(lab, &upstreams).await?;

    // Rows warm up in batches, so the agents stop as soon as all services respond.
    if args.stop_agents {
        // A service that does not respond fails its own row later.
        join_all(services.iter().zip(&listeners).map(|(service, &at)| wait_for_response(service, at))).await;
        stop_agents([&mut east, &mut west]);
    }

    let duration = Duration::from_secs(args.seconds);
    eprintln!("warming up, and then failing pods for {duration:?}");
    let measure_all = async |services: &[CaseService], listeners: &[SocketAddr]| {
        let rows = services.iter().zip(listeners).map(|(service, &at)| measure(service, at, duration));
        stream::iter(rows).buffered(args.concurrent_rows.into()).collect::<Vec<_>>().await
    };
    let (of_sealane, of_envoy) =
        tokio::join!(measure_all(&services, &listeners), measure_all(&envoy_services, &envoy_listeners));
    envoy::print_log_after_failure(&envoy, &of_envoy);
    results::add_to(report, cases, &of_sealane, &of_envoy, duration);
    Ok(())
}

pub(super) fn cases() -> impl Iterator<Item = FailureCase> {
    POD_COUNTS.into_iter().flat_map(|(failing_pods, primary_pods)| {
        KINDS.map(|(title, kind)| FailureCase { title, kind, failing_pods, primary_pods })
    })
}

async fn start_services(
    cases: &[FailureCase],
    primary: &PodGroup,
    standby: &PodGroup,
    first_port: u16,
) -> Result<Vec<CaseService>> {
    let mut services = Vec::new();
    for (port, &case) in (first_port..).zip(cases) {
        let primary = primary.start_servers_in(0..case.primary_pods.into(), PRIMARY, port).await?;
        let standby = standby.start_servers(STANDBY, port).await?;
        services.push(CaseService { name: format!("service-{port}"), case, primary, standby });
    }
    Ok(services)
}

async fn wait_for_response(service: &CaseService, listener: SocketAddr) -> Result<()> {
    super::wait_for_success(&service.name, &service.case.kind.client(listener)).await
}

/// Warms up, makes the pods fail, and returns the requests that were sent in the following `duration`.
async fn measure(service: &CaseService, listener: SocketAddr, duration: Duration) -> Result<Vec<Sample>> {
    let (case, client) = (service.case, &service.case.kind.client(listener));
    wait_for_response(service, listener).await?;
    let warm_up: Vec<_> = client.load().take(WARM_UP_REQUESTS).collect().await;
    let failure = warm_up[WARM_UP_REQUESTS / 2..].iter().find(|record| record.is_failure());
    ensure!(
        failure.is_none(),
        "a request failed with healthy pods; on a busy machine, lower --concurrent-rows: {failure:?}"
    );

    service.primary[..case.failing_pods.into()].iter().for_each(|server| server.set(case.kind.behavior()));
    let start = Instant::now();
    let load = open_loop(|_| async move {
        Sample { sent_at: start.elapsed(), is_failure: client.send("/", None).await.is_failure() }
    });
    Ok(load.take_while(|sample| ready(sample.sent_at < duration)).collect().await)
}
