//! Pods, gateways and clients that the HTTP tests share.

use anyhow::{Result, ensure};
use sealane_demo::harness::http::{self, KeepAliveConnection};
use sealane_demo::harness::{
    ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPod, LocalPodSpec, inspect,
    wait,
};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::third_party::grpc::{EchoClient, EchoServer};
use std::net::SocketAddr;
use std::path::Path;

/// The port of every echo server.
pub(super) const APP_PORT: u16 = 8080;

/// Starts a federation server, the cluster `east` for the caller, and the cluster `west` with a gateway.
pub(super) async fn start_clusters(lab: &LocalLab) -> Result<(LocalFederation, LabCluster, LabCluster)> {
    let federation = LocalFederation::of(lab, 1).await?;
    let (east, west) = tokio::try_join!(
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()),
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
    )?;
    Ok((federation, east, west))
}

/// Starts the meshed pod `caller`, with an outbound listener for port 80 of each service.
pub(super) async fn start_caller(lab: &LocalLab, site: &mut LabCluster, services: &[&str]) -> Result<()> {
    let mut pod =
        LocalPodSpec::client("caller", "caller", lab.address(site.spec().block, 110), 15_008).meshed();
    for (listen, service) in (18_001..).zip(services) {
        pod = pod.calling(service, 80, listen);
    }
    site.start_pod(pod).await
}

/// The spec of the pod `SERVICE-NUMBER`, whose application the test starts itself.
pub(super) fn server_pod(lab: &LocalLab, site: &LabCluster, service: &str, number: u8) -> LocalPodSpec {
    let address = lab.address(site.spec().block, 100 + number);
    LocalPodSpec::client(&format!("{service}-{number}"), service, address, 15_008)
}

/// Starts a pod with an echo server that responds with the pod's name, and adds it to a service.
pub(super) async fn start_echo_pod(
    site: &mut LabCluster,
    service: &str,
    pod: LocalPodSpec,
) -> Result<EchoServer> {
    let name = pod.name.clone();
    let server = EchoServer::start((pod.address, APP_PORT).into(), &name)?;
    site.start_pod(pod).await?;
    site.add_endpoint(service, &name, APP_PORT)?;
    Ok(server)
}

/// Writes a Service with the HTTP port 80, and exports it.
pub(super) fn export(site: &LabCluster, service: &str) -> Result<()> {
    site.serve("shop", service, 80)?;
    site.export("shop", service)
}

/// Starts a gateway of this `sealane` binary, at an address that the cluster's agent has as a `--gateway`.
pub(super) async fn start_gateway(
    site: &LabCluster,
    sealane: &Path,
    address: SocketAddr,
) -> Result<ChildProcess> {
    let token = site.workload_token("gateway", &["--gateway"]).await?;
    let (state, admin) = (token.with_extension("state"), SocketAddr::new(address.ip(), 15_100));
    let (token, state) = (token.to_string_lossy(), state.to_string_lossy());
    let (inbound, admin_text) = (address.to_string(), admin.to_string());
    let files = ["proxy", "--role", "gateway", "--dir", &state, "--token-file", &token];
    let arguments = [&files[..], &["--inbound", &inbound, "--admin", &admin_text]].concat();
    let name = format!("{}-gateway-{}", site.name(), address.ip());
    let mut process = site.launcher().of(sealane).start(&name, &arguments)?;
    process.ready().await?;
    let is_ready = async || Ok(http::get(admin, "/readyz").await?.status == 200);
    wait::until_true(&format!("{name} is ready"), WAIT_TIMEOUT, is_ready).await?;
    Ok(process)
}

/// Waits until an echo service responds to the caller. Returns the caller's listen address for it.
pub(super) async fn wait_until_callable(caller: &LocalPod, service: &str) -> Result<SocketAddr> {
    let address = caller.calls(&format!("shop/{service}:80"))?;
    let responds = async || Ok(http::get(address, "/").await?.status == 200);
    wait::until_true(&format!("{service} responds"), WAIT_TIMEOUT, responds).await?;
    Ok(address)
}

/// Waits until the caller's sidecar has counted this many requests, which proves that it handled them as HTTP.
pub(super) async fn check_requests_counted(caller: &LocalPod, sent: u64) -> Result<()> {
    wait::until_true("the caller's sidecar has counted the requests", WAIT_TIMEOUT, async || {
        let counted = inspect::requests_total(caller.admin).await?;
        ensure!(counted >= sent, "it counted {counted} of {sent}");
        Ok(true)
    })
    .await?;
    Ok(())
}

/// One client connection to an echo service.
pub(super) enum Connection {
    Http1(KeepAliveConnection),
    Grpc(EchoClient),
}

impl Connection {
    pub(super) const PROTOCOLS: [&str; 2] = ["HTTP/1.1", "gRPC"];

    /// Opens one connection of each protocol.
    pub(super) async fn open_both(address: SocketAddr) -> Result<[Self; 2]> {
        let http1 = KeepAliveConnection::open(address).await?;
        Ok([Connection::Http1(http1), Connection::Grpc(EchoClient::connect(address).await?)])
    }

    pub(super) fn protocol(&self) -> &'static str {
        match self {
            Connection::Http1(_) => Self::PROTOCOLS[0],
            Connection::Grpc(_) => Self::PROTOCOLS[1],
        }
    }

    /// Sends one request, and returns the name of the pod that responded.
    pub(super) async fn request(&mut self) -> Result<String> {
        match self {
            Connection::Http1(connection) => {
                let response = connection.get_with_marker("http-mesh").await?;
                let body = String::from_utf8(response.body)?;
                ensure!(response.status == 200, "status {}: {body}", response.status);
                Ok(body)
            }
            Connection::Grpc(client) => client.unary(b"http-mesh").await,
        }
    }
}
