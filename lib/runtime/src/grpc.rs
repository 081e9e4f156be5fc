//! Serves gRPC and HTTP on the [`BoundedAcceptor`], and creates client channels to such servers.
//!
//! Every request carries these extensions: [`PeerIdentity`](crate::acceptor::PeerIdentity), [`RemoteAddr`],
//! [`ClientConnection`](crate::acceptor::ClientConnection), [`LastReadTime`] and tonic's `TcpConnectInfo`. The client
//! enforces call deadlines: it resets the stream, which drops the handler.

mod channel;
mod last_read;
mod passive_keepalive;
mod server_clock;

pub use channel::{ChannelError, DialOptions, MAX_ADDRESSES, channel, is_address, passive_channel};
pub use last_read::LastReadTime;
pub use passive_keepalive::PassiveChannel;
pub use server_clock::{fetch_server_time, fetch_unverified_time};

use crate::acceptor::{AcceptedConnection, AcceptorLimits, BoundedAcceptor, HTTP2_PREFACE, PrefaceDeadline};
use crate::guarded_stream::GuardedStream;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use tonic::transport::server::TcpConnectInfo;
use tower::{Service, ServiceExt};

/// The remote address of a request's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteAddr(pub SocketAddr);

/// The key exchange group of a request's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyExchange(pub Option<rustls::NamedGroup>);

/// The HTTP versions that a service supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HttpVersions {
    Http2,
    /// The version negotiated by ALPN, or HTTP/1.1 without ALPN.
    Negotiated,
}

/// Serves gRPC (HTTP/2 only) until shutdown, then drains. `service` is a [`tonic::service::Routes`] or a similar router.
///
/// The acceptor's configuration should offer [`sealane_trust::tls::ALPN_H2`] and nothing else.
pub async fn serve<S, B>(acceptor: BoundedAcceptor, service: S)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    acceptor.run(move |accepted| serve_connection(accepted, service.clone(), HttpVersions::Http2)).await;
}

/// Serves HTTP/1.1 and HTTP/2 until shutdown, then drains. `service` is, for example, an `axum::Router`.
pub async fn serve_http<S, B>(acceptor: BoundedAcceptor, service: S)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    acceptor.run(move |accepted| serve_connection(accepted, service.clone(), HttpVersions::Negotiated)).await;
}

async fn serve_connection<S, B>(accepted: AcceptedConnection, service: S, versions: HttpVersions)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let AcceptedConnection { stream, peer, remote, client, local, drain, limits } = accepted;
    let key_exchange = sealane_trust::post_quantum::key_exchange(stream.get_ref().1);
    let last_read = LastReadTime::now();
    let read_tracker = last_read.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let extensions = request.extensions_mut();
        extensions.insert(peer.clone());
        extensions.insert(RemoteAddr(remote));
        extensions.insert(KeyExchange(key_exchange));
        extensions.insert(client.clone());
        extensions.insert(last_read.clone());
        extensions.insert(TcpConnectInfo { local_addr: Some(local), remote_addr: Some(remote) });
        service.clone().oneshot(request)
    });
    let http2 = versions == HttpVersions::Http2
        || stream.get_ref().1.alpn_protocol() == Some(sealane_trust::tls::ALPN_H2);
    let builder = builder(&limits, http2);
    // Only HTTP/2 needs a deadline for the client's preface: HTTP/1.1 has its own timeout for each request head.
    let preface_len = if http2 { HTTP2_PREFACE } else { 0 };
    let stream = GuardedStream::new(
        GuardedStream::new(stream, read_tracker),
        PrefaceDeadline::new(preface_len, limits.handshake_timeout),
    );
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = drain.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%remote, error, "connection ended with an error");
    }
}

/// Builds a server for one fixed HTTP version. Sniffing the version would wait forever for a client that sends nothing.
fn builder(limits: &AcceptorLimits, http2: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits.keepalive)
        .keep_alive_timeout(limits.keepalive_timeout)
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(limits.header_list)
        .initial_stream_window_size(limits.stream_window)
        .initial_connection_window_size(limits.connection_window);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.keepalive_timeout)
        // hyper's minimum read buffer size is 8 KiB.
        .max_buf_size(usize::try_from(limits.header_list).unwrap_or(usize::MAX).max(8192));
    if http2 { builder.http2_only() } else { builder.http1_only() }
}

#[cfg(test)]
mod tests;
