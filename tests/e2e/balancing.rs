//! Runs the same scenarios of outlier detection, failover and affinity on three paths: to local pods, to sidecars behind a
//! gateway, and to pods without sidecars behind a gateway.
//!
//! Each scenario has its own service on each path, and all run concurrently. They count requests, and never measure time.
//! The gray failures run beside them, with local pods.
//! `SEALANE_SCENARIO=TEXT` runs only the services whose name contains the text.

mod affinity;
mod failures;
mod gray_failures;
mod records;
mod scenario;
mod service;

use anyhow::{Result, ensure};
use futures::future::join_all;
use scenario::SCENARIOS;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec};
use sealane_lab::fixtures::balancing::{PodGroup, wait_for_standbys};
use sealane_lab::fixtures::gray_failures::{Deployment, Sites};
use sealane_lab::in_lab;
use service::{NetworkPath, TestService};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;

/// The concurrency limit that the scenarios share.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The calling pods. Each path has its own first caller, which spreads the load over three processes.
const CALLERS: [&str; 3] = ["caller-1", "caller-2", "caller-3"];

#[test]
fn failover_and_affinity_are_the_same_on_every_path() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let (mut east, mut west, mut north) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("north", 5)),
        )?;
        let (local, remote, standby) = tokio::try_join!(
            PodGroup::with_sidecars(lab, &mut east, 8, 6),
            PodGroup::with_sidecars(lab, &mut west, 9, 6),
            PodGroup::with_sidecars(lab, &mut north, 10, 2),
        )?;
        let plain_remote = PodGroup::without_sidecars(lab, &west, 11, 6)?;
        let plain_standby = PodGroup::without_sidecars(lab, &north, 12, 2)?;
        let [one, two, three] = CALLERS;
        let paths = [
            NetworkPath { name: "local", callers: [one, two], primary: &local, standby: &standby },
            NetworkPath {
                name: "gateway-sidecar",
                callers: [two, three],
                primary: &remote,
                standby: &standby,
            },
            NetworkPath {
                name: "gateway-plain",
                callers: [three, one],
                primary: &plain_remote,
                standby: &plain_standby,
            },
        ];
        let filter = std::env::var("SEALANE_SCENARIO").unwrap_or_default();
        let services = deploy_services(&east, paths, &filter).await?;
        let sites = Sites { local: &local, remote: &standby, denying: None };
        let mut deployments = gray_failures::deploy(&east, sites, &filter).await?;
        let all = services.len() + deployments.len();
        ensure!(all > 0, "SEALANE_SCENARIO={filter} selects no scenario");
        start_callers(lab, &mut east, &services, &deployments).await?;

        let (start, permits) = (Instant::now(), Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS)));
        let describe_failure = |name: &str, result: Result<()>| {
            let verdict = if result.is_ok() { "passed" } else { "FAILED" };
            println!("{name}: {verdict} after {:.0?}", start.elapsed());
            result.err().map(|error| format!("{name}: {error:#}"))
        };
        let runs = services.iter().map(async |service| {
            describe_failure(&service.name, service.scenario.run(service, &east, &permits).await)
        });
        let gray_runs = deployments.iter_mut().map(async |deployment| {
            describe_failure(deployment.scenario.name(), gray_failures::run(deployment, &east, &north).await)
        });
        let (results, gray_results) = tokio::join!(join_all(runs), join_all(gray_runs));
        let failures: Vec<String> = results.into_iter().chain(gray_results).flatten().collect();
        let failed = failures.len();
        ensure!(failed == 0, "{failed} of {all} scenarios failed:\n{}", failures.join("\n"));
        Ok(())
    });
}

async fn deploy_services<'a>(
    east: &LabCluster,
    paths: [NetworkPath<'a>; 3],
    filter: &str,
) -> Result<Vec<TestService<'a>>> {
    let mut services = Vec::new();
    for (name, scenario) in SCENARIOS {
        for path in paths {
            let (name, port) = (format!("{name}-{}", path.name), 8_000 + u16::try_from(services.len())?);
            if name.contains(filter) {
                services.push(TestService::deploy(east, name, scenario, path, port).await?);
            }
        }
    }
    Ok(services)
}

async fn start_callers(
    lab: &LocalLab,
    east: &mut LabCluster,
    services: &[TestService<'_>],
    deployments: &[Deployment],
) -> Result<()> {
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    let markers: Vec<String> = services.iter().filter_map(TestService::marker).collect();
    let gray =
        deployments.iter().flat_map(|deployment| &deployment.services).map(|service| service.spec.name);
    let mut calls: Vec<&str> = gray.collect();
    calls.extend(names.iter().copied().chain(markers.iter().map(String::as_str)));
    for (host, caller) in (110..).zip(CALLERS) {
        let mut pod = LocalPodSpec::client(caller, caller, lab.address(1, host), 15_008).meshed();
        for (listen, service) in (18_001..).zip(&calls) {
            pod = pod.calling(service, 80, listen);
        }
        east.start_pod(pod).await?;
        wait_for_standbys(east.pod(caller)?, &names).await?;
    }
    Ok(())
}
