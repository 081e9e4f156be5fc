//! Forwards the pod's captured DNS queries to the nameserver that they were sent to, and learns from the responses.
//!
//! Invariants: no query or response is changed, cached or refused. The proxy knows an address before the application does.

use super::Resolver;
use crate::io::byte_count::ByteCounters;
use sealane_capture::dns_redirect::DnsRedirect;
use sealane_runtime::dns::transport::{MAX_DATAGRAM_BYTES, forward_udp, udp_socket};
use sealane_runtime::dns::{DnsResponse, ResponseObserver};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Twice the time after which the C library retries.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of unanswered queries to one nameserver. The oldest is dropped, so that a silent zone blocks no other.
const MAX_PENDING_QUERIES: usize = 512;

/// Binds a listener for each nameserver, and returns the future that serves them.
///
/// A failure does not stop the proxy: a worker listens also in pods whose queries are not captured.
pub(crate) fn start(resolver: &Arc<Resolver>) -> impl Future<Output = ()> + use<> {
    let mut forwarders = Vec::new();
    for DnsRedirect { nameserver, listener } in DnsRedirect::all(&resolver.conf) {
        match bind(listener) {
            Ok(socket) => forwarders.push(serve(Arc::clone(resolver), socket, nameserver)),
            Err(error) => {
                tracing::warn!(%listener, %nameserver, %error, "cannot listen for captured DNS queries")
            }
        }
    }
    async { drop(futures::future::join_all(forwarders).await) }
}

/// With `SO_REUSEADDR`, the newest socket gets all datagrams. So a new worker takes over from one that drains.
pub(crate) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = udp_socket(address)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

pub(super) async fn serve(resolver: Arc<Resolver>, socket: UdpSocket, nameserver: SocketAddr) {
    let (socket, mut buffer) = (Arc::new(socket), vec![0; MAX_DATAGRAM_BYTES]);
    let mut pending = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        pending.retain(|task| !task.is_finished());
        if pending.len() >= MAX_PENDING_QUERIES
            && let Some(oldest) = pending.pop_front()
        {
            oldest.abort();
        }
        let (resolver, socket, query) =
            (Arc::clone(&resolver), Arc::clone(&socket), buffer[..length].to_vec());
        pending.push_back(tokio::spawn(async move {
            let forward = async {
                let response =
                    timeout(FORWARD_TIMEOUT, forward_udp(nameserver, resolver.mark, &query)).await??;
                resolver.has_captured.store(true, Ordering::Relaxed);
                learn(&resolver, &response);
                socket.send_to(&response, from).await
            };
            if let Err(error) = forward.await {
                tracing::debug!(%nameserver, %error, "cannot forward a DNS query");
            }
        }));
    }
}

/// Forwards DNS over TCP until the nameserver closes the connection. It buffers one response, of at most 64 KiB.
pub(crate) async fn forward_tcp(
    resolver: &Resolver,
    client: &mut TcpStream,
    nameserver: &mut TcpStream,
    traffic: &ByteCounters,
) -> io::Result<()> {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), nameserver.split());
    let queries = async {
        let mut buffer = [0; 512];
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            to_server.write_all(&buffer[..length]).await?;
            traffic.sent(length);
        }
        to_server.shutdown().await?;
        std::future::pending::<io::Result<()>>().await
    };
    let responses = async {
        loop {
            let length = match from_server.read_u16().await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return io::Result::Ok(()),
                length => length?,
            };
            let mut message = length.to_be_bytes().to_vec();
            message.resize(2 + usize::from(length), 0);
            from_server.read_exact(&mut message[2..]).await?;
            learn(resolver, &message[2..]);
            to_client.write_all(&message).await?;
            traffic.received(message.len());
        }
    };
    tokio::select! {
        result = queries => result,
        result = responses => result,
    }
}

fn learn(resolver: &Resolver, response: &[u8]) {
    if let Some(response) = DnsResponse::decode(response) {
        resolver.known.observe(&response);
    }
}
