//! The original destination of a redirected connection (`SO_ORIGINAL_DST`), and the passthrough to it.

use crate::connections::ConnectionGuard;
use crate::context::ProxyContext;
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::poll_on_wake::until;
use crate::io::relay::wait_client_reset;
use crate::io::splice::splice_observed;
use crate::io::tcp_stream::PooledBuffer;
use crate::telemetry::metrics::{ConnectionPath, ConnectionResult};
use crate::tls::client::connect;
use socket2::SockRef;
use std::io::{self, Read};
use std::net::SocketAddr;
use tokio::net::TcpStream;

/// The destination before the kernel's redirect; `None` if the connection was not redirected.
pub(crate) fn original_dst(stream: &TcpStream) -> Option<SocketAddr> {
    let local = stream.local_addr().ok()?;
    // A listener on `[::]` also gets IPv4 connections, with mapped addresses. The kernel stores their original destination
    // as IPv4.
    let local = SocketAddr::new(local.ip().to_canonical(), local.port());
    let socket = SockRef::from(stream);
    let original = if local.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    let original = original.ok()?.as_socket()?;
    (original != local).then_some(original)
}

/// Connects to the original destination, and forwards bytes in both directions.
pub(crate) fn forward_plain(
    context: &ProxyContext,
    stream: TcpStream,
    to: SocketAddr,
    connection: ConnectionGuard,
) -> impl Future<Output = ()> {
    forward_plain_with(context, stream, to, connection, move || connect_original(context, to))
}

/// Takes the connection that was opened for the client's SYN, or opens one.
pub(crate) async fn connect_original(context: &ProxyContext, to: SocketAddr) -> io::Result<TcpStream> {
    match context.preconnects.take(to) {
        Some(far) => Ok(far),
        None => connect(to, context.mark).await,
    }
}

/// Like [`forward_plain`], but `dial` opens the connection.
pub(crate) async fn forward_plain_with<F: Future<Output = io::Result<TcpStream>>>(
    context: &ProxyContext,
    stream: TcpStream,
    to: SocketAddr,
    connection: ConnectionGuard,
    dial: impl FnOnce() -> F,
) {
    let result = match connect_far(&stream, to, &connection, dial, |_| ()).await {
        Ok(far) => splice_plain(context, stream, far, &connection, |_| (), |_| ()).await,
        Err(error) => {
            drop(stream);
            Err(error)
        }
    };
    record_end(connection, &result);
}

/// Dials for a client. If that fails, `observer` sees the client's first bytes, and the client is reset on drop.
pub(crate) async fn connect_far<F: Future<Output = io::Result<TcpStream>>>(
    stream: &TcpStream,
    to: SocketAddr,
    connection: &ConnectionGuard,
    dial: impl FnOnce() -> F,
    observer: impl FnOnce(&[u8]),
) -> io::Result<TcpStream> {
    connection.update(|info| {
        info.upstream = Some(to.to_string());
        info.route = Some(ConnectionPath::Direct);
    });
    until(dial(), wait_client_reset(stream)).await.map_err(io::Error::other)?.inspect_err(|_| {
        reset_on_drop(stream);
        let mut buffer = PooledBuffer::take();
        if let Ok(length) = (&*SockRef::from(stream)).read(&mut buffer[..]) {
            observer(&buffer[..length]);
        }
    })
}

/// Forwards, but leaves [`record_end`] to the caller. The observers see the first bytes of the client and of the far end.
pub(crate) async fn splice_plain(
    context: &ProxyContext,
    stream: TcpStream,
    far: TcpStream,
    connection: &ConnectionGuard,
    observer: impl FnMut(&[u8]) + Send,
    far_observer: impl FnMut(&[u8]) + Send,
) -> io::Result<()> {
    let (near, far) = (stream.into_std()?, far.into_std()?);
    let passing = splice_observed(&near, &far, connection.traffic(), &context.pipes, observer, far_observer);
    let result = until(passing, connection.or_revoked(std::future::pending())).await.unwrap_or_else(Err);
    for socket in [&near, &far] {
        // Both ends are applications: neither gets a reset after a graceful close.
        if result.is_ok() { end_on_drop(socket) } else { reset_on_drop(socket) }
    }
    result
}

/// Records the result of [`splice_plain`].
pub(crate) fn record_end(connection: ConnectionGuard, result: &io::Result<()>) {
    match result {
        Ok(()) => connection.end(ConnectionResult::Closed, ""),
        Err(error) => connection.end(ConnectionResult::Failed, crate::tls::error_text(error)),
    }
}
