//! Misbehaving unauthenticated clients for tests: they send nothing, send garbage, or send far too slowly (slowloris).

use anyhow::{Context, Result};
use sealane_demo::harness::mtls_client::ALPN;
use sealane_trust::rustls::{ClientConfig, ClientConnection, RootCertStore, version};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// The connect timeout. It leaves time for two SYN retransmissions if the backlog was briefly full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects from a dedicated source address, so that per-source limits affect no other client.
///
/// # Errors
/// Fails if the connection is refused or times out.
pub async fn connect_from(source: IpAddr, target: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4().context("no socket")?;
    // No SO_REUSEADDR: with it, Linux first searches a quarter of the ephemeral ports. Once those 7,000 are taken, each bind blocks the
    // runtime for milliseconds.
    socket.bind(SocketAddr::new(source, 0)).context("can not bind the source")?;
    let connect = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(target));
    connect.await.context("not accepted in time")?.context("refused")
}

/// Opens up to `count` idle connections, a few hundred at a time. Returns the accepted ones and the counts of each error.
pub async fn half_open(
    source: IpAddr,
    target: SocketAddr,
    count: usize,
) -> (Vec<TcpStream>, BTreeMap<String, usize>) {
    let mut open = Vec::with_capacity(count);
    let mut refused = BTreeMap::new();
    let mut left = count;
    while left > 0 {
        let batch = left.min(500);
        left -= batch;
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..batch {
            tasks.spawn(connect_from(source, target));
        }
        while let Some(done) = tasks.join_next().await {
            match done.expect("connecting does not panic") {
                Ok(stream) => open.push(stream),
                Err(why) => *refused.entry(format!("{why:#}")).or_default() += 1,
            }
        }
    }
    (open, refused)
}

/// A ClientHello like a proxy's, from a client without a certificate.
///
/// # Errors
/// Fails if the server name is invalid.
pub fn client_hello(name: &str) -> Result<Vec<u8>> {
    let mut config = ClientConfig::builder_with_provider(sealane_trust::tls::provider())
        .with_protocol_versions(&[&version::TLS13])?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    let name = name.to_owned().try_into().context("bad server name")?;
    let mut bytes = Vec::new();
    ClientConnection::new(Arc::new(config), name)?.write_tls(&mut bytes)?;
    Ok(bytes)
}

/// How the peer reacted to a misbehaving client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionOutcome {
    /// The peer closed the connection after sending this many bytes.
    Closed(usize),
    /// The peer had not closed the connection when the timeout expired.
    Open,
}

/// Sends bytes, then reads until the peer closes or the timeout expires.
///
/// # Errors
/// Fails if connecting fails.
pub async fn send_and_wait(
    source: IpAddr,
    target: SocketAddr,
    bytes: &[u8],
    limit: Duration,
) -> Result<ConnectionOutcome> {
    let mut stream = connect_from(source, target).await?;
    // Ignore a write error: the peer may close the connection during the write.
    let _ = tokio::time::timeout(limit, stream.write_all(bytes)).await;
    let mut answer = Vec::new();
    match tokio::time::timeout(limit, stream.read_to_end(&mut answer)).await {
        Ok(_) => Ok(ConnectionOutcome::Closed(answer.len())),
        Err(_) => Ok(ConnectionOutcome::Open),
    }
}

/// Sends one byte per second, and returns the time until the peer closed.
///
/// # Errors
/// Fails if connecting fails, or the connection stays open beyond the limit.
pub async fn send_slowly(
    source: IpAddr,
    target: SocketAddr,
    bytes: &[u8],
    limit: Duration,
) -> Result<Duration> {
    let mut stream = connect_from(source, target).await?;
    let start = std::time::Instant::now();
    let mut byte = [0u8; 64];
    for one in bytes.iter().cycle() {
        if stream.write_all(&[*one]).await.is_err() {
            return Ok(start.elapsed());
        }
        match tokio::time::timeout(Duration::from_secs(1), stream.read(&mut byte)).await {
            Ok(Ok(0) | Err(_)) => return Ok(start.elapsed()),
            _ if start.elapsed() > limit => anyhow::bail!("still open after {limit:?}"),
            _ => {}
        }
    }
    anyhow::bail!("nothing to say")
}
