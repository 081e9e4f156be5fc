//! The table of gray failures. Each scenario of the lab runs once behind Sealane's sidecars, and once behind Envoy.
//!
//! All rows take each step together: they wait for the first responses, warm up, and are measured after their fault begins.

mod load;
mod measures;
mod results;

use super::envoy::{self, Upstream};
use super::{OutliersArgs, stop_agents, wait_for_success};
use crate::report::BenchReport;
use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec,
};
use sealane_lab::faults::application::Behavior;
use sealane_lab::faults::client::ClientOutcome;
use sealane_lab::fixtures::balancing::PodGroup;
use sealane_lab::fixtures::gray_failures::{
    CallerProxy, DeployedService, Deployment, Fault, GrayFailure, Phase, Site, Sites,
};
use sealane_lab::fixtures::http_mesh::start_caller;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const SCENARIOS: [GrayFailure; 12] = [
    GrayFailure::StandbyNotFound,
    GrayFailure::StandbyDenies,
    GrayFailure::SmallStandby,
    GrayFailure::SlowCluster,
    GrayFailure::QuietCallers(20),
    GrayFailure::RetryChain,
    GrayFailure::ColdPod,
    GrayFailure::ZoneOverload,
    GrayFailure::ZoneLowLoad,
    GrayFailure::TcpPodCloses,
    GrayFailure::TcpClusterCloses,
    GrayFailure::TcpClusterClosesWithoutFailover,
];
/// It outlasts the slow start of both products.
const WARM_UP: Duration = Duration::from_secs(15);
const DENIED_STATUS: u16 = 403;

/// A row for one product, or the reason why it cannot continue.
type Row = Result<Deployment>;

pub(super) async fn run(
    lab: &LocalLab,
    args: &OutliersArgs,
    scenarios: &[GrayFailure],
    report: &mut BenchReport,
) -> Result<()> {
    eprintln!("starting the clusters and callers of {} gray failures, and Envoy", scenarios.len());
    let federation = LocalFederation::of(lab, 1).await?;
    let east_spec = LabClusterSpec {
        agent: vec!["--zone=own".into()],
        ..LabClusterSpec::new("east", 1).without_gateway()
    };
    let start_cluster = async |spec, subnet, pods| {
        let mut cluster = LabCluster::enrol(&federation, lab, spec).await?;
        anyhow::Ok((PodGroup::with_sidecars(lab, &mut cluster, subnet, pods).await?, cluster))
    };
    let ((local, mut east), (remote, mut west), mut north) = tokio::try_join!(
        start_cluster(east_spec, 8, 4),
        start_cluster(LabClusterSpec::new("west", 3), 9, 3),
        async {
            if scenarios.contains(&GrayFailure::StandbyDenies) {
                start_cluster(LabClusterSpec::new("north", 5), 10, 2).await.map(Some)
            } else {
                Ok(None)
            }
        }
    )?;
    let (denying, north) = north.as_mut().map(|(pods, cluster)| (&*pods, cluster)).unzip();
    let sites = Sites { local: &local, remote: &remote, denying };

    let (mut own, mut other, mut ports) = (Vec::new(), Vec::new(), 8_000..);
    for &scenario in scenarios {
        let deployment = Deployment::start(scenario, sites, &mut ports).await?;
        deployment.apply_manifests(&east, sites)?;
        own.push(deployment);
        other.push(Deployment::start(scenario, sites, &mut ports).await?);
    }
    start_callers(lab, &mut east, &mut west, scenarios).await?;
    let envoy = start_envoy(lab, &mut other).await?;
    let own = join_all(own.into_iter().map(async |mut deployment| {
        deployment.connect_to_sidecars(&east, &west).await?;
        wait_until_callable(deployment).await
    }));
    let (own, other) = tokio::join!(own, join_all(other.into_iter().map(wait_until_callable)));

    eprintln!("warming up for {WARM_UP:?}");
    let (own, other) =
        tokio::join!(join_all(own.into_iter().map(warm_up)), join_all(other.into_iter().map(warm_up)));
    if args.stop_agents {
        stop_agents([&mut east, &mut west].into_iter().chain(north));
    }

    eprintln!("measuring for {:?}", measures::DURATION);
    let export = |service: &DeployedService| service.export(sites, Phase::Fault);
    let write_endpoints = |service: &DeployedService| {
        upstreams(service, Phase::Fault).try_for_each(|upstream| upstream.write_endpoints(lab))
    };
    let (own, other) = tokio::join!(
        join_all(own.into_iter().map(|row| measure(row, &export))),
        join_all(other.into_iter().map(|row| measure(row, &write_endpoints))),
    );
    envoy::print_log_after_failure(&envoy, &other);
    results::add_to(report, scenarios, &own, &other);
    Ok(())
}

/// Starts a pod with a sidecar for each calling proxy of the scenarios.
async fn start_callers(
    lab: &LocalLab,
    east: &mut LabCluster,
    west: &mut LabCluster,
    scenarios: &[GrayFailure],
) -> Result<()> {
    let mut calls = BTreeMap::<_, Vec<_>>::new();
    for service in scenarios.iter().flat_map(|scenario| scenario.services()) {
        service.callers.iter().for_each(|caller| calls.entry(caller.proxy).or_default().push(service.name));
    }
    for (proxy, services) in calls {
        let CallerProxy::Local(number) = proxy else {
            start_caller(lab, west, &services).await?;
            continue;
        };
        let name = proxy.pod_name();
        let pod = LocalPodSpec::client(&name, &name, lab.address(1, 110 + number), 15_008).meshed();
        east.start_pod(
            (18_001..).zip(services).fold(pod, |pod, (port, service)| pod.calling(service, 80, port)),
        )
        .await?;
    }
    Ok(())
}

async fn start_envoy(lab: &LocalLab, deployments: &mut [Deployment]) -> Result<ChildProcess> {
    let services = || deployments.iter().flat_map(|deployment| &deployment.services);
    // No sidecar enforces a policy here, so the servers send the refusal.
    let denying = services().filter(|service| service.spec.primary.site == Site::Denying);
    denying
        .flat_map(|service| &service.primary)
        .for_each(|server| server.set(Behavior::Status(DENIED_STATUS)));
    let upstreams: Vec<_> = services().flat_map(|service| upstreams(service, Phase::WarmUp)).collect();
    let (envoy, listeners) = envoy::start(lab, &upstreams).await?;
    for deployment in deployments {
        deployment.connect(|service, caller| {
            let name = upstream_name(service, caller);
            let index = upstreams.iter().position(|upstream| upstream.name == name);
            Ok(listeners[index.with_context(|| format!("Envoy has no listener {name}"))?])
        })?;
    }
    Ok(envoy)
}

fn upstream_name(service: &str, caller: CallerProxy) -> String {
    format!("{service}-{}", caller.pod_name())
}

/// Envoy's configuration for each caller of a service.
fn upstreams(service: &DeployedService, phase: Phase) -> impl Iterator<Item = Upstream> {
    let spec = &service.spec;
    spec.callers.iter().map(move |caller| {
        let is_remote = caller.proxy == CallerProxy::Remote;
        let primary = if is_remote { &[] } else { service.ready_primary(phase) };
        let mut upstream = Upstream {
            has_retries: spec.has_retries,
            has_new_endpoints: spec.primary.fault == Fault::BecomeReady,
            ..Upstream::new(
                upstream_name(spec.name, caller.proxy),
                spec.protocol,
                &[primary, &service.standby],
            )
        };
        if is_remote || service.standby.is_empty() || !spec.has_priorities() {
            upstream.priorities = vec![upstream.priorities.concat()];
        }
        upstream
    })
}

async fn wait_until_callable(deployment: Deployment) -> Row {
    // A chain begins with its last hop, so that the first requests do not use up the retry budgets.
    for service in deployment.services.iter().rev() {
        for client in &service.clients {
            wait_for_success(service.spec.name, client).await?;
        }
    }
    Ok(deployment)
}

async fn warm_up(row: Row) -> Row {
    let deployment = row?;
    let loads =
        deployment.entry_services().iter().map(|service| load::paced(service, WARM_UP, Duration::ZERO));
    let samples = join_all(loads).await;
    // A cluster that denies does so from the start.
    let is_expected = |outcome| match outcome {
        ClientOutcome::Status(DENIED_STATUS) => deployment.scenario == GrayFailure::StandbyDenies,
        _ => outcome == ClientOutcome::Success,
    };
    let failure = samples
        .iter()
        .flatten()
        .find(|sample| sample.sent_at > WARM_UP / 2 && !is_expected(sample.record.outcome));
    ensure!(
        failure.is_none(),
        "a request failed before the fault; on a busy machine, select fewer --rows: {failure:?}"
    );
    Ok(deployment)
}

/// Injects the fault, and returns the row's values. `announce` gives the product a service's new endpoints.
async fn measure(row: Row, announce: &dyn Fn(&DeployedService) -> Result<()>) -> Result<Vec<f64>> {
    let deployment = row?;
    deployment.inject_fault();
    deployment
        .services
        .iter()
        .filter(|service| service.spec.primary.fault == Fault::BecomeReady)
        .try_for_each(announce)?;
    measures::measure(&deployment).await
}
