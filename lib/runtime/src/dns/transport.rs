//! Exchanges one query with one nameserver. The caller sets the timeout. `mark` is the `SO_MARK` of the sockets.
//!
//! Invariant: each query has its own socket and a random ID, so that a response is hard to forge.

use super::DnsResponse;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use sealane_core::net::resolv_conf::ResolvConf;
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// Nameservers truncate a longer response.
pub const MAX_DATAGRAM_BYTES: usize = 8192;
/// The UDP size that a query with EDNS offers. It avoids fragmentation.
const EDNS_PAYLOAD_BYTES: u16 = 1200;
/// A lost datagram delays a lookup by this time, instead of by the nameserver's whole timeout.
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a query over UDP, and again over TCP if the response is truncated.
pub(super) async fn exchange(
    conf: &ResolvConf,
    nameserver: SocketAddr,
    mark: Option<u32>,
    question: Query,
) -> io::Result<DnsResponse> {
    let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(question);
    if conf.edns0 {
        query.edns.insert(Edns::new()).set_max_payload(EDNS_PAYLOAD_BYTES);
    }
    if !conf.use_vc
        && let Some(response) = exchange_udp(nameserver, mark, &query).await?
    {
        return Ok(response);
    }
    exchange_tcp(nameserver, mark, &query).await
}

/// Returns `None` if the response is truncated.
async fn exchange_udp(
    nameserver: SocketAddr,
    mark: Option<u32>,
    query: &Message,
) -> io::Result<Option<DnsResponse>> {
    let (socket, bytes) = (connect_udp(nameserver, mark)?, query.to_vec().map_err(io::Error::other)?);
    loop {
        socket.send(&bytes).await?;
        let deadline = Instant::now() + RETRANSMIT_INTERVAL;
        while let Ok(datagram) = timeout_at(deadline, receive(&socket, query.metadata.id.to_be_bytes())).await
        {
            // Some nameservers truncate in the middle of a record.
            match DnsResponse::decode(&datagram?).filter(|response| !response.metadata.truncation) {
                Some(response) if !is_response_to(query, &response) => {}
                response => return Ok(response),
            }
        }
    }
}

async fn exchange_tcp(nameserver: SocketAddr, mark: Option<u32>, query: &Message) -> io::Result<DnsResponse> {
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = crate::tcp::connect(nameserver, mark).await?;
    stream.write_all(&[&length.to_be_bytes(), &bytes[..]].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    let response = DnsResponse::decode(&response).filter(|response| is_response_to(query, response));
    response.ok_or_else(|| ErrorKind::InvalidData.into())
}

/// Some nameservers omit the question from an error response.
fn is_response_to(query: &Message, response: &DnsResponse) -> bool {
    let is_error = !matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    response.metadata.id == query.metadata.id
        && (response.queries == query.queries || is_error && response.queries.is_empty())
}

/// Sends another program's query once under a new ID, and returns the response with the query's own ID.
///
/// # Errors
/// Fails if the query has no ID, or the nameserver is unreachable.
pub async fn forward_udp(nameserver: SocketAddr, mark: Option<u32>, query: &[u8]) -> io::Result<Vec<u8>> {
    let (own_id, rest) = query.split_first_chunk::<2>().ok_or(ErrorKind::InvalidInput)?;
    let (socket, id) = (connect_udp(nameserver, mark)?, rand::random::<[u8; 2]>());
    socket.send(&[&id, rest].concat()).await?;
    let mut response = receive(&socket, id).await?;
    response[..id.len()].copy_from_slice(own_id);
    Ok(response)
}

/// The next datagram with this ID.
async fn receive(socket: &UdpSocket, id: [u8; 2]) -> io::Result<Vec<u8>> {
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
    while !datagram.starts_with(&id) {
        datagram.resize(MAX_DATAGRAM_BYTES, 0);
        let length = socket.recv(&mut datagram).await?;
        datagram.truncate(length);
    }
    Ok(datagram)
}

fn connect_udp(nameserver: SocketAddr, mark: Option<u32>) -> io::Result<UdpSocket> {
    let socket = udp_socket(nameserver)?;
    crate::tcp::set_mark(&socket, mark)?;
    socket.connect(&nameserver.into())?;
    UdpSocket::from_std(socket.into())
}

/// A non-blocking UDP socket of an address's family.
///
/// # Errors
/// Fails if the kernel lacks the family, or no descriptor is free.
pub fn udp_socket(family: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(family), Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
