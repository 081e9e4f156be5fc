//! Queries the pod's nameservers. Each query has its own socket and a random ID, so that a response is hard to forge.

use crate::tls::client::connect;
use futures::future::{Either, select};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use sealane_capture::resolv_conf::ResolvConf;
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The timeout of a lookup, with all its search domains and retries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a query in each round over the nameservers.
const QUERY_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
/// How long to wait for the other address family once one has addresses. It allows one retry.
const TIMEOUT_AFTER_ADDRESSES: Duration = Duration::from_millis(1500);
/// How long to wait for the AAAA response once the A response has denied the name. Each search domain may take this long.
const TIMEOUT_AFTER_NXDOMAIN: Duration = Duration::from_millis(200);
/// The maximum number of concurrent lookups. Each has two sockets.
const MAX_LOOKUPS: usize = 256;
/// The maximum number of addresses that are read from one response.
const MAX_ADDRESSES: usize = 64;
/// Nameservers truncate a longer response.
pub(super) const MAX_DATAGRAM_BYTES: usize = 8192;

/// Why a name has no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error("DNS has no address for the name")]
    NotFound,
    #[error("no nameserver of resolv.conf gave an answer")]
    Unavailable,
    #[error("too many DNS lookups are in progress")]
    Overloaded,
}

// `DnsCache` keeps only the kind of an error.
impl From<ResolveError> for ErrorKind {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::NotFound => ErrorKind::NotFound,
            ResolveError::Unavailable => ErrorKind::TimedOut,
            ResolveError::Overloaded => ErrorKind::ResourceBusy,
        }
    }
}

impl From<ErrorKind> for ResolveError {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::NotFound => ResolveError::NotFound,
            ErrorKind::ResourceBusy => ResolveError::Overloaded,
            _ => ResolveError::Unavailable,
        }
    }
}

#[derive(Debug)]
pub(super) struct DnsClient {
    pub(super) conf: ResolvConf,
    mark: Option<u32>,
    lookups: Semaphore,
    /// The index of the nameserver that answered last. It is tried first, so that a silent one delays only one query.
    preferred: AtomicUsize,
}

impl DnsClient {
    pub(super) fn new(conf: ResolvConf, mark: Option<u32>) -> Self {
        DnsClient { conf, mark, lookups: Semaphore::new(MAX_LOOKUPS), preferred: AtomicUsize::new(0) }
    }

    /// The addresses of the first name in the search order that has any.
    pub(super) async fn look_up(&self, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        let _permit = self.lookups.try_acquire().map_err(|_| ResolveError::Overloaded)?;
        let search = async {
            let mut error = ResolveError::NotFound;
            for candidate in self.conf.candidates(name) {
                // A search domain may make the name too long.
                let Ok(name) = Name::from_ascii(candidate) else { continue };
                match self.query_both_families(&name).await {
                    Ok(addresses) => return Ok(addresses),
                    Err(ResolveError::NotFound) => {}
                    Err(failure) => error = failure,
                }
            }
            Err(error)
        };
        timeout(LOOKUP_TIMEOUT, search).await.unwrap_or(Err(ResolveError::Unavailable))
    }

    /// Sends the A and the AAAA query. Some firewalls drop one type, so the first response limits the wait for the second.
    async fn query_both_families(&self, name: &Name) -> Result<Vec<IpAddr>, ResolveError> {
        let v4 = Box::pin(self.query(name, RecordType::A));
        let v6 = Box::pin(self.query(name, RecordType::AAAA));
        let (first, pending, is_v4) = match select(v4, v6).await {
            Either::Left((first, pending)) => (first, pending, true),
            Either::Right((first, pending)) => (first, pending, false),
        };
        let mut found = first.as_ref().map(addresses).unwrap_or_default();
        let limit = match first.as_ref().map(|response| response.metadata.response_code) {
            // Some nameservers deny an existing name in their AAAA response (RFC 4074).
            Some(ResponseCode::NXDomain) if is_v4 => TIMEOUT_AFTER_NXDOMAIN,
            _ if found.is_empty() => LOOKUP_TIMEOUT,
            _ => TIMEOUT_AFTER_ADDRESSES,
        };
        let second = timeout(limit, pending).await;
        if let Ok(Some(response)) = &second {
            found.extend(addresses(response));
        }
        if found.is_empty() {
            let has_failed = first.is_none() || matches!(second, Ok(None));
            return Err(if has_failed { ResolveError::Unavailable } else { ResolveError::NotFound });
        }
        Ok(found)
    }

    /// The first conclusive response; `None` if all nameservers fail.
    async fn query(&self, name: &Name, kind: RecordType) -> Option<Message> {
        let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(name.clone(), kind));
        let (bytes, all) = (query.to_vec().ok()?, &self.conf.nameservers);
        let first = self.preferred.load(Ordering::Relaxed);
        for limit in QUERY_TIMEOUTS {
            for at in (first..all.len()).chain(0..first) {
                if let Ok(Ok(response)) = timeout(limit, self.exchange(all[at], &bytes)).await
                    && response.queries == query.queries
                    && matches!(
                        response.metadata.response_code,
                        ResponseCode::NoError | ResponseCode::NXDomain
                    )
                {
                    self.preferred.store(at, Ordering::Relaxed);
                    return Some(response);
                }
            }
        }
        None
    }

    /// Sends a query over UDP, and again over TCP if the response is truncated.
    async fn exchange(&self, nameserver: SocketAddr, query: &[u8]) -> io::Result<Message> {
        let response = Message::from_vec(&self.exchange_udp(nameserver, query).await?).ok();
        if let Some(response) = response.filter(|response| !response.metadata.truncation) {
            return Ok(response);
        }
        let mut stream = connect(nameserver, self.mark).await?;
        let length = u16::try_from(query.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Message::from_vec(&response).map_err(io::Error::other)
    }

    /// Sends a query under a new ID, and returns the response with the query's own ID. The caller sets the timeout.
    pub(super) async fn exchange_udp(&self, nameserver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let (own_id, rest) = query.split_first_chunk::<2>().ok_or(ErrorKind::InvalidInput)?;
        let socket = udp_socket(nameserver)?;
        if let Some(mark) = self.mark {
            socket.set_mark(mark)?;
        }
        socket.connect(&nameserver.into())?;
        let (socket, id) = (UdpSocket::from_std(socket.into())?, rand::random::<[u8; 2]>());
        socket.send(&[&id, rest].concat()).await?;
        let mut response = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            let length = socket.recv(&mut response).await?;
            if let Some(rest) = response[..length].strip_prefix(&id) {
                return Ok([own_id, rest].concat());
            }
        }
    }
}

pub(super) fn udp_socket(family: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(family), Type::DGRAM.nonblocking(), None)
}

/// The addresses of the name in a response's question. The nameserver has followed its aliases.
pub(super) fn addresses(response: &Message) -> Vec<IpAddr> {
    response
        .answers
        .iter()
        .filter_map(|record| Some(record.data.ip_addr()?.to_canonical()))
        .take(MAX_ADDRESSES)
        .collect()
}
