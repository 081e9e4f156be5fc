//! Test applications: a server, and clients that send requests in a loop and count failures.
//!
//! Invariant: a connection gets one attempt, and every failure is counted. Its name lookup also gets one attempt, if the
//! pod's resolver is configured that way. A DNS query gets one attempt too, except where the node may have lost it:
//!
//! - It was sent from a recently used source port. Conntrack sends it to the previous backend, even if that pod has ended.
//! - It was refused. When kube-proxy replaces an nftables verdict map, a packet in transit can miss it and be rejected. A
//!   backend that is gone still causes failures: retries reach it too, and ICMP rate limits turn its refusals into timeouts.
//!
//! Such a query is retried from a new port, as resolvers do, and the retry is counted and logged. Failures before the first
//! success do not count, because names take a moment to propagate.

mod count;
mod health;
mod ports;

pub use count::{RequestCounts, failures};
pub use health::{PATH, healthy};

use anyhow::{Context, Result, bail, ensure};
use count::{RequestCounter, RequestSuccess};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use ports::SourcePorts;
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// The timeout for one request, including name resolution.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for the answer to one DNS query over UDP.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often a client prints its counts.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum response size, in bytes.
const MAX_RESPONSE_BYTES: usize = 1024;
/// The description of a DNS query that got an ICMP port unreachable.
const REFUSAL: &str = "a refusal";

/// Answers every connection with a line, until the process is killed. Ignores SIGTERM, because a terminating application
/// must keep serving until its clients have the endpoint update.
///
/// # Errors
/// Fails if it cannot listen.
pub async fn serve(listen: SocketAddr, text: String) -> Result<()> {
    let listener = TcpListener::bind(listen).await.with_context(|| format!("can not listen on {listen}"))?;
    let line = format!("{text}\n");
    loop {
        // Ignore clients that disconnected before the accept.
        let Ok((mut stream, _)) = listener.accept().await else { continue };
        let line = line.clone();
        tokio::spawn(async move { timeout(REQUEST_TIMEOUT, stream.write_all(line.as_bytes())).await });
    }
}

/// The request that a client repeats.
#[derive(Debug, Clone)]
pub enum TrafficRequest {
    /// A new connection to `HOST:PORT`, whose response must have the expected prefix.
    Call {
        /// The target address. Its name is resolved for each request.
        target: String,
        /// The expected prefix of the response.
        expected: String,
    },
    /// A DNS query from an ephemeral port.
    Resolve {
        /// The DNS server's address.
        server: SocketAddr,
        /// The encoded query.
        packet: Vec<u8>,
        /// The source ports used so far.
        ports: SourcePorts,
    },
}

impl TrafficRequest {
    /// A query for the A record of a name.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn resolve(server: SocketAddr, name: &str) -> Result<Self> {
        let mut question = Message::new(0x5ea1, MessageType::Query, OpCode::Query);
        question.add_query(Query::query(Name::from_ascii(name).context("no name")?, RecordType::A));
        let packet = question.to_vec().context("no question")?;
        Ok(TrafficRequest::Resolve { server, packet, ports: SourcePorts::default() })
    }

    /// Sends one request.
    async fn once(self) -> Result<RequestSuccess> {
        match self {
            TrafficRequest::Call { target, expected } => {
                connection(&target, &expected).await.map(|()| RequestSuccess::FirstAttempt)
            }
            TrafficRequest::Resolve { server, packet, ports } => {
                resolve_with_retry(server, &packet, &ports).await
            }
        }
    }
}

async fn resolve_with_retry(
    server: SocketAddr,
    packet: &[u8],
    ports: &SourcePorts,
) -> Result<RequestSuccess> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    let port = socket.local_addr()?.port();
    let before = ports.record_use(port);
    let Some(lost) = query_dns(socket, server, packet).await? else {
        return Ok(RequestSuccess::FirstAttempt);
    };
    let first = match before {
        Some(ago) => format!("{lost} to port {port}, used {} ms before", ago.as_millis()),
        None => format!("{lost} to port {port}, which was new"),
    };
    ensure!(before.is_some() || lost == REFUSAL, "{first}");
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    ports.record_use(socket.local_addr()?.port());
    match query_dns(socket, server, packet).await? {
        None => Ok(RequestSuccess::Retried(first)),
        Some(lost) => bail!("{first}; {lost} to the second attempt"),
    }
}

/// Starts a request every period without waiting for earlier ones, and prints the results.
///
/// # Errors
/// Fails if stdout cannot be written.
pub async fn repeat(request: TrafficRequest, period: Duration) -> Result<()> {
    let (mut begin, mut report) = (interval(period), interval(REPORT_INTERVAL));
    // After a stall, do not send the missed requests in a burst.
    begin.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut in_flight = JoinSet::new();
    let mut counter = RequestCounter::default();
    loop {
        tokio::select! {
            _ = begin.tick() => {
                let request = request.clone();
                in_flight.spawn(async move {
                    let begun = Instant::now();
                    let done = timeout(REQUEST_TIMEOUT, request.once()).await;
                    let done = done.unwrap_or_else(|_| Err(anyhow::anyhow!("nothing within {REQUEST_TIMEOUT:?}")));
                    (begun.elapsed(), done)
                });
            }
            Some(ended) = in_flight.join_next() => {
                let (took, done) = ended.context("a request panicked")?;
                if let Some(line) = counter.add(took, done) {
                    print(&line)?;
                }
            }
            _ = report.tick() => print(&counter.line())?,
        }
    }
}

fn print(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("can not print")
}

async fn connection(target: &str, expected: &str) -> Result<()> {
    let stream = TcpStream::connect(target).await.context("can not connect")?;
    let mut text = String::new();
    stream.take(MAX_RESPONSE_BYTES as u64).read_to_string(&mut text).await.context("can not read")?;
    ensure!(text.starts_with(expected), "the answer is {text:?}");
    Ok(())
}

/// Sends a DNS query. Returns a description if there was no answer. A wrong answer is an error.
async fn query_dns(socket: UdpSocket, server: SocketAddr, packet: &[u8]) -> Result<Option<&'static str>> {
    socket.connect(server).await.context("can not connect")?;
    socket.send(packet).await.context("can not ask")?;
    let mut buffer = [0; MAX_RESPONSE_BYTES];
    let length = match timeout(DATAGRAM_TIMEOUT, socket.recv(&mut buffer)).await {
        Err(_) => return Ok(Some("no answer")),
        // `ConnectionRefused` on a UDP socket means an ICMP port unreachable.
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Ok(Some(REFUSAL)),
        Ok(received) => received.context("can not receive")?,
    };
    let message = Message::from_vec(&buffer[..length]).context("not to be read")?;
    let code = message.metadata.response_code;
    ensure!(code == ResponseCode::NoError && !message.answers.is_empty(), "{code}, {:?}", message.answers);
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refused_query_is_retried_once_and_then_fails() {
        // A socket that is connected to itself keeps its port, and the kernel refuses all other senders.
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let closed = reservation.local_addr().unwrap();
        reservation.connect(closed).await.unwrap();
        let request = TrafficRequest::resolve(closed, "echo.shop.svc.clusterset.local.").unwrap();
        let error = request.once().await.err().unwrap().to_string();
        assert!(error.ends_with("which was new; a refusal to the second attempt"), "{error}");
    }
}
