//! Measures a meshed sidecar's memory in a cluster with few and with many local Services, of which it calls ten.
//!
//! The calls go to cluster IPs, and an nftables rule redirects them to the sidecar. That rule turns on connection tracking,
//! which slows down all traffic of the network namespace. So this load must run last.

use super::backend::{BenchBackend, response_buffer};
use super::figure::RepeatedMeasurement;
use super::{IDLE_SETTLE_DELAY, ProxyPrograms, Repetition, load, namespace};
use crate::report::ReportTable;
use crate::{growth, usage};
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalPodSpec, inspect, manifests, wait,
};
use std::net::Ipv4Addr;
use std::time::Duration;

/// The numbers of Services in the small and in the large cluster.
const SERVICE_COUNTS: [u16; 2] = [100, 10_000];
const CALLED_SERVICES: u16 = 10;
const REQUESTS_PER_SERVICE: u64 = 100;
/// The range of the cluster IPs.
const SERVICE_CIDR: &str = "10.96.0.0/16";
const SERVICE_PORT: u16 = 80;
const APP_PORT: u16 = 8080;
const CAPTURE_PORT: u16 = 15_001;
/// The timeout for a Service to respond, and for the sidecar's metrics.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The memory of the calling sidecar, in MiB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SidecarMemory {
    resident: f64,
    anonymous: f64,
}

pub(super) fn redirect_cluster_ips() -> Result<()> {
    namespace::route_to_loopback(SERVICE_CIDR)?;
    namespace::redirect(SERVICE_CIDR, SERVICE_PORT, CAPTURE_PORT)
}

/// Measures both cluster sizes, each with new processes.
pub(super) async fn measure(programs: &ProxyPrograms) -> Result<[SidecarMemory; 2]> {
    let [few, many] = SERVICE_COUNTS;
    Ok([
        measure_cluster(programs, few).await.with_context(|| format!("with {few} Services"))?,
        measure_cluster(programs, many).await.with_context(|| format!("with {many} Services"))?,
    ])
}

async fn measure_cluster(programs: &ProxyPrograms, services: u16) -> Result<SidecarMemory> {
    let lab = programs.new_lab()?;
    let federation = LocalFederation::of(&lab, 1).await?;
    let spec =
        LabClusterSpec { proxy_binary: Some(programs.proxy.clone()), ..LabClusterSpec::new("east", 1) };
    let mut site = LabCluster::enrol(&federation, &lab, spec).await?;
    let server = LocalPodSpec::client("echo-1", "echo", lab.address(9, 10), 15_008).meshed();
    let _backend = BenchBackend::start((server.address, APP_PORT).into())?;
    // Write the manifests while the agent is down, so that it reads them once.
    site.kill_agent();
    let called = write_services(&site, services, &server)?;
    site.start_agent().await?;
    site.start_pod(server).await?;
    let mut client = LocalPodSpec::client("client", "client", lab.address(8, 10), 15_008).meshed();
    client.options = vec!["--capture".to_owned(), format!("127.0.0.1:{CAPTURE_PORT}")];
    site.start_pod(client).await?;

    // Nothing listens at a cluster IP, so a response proves that the sidecar found the Service.
    let mut connections = Vec::new();
    for cluster_ip in called {
        let entry = (cluster_ip, SERVICE_PORT).into();
        let responds = async || load::request_once(entry).await.map(Some);
        wait::until(&format!("{entry} responds"), READY_TIMEOUT, responds).await?;
        let mut stream = load::open(entry).await?;
        for _ in 0..REQUESTS_PER_SERVICE {
            load::round_trip(&mut stream, &mut response_buffer()).await?;
        }
        connections.push(stream);
    }
    tokio::time::sleep(IDLE_SETTLE_DELAY).await;
    let client = site.pod("client")?;
    let sidecar = client.sidecar.as_ref().context("the sidecar ended")?;
    let (resident, anonymous) = (sidecar.resident()?, usage::own_memory(sidecar.id())?);

    let counted = inspect::requests_total(client.admin).await?;
    let sent = u64::from(CALLED_SERVICES) * REQUESTS_PER_SERVICE;
    ensure!(counted >= sent, "sealane_proxy_requests_total is {counted} after {sent} requests");
    let sessions = inspect::metric(client.admin, "sealane_proxy_sessions_total", &[]).await?;
    ensure!(sessions > 0, "the sidecar opened no mTLS session");
    Ok(SidecarMemory { resident: resident as f64 / MEBIBYTE, anonymous: anonymous as f64 / MEBIBYTE })
}

/// Writes the Services, each with one endpoint. Returns the cluster IPs of those whose endpoint is `server`.
fn write_services(site: &LabCluster, count: u16, server: &LocalPodSpec) -> Result<Vec<Ipv4Addr>> {
    let mut called = Vec::new();
    for number in 1..=count {
        let [high, low] = number.to_be_bytes();
        let (name, cluster_ip) = (format!("web-{number}"), Ipv4Addr::new(10, 96, high, low));
        let slice = if number.is_multiple_of(count / CALLED_SERVICES) {
            called.push(cluster_ip);
            manifests::slice(site.name(), "shop", &name, &server.name, server.address, APP_PORT)
        } else {
            growth::slice(&name, Ipv4Addr::new(10, 100, high, low))
        };
        let service = manifests::service("shop", &name, SERVICE_PORT);
        site.apply(&name, &format!("{service}  clusterIP: {cluster_ip}\n---\n{slice}"))?;
    }
    Ok(called)
}

/// The median of a value over the repetitions.
fn median(found: &[Repetition], of: impl Fn([SidecarMemory; 2]) -> f64) -> Option<String> {
    let values: Vec<f64> = found.iter().filter_map(|repetition| repetition.services.map(&of)).collect();
    RepeatedMeasurement::median(&values).map(|median| median.to_string())
}

/// The report line that compares both cluster sizes, if the load ran.
pub(super) fn goal(found: &[Repetition]) -> Option<String> {
    let ratio = median(found, |[few, many]| many.anonymous / few.anonymous)?;
    let growth = median(found, |[few, many]| many.anonymous - few.anonymous)?;
    let [few, many] = SERVICE_COUNTS;
    Some(format!(
        "Sealane HTTP, a sidecar's own memory with {many} local Services: x {ratio} of that with {few}, {growth} MiB more \
         (goal: at most 1 MiB more)"
    ))
}

/// The table of both cluster sizes, if the load ran.
pub(super) fn table(found: &[Repetition]) -> Option<ReportTable> {
    let row = |at: usize| {
        let (anonymous, resident) = (median(found, |m| m[at].anonymous)?, median(found, |m| m[at].resident)?);
        Some(vec![SERVICE_COUNTS[at].to_string(), anonymous, resident])
    };
    let caption = format!("Sealane HTTP, a sidecar that calls {CALLED_SERVICES} local Services; in MiB");
    let columns = ["local Services", "own (anonymous)", "resident"];
    Some(ReportTable { rows: vec![row(0)?, row(1)?], ..ReportTable::new(&caption, &columns) })
}
