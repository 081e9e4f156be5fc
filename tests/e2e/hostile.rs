//! Misbehaving unauthenticated clients are rejected at every port, while other clients are served. The flood tests are under
//! `alone`.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::harness::{ChildProcess, LocalLab, TrafficGenerator};
use sealane_lab::faults::flood::{self, ConnectionOutcome};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, benchmark, in_lab};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The time within which a misbehaving client must be dropped on an idle machine: slightly more than any handshake timeout.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(12);

/// A port that unauthenticated clients can reach, and its process.
pub(crate) struct ExposedPort<'a> {
    pub(crate) name: &'static str,
    pub(crate) address: SocketAddr,
    pub(crate) process: &'a ChildProcess,
}

pub(crate) fn ports(pair: &ClusterPair) -> Result<Vec<ExposedPort<'_>>> {
    let server = &pair.federation.servers[0];
    let running = server.process.as_ref().context("no server")?;
    let agent = pair.west.agent.as_ref().context("no agent")?;
    let gateway = pair.west.gateway.as_ref().context("no gateway")?;
    let pod = pair.west.pod("echo-1")?;
    let sidecar = pod.sidecar.as_ref().context("no sidecar")?;
    Ok(vec![
        ExposedPort { name: "the servers' gRPC", address: server.grpc, process: running },
        ExposedPort { name: "the status API", address: server.status, process: running },
        ExposedPort { name: "the agent", address: pair.west.agent_listen(), process: agent },
        ExposedPort { name: "the gateway", address: pair.west.gateway_listen(), process: gateway },
        ExposedPort { name: "the pod's proxy", address: pod.inbound(), process: sidecar },
    ])
}

/// The plaintext metrics and probe ports, which operators keep on loopback. Excludes a sidecar's outbound port, where every
/// byte is application data.
pub(crate) fn plain_ports(pair: &ClusterPair) -> Result<Vec<ExposedPort<'_>>> {
    let server = &pair.federation.servers[0];
    let running = server.process.as_ref().context("no server")?;
    let agent = pair.west.agent.as_ref().context("no agent")?;
    let gateway = pair.west.gateway.as_ref().context("no gateway")?;
    Ok(vec![
        ExposedPort { name: "the server's metrics", address: server.metrics, process: running },
        ExposedPort { name: "the agent's admin port", address: pair.west.agent_admin(), process: agent },
        ExposedPort {
            name: "the gateway's admin port",
            address: pair.west.gateway_admin(),
            process: gateway,
        },
    ])
}

/// The source address of a misbehaving client. Each flood gets its own, because the ports of closed connections are not free
/// at once.
pub(crate) fn source_address(lab: &LocalLab, one: u8) -> IpAddr {
    lab.address(12, 66 + one).into()
}

/// Invalid inputs: bytes that match no protocol, bytes that start like TLS, and records with a false length.
fn garbage() -> Result<Vec<Vec<u8>>> {
    let random = sealane_trust::random::<2048>()?;
    Ok(vec![
        b"GET / HTTP/1.1\r\nHost: sealane\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        random.to_vec(),
        vec![0u8; 4096],
        // A handshake record that declares 16 KiB, with a ClientHello that declares 16 MiB.
        [&[22, 3, 1, 0x40, 0, 1, 0xff, 0xff, 0xff][..], &random].concat(),
        [22, 3, 1, 0, 0].repeat(400),
        vec![21, 3, 3, 0, 2, 1, 0],
    ])
}

async fn send_until_dropped(source: IpAddr, address: SocketAddr, bytes: &[u8]) -> Result<ConnectionOutcome> {
    let start = Instant::now();
    let outcome = flood::send_and_wait(source, address, bytes, WAIT_TIMEOUT).await?;
    benchmark::check_duration(&format!("rejection at {address}"), start.elapsed(), REJECTION_TIMEOUT)?;
    Ok(outcome)
}

/// Checks that a port closes connections that send garbage, after at most `max_bytes` of response, and those that send too
/// slowly.
async fn is_rejected(
    source: IpAddr,
    port: ExposedPort<'_>,
    garbage: Result<Vec<Vec<u8>>>,
    max_bytes: usize,
) -> Result<()> {
    for bytes in garbage? {
        let ending = send_until_dropped(source, port.address, &bytes).await?;
        let prefix = &bytes[..bytes.len().min(12)];
        let is_good = matches!(ending, ConnectionOutcome::Closed(said) if said <= max_bytes);
        ensure!(is_good, "{}: {prefix:?}: {ending:?}", port.name);
    }
    // The start of a ClientHello, sent at one byte per second.
    let hello = [22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];
    let took = flood::send_slowly(source, port.address, &hello, WAIT_TIMEOUT).await;
    let took = took.with_context(|| format!("{} keeps a slow client", port.name))?;
    benchmark::check_duration(
        &format!("rejection of a slow client by {}", port.name),
        took,
        REJECTION_TIMEOUT,
    )
}

#[test]
fn garbage_and_slow_clients_are_rejected_at_every_port() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        let source = source_address(lab, 0);
        // Test all ports concurrently, because most of the time is spent waiting for timeouts.
        let encrypted = ports(&pair)?.into_iter().map(|port| is_rejected(source, port, garbage(), 64));
        // Skip the first two garbage samples, because they are valid input for a plain HTTP port.
        let for_http = || garbage().map(|mut all| all.split_off(2));
        let plain = plain_ports(&pair)?.into_iter().map(|port| is_rejected(source, port, for_http(), 512));
        try_join_all(encrypted.chain(plain)).await?;
        let tally = traffic.stop_when_conclusive().await;
        ensure!(tally.failed == 0, "{tally:?}");
        ensure!(pair.west.exited_processes().is_empty() && pair.east.exited_processes().is_empty());
        Ok(())
    });
}

/// A client that stalls in the middle of a TLS record is dropped, also behind a gateway.
#[test]
fn every_proxy_drops_a_client_that_stalls_mid_record() {
    in_lab(async |lab| {
        let pair = ClusterPair::new(lab, 1).await?;
        let hello = flood::client_hello("p80.echo.shop.svc.clusterset.local")?;
        let half = [&hello[..], &[23, 3, 3, 0x10, 0], &[7; 200]].concat();
        let proxies = [pair.west.gateway_listen(), pair.west.pod("echo-1")?.inbound()];
        for address in proxies {
            let ending = send_until_dropped(source_address(lab, 0), address, &half).await?;
            ensure!(matches!(ending, ConnectionOutcome::Closed(1..)), "{address}: {ending:?}");
        }
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}

/// A proxy connects to its application before the caller has authenticated, but only for a limited number of unauthenticated
/// callers.
#[test]
fn preauth_connections_to_the_application_are_limited() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let pod = pair.west.pod_mut("echo-1")?;
        pod.kill_app()?;
        let port = pod.spec.app.context("it has an application")?;
        let listener = tokio::net::TcpListener::bind((pod.spec.address, port)).await?;
        let sidecar = pod.inbound();
        let hello = flood::client_hello("p80.echo.shop.svc.clusterset.local")?;
        let mut silent = Vec::new();
        for _ in 0..50 {
            let mut stream = flood::connect_from(source_address(lab, 0), sidecar).await?;
            stream.write_all(&hello).await?;
            stream.read_exact(&mut [0u8; 5]).await.context("the proxy does not answer")?;
            silent.push(stream);
        }
        let mut reached = vec![tokio::time::timeout(WAIT_TIMEOUT, listener.accept()).await??];
        while let Ok(accepted) = tokio::time::timeout(Duration::from_millis(500), listener.accept()).await {
            reached.push(accepted?);
        }
        ensure!((1..=3).contains(&reached.len()), "{} strangers reached the application", reached.len());
        drop((listener, reached));
        pair.west.pod_mut("echo-1")?.start_app().await?;
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}
