//! The UDP and TCP server around [`respond`].
//!
//! Resource limits: UDP holds no state, because each datagram is answered before the next is read, and a response that would
//! block is dropped. TCP has a total and a per-source connection limit. Each connection handles one request at a time, with
//! read and write timeouts.

use super::message::{DnsTransport, MAX_REQUEST_BYTES, respond};
use super::metrics::DnsMetrics;
use super::zone::DnsZone;
use sealane_runtime::acceptor;
use sealane_runtime::monotonic_clock::now_ms;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The number of tasks that answer UDP queries on one address. An answer takes microseconds, so two tasks keep up with any
/// cluster.
const UDP_READER_TASKS: usize = 2;
/// The maximum number of DNS connections over TCP. Further ones are closed immediately.
const MAX_CONNECTIONS: usize = 256;
/// The maximum number of DNS connections over TCP from one IP address. It keeps one pod from using up all connections.
const MAX_CONNECTIONS_PER_SOURCE: usize = 32;
/// How long to wait for the next complete request on a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long writing a response may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after `accept` or `recv` fails.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// With port 0, how often to try for a port that is free for both UDP and TCP.
const MAX_BIND_ATTEMPTS: usize = 16;

/// The UDP and TCP sockets of one listen address.
#[derive(Debug)]
pub struct DnsSockets {
    udp: UdpSocket,
    tcp: TcpListener,
    address: SocketAddr,
}

/// The state from which queries are answered.
#[derive(Debug, Clone)]
pub struct DnsServer {
    /// The DNS zone; `None` until it is loaded.
    pub zone: watch::Receiver<Option<Arc<DnsZone>>>,
    /// The DNS query counters.
    pub metrics: Arc<DnsMetrics>,
}

impl DnsSockets {
    /// Binds both sockets. With port 0, picks a port that is free for both.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let mut tries = MAX_BIND_ATTEMPTS;
        loop {
            let tcp = acceptor::bind(address)?;
            let bound = tcp.local_addr()?;
            match UdpSocket::bind(bound).await {
                Ok(udp) => return Ok(DnsSockets { udp, tcp, address: bound }),
                Err(error) if address.port() != 0 || tries == 0 => {
                    return Err(acceptor::explain_bind_error(bound, error));
                }
                Err(_) => tries -= 1,
            }
        }
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Serves until stopped. Requests in flight are completed.
pub async fn serve(sockets: DnsSockets, server: DnsServer, stop: CancellationToken) {
    let DnsSockets { udp, tcp, .. } = sockets;
    let udp = Arc::new(udp);
    let tasks = TaskTracker::new();
    for _ in 0..UDP_READER_TASKS {
        tasks.spawn(serve_udp(udp.clone(), server.clone(), stop.clone()));
    }
    accept(tcp, server, &tasks, stop).await;
    tasks.close();
    tasks.wait().await;
}

impl DnsServer {
    fn respond(&self, packet: &[u8], transport: DnsTransport) -> Option<Vec<u8>> {
        let zone = self.zone.borrow().clone();
        let Some(reply) = respond(packet, zone.as_deref(), transport, rand::random()) else {
            self.metrics.dropped.inc();
            return None;
        };
        self.metrics.count(transport, reply.kind, reply.code);
        if let Some(service) = reply.unknown_service {
            self.metrics.unknown_services.count(service, now_ms());
        }
        Some(reply.bytes)
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, server: DnsServer, stop: CancellationToken) {
    let mut buffer = vec![0; MAX_REQUEST_BYTES];
    loop {
        let received = tokio::select! {
            () = stop.cancelled() => return,
            received = socket.recv_from(&mut buffer) => received,
        };
        match received {
            Ok((length, from)) => {
                if let Some(reply) = server.respond(&buffer[..length], DnsTransport::Udp)
                    && let Err(error) = socket.try_send_to(&reply, from)
                {
                    // Drop the UDP response; the DNS client will retry.
                    tracing::debug!(%error, %from, "cannot send a DNS response");
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot receive a DNS datagram");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn accept(listener: TcpListener, server: DnsServer, tasks: &TaskTracker, stop: CancellationToken) {
    let limiter = DnsConnectionLimiter::default();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                let Some(permit) = limiter.try_acquire(from.ip()) else {
                    server.metrics.refused.inc();
                    continue;
                };
                let (server, stop) = (server.clone(), stop.clone());
                tasks.spawn(async move {
                    let _place = permit;
                    if let Err(error) = serve_connection(stream, &server, IDLE_TIMEOUT, &stop).await {
                        tracing::debug!(%error, %from, "a DNS connection ended with an error");
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Answers requests in sequence (RFC 7766) until the client closes, idles out, or sends an unanswerable packet.
async fn serve_connection(
    mut stream: TcpStream,
    server: &DnsServer,
    idle: Duration,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        let read = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            read = tokio::time::timeout(idle, read(&mut stream, &mut buffer)) => read,
        };
        match read {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) | Err(_) => return Ok(()),
            Ok(Err(error)) => return Err(error),
        }
        let Some(reply) = server.respond(&buffer, DnsTransport::Tcp) else { return Ok(()) };
        let length = u16::try_from(reply.len()).map_err(io::Error::other)?;
        let framed = [&length.to_be_bytes(), reply.as_slice()].concat();
        tokio::time::timeout(WRITE_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

/// Reads one request. Returns false at end of stream or if the request is too large.
async fn read(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<bool> {
    let length = match stream.read_u16().await {
        Ok(length) => usize::from(length),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        Err(error) => return Err(error),
    };
    if length > MAX_REQUEST_BYTES {
        return Ok(false);
    }
    buffer.resize(length, 0);
    stream.read_exact(buffer).await?;
    Ok(true)
}

/// Counts open connections per source address.
#[derive(Debug, Clone, Default)]
struct DnsConnectionLimiter(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// The permit of one connection, released on drop.
#[derive(Debug)]
struct DnsConnectionPermit {
    limiter: DnsConnectionLimiter,
    source: IpAddr,
}

impl DnsConnectionLimiter {
    fn try_acquire(&self, source: IpAddr) -> Option<DnsConnectionPermit> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all: usize = counts.values().sum();
        let own = counts.get(&source).copied().unwrap_or_default();
        if all >= MAX_CONNECTIONS || own >= MAX_CONNECTIONS_PER_SOURCE {
            return None;
        }
        counts.insert(source, own + 1);
        Some(DnsConnectionPermit { limiter: self.clone(), source })
    }
}

impl Drop for DnsConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock().unwrap_or_else(PoisonError::into_inner);
        match counts.get_mut(&self.source) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.source)),
        }
    }
}

#[cfg(test)]
mod tests;
