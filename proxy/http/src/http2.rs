//! Serves an HTTP/2 client connection. Each stream may go to another endpoint, over one of the client's upstream connections.
//!
//! [`steps`](crate::steps) has the order in which a request is handled. A stream that the application refuses, or that is above
//! the last stream of its GOAWAY, reached no application.

mod body;
mod client_stream;
mod edit;
mod exchange;
mod go_away;
mod grpc_message;
mod grpc_retry;
mod held_pings;
mod mirror;
mod reachability;
mod replay;
pub(crate) mod subrequest;

use crate::dispatch::Dispatch;
use crate::filter::RequestFilter;
use crate::idle::{ClosePolicy, IdleTimer};
use crate::limits::Limits;
use crate::pool::http1::ClientId;
use crate::settings;
use crate::wake::PartWaker;
use crate::write_batch::BatchedStream;
use bytes::Bytes;
use client_stream::ClientStream;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use go_away::{GoAway, GoAwayReason, GoAwayWriter};
use held_pings::HeldPings;
use reachability::Admission;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

pub use crate::client_pools::ClientPools;
pub use crate::pool::http2::IsolationPermit;
pub use client_stream::accept_any_authority;
pub(crate) use mirror::forward_mirror;
pub use reachability::Reachability;

/// How often one poll of the task alternates between the streams and the connection, before other tasks get their turn.
const MAX_ROUNDS: usize = 4;
/// How long the streams of a closed connection may take to report their outcomes.
const REPORT_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a public client without requests may take to acknowledge a GOAWAY, and to read its last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the streams of one client connection share.
struct ClientConnection<'a> {
    limits: Limits,
    pools: ClientPools,
    /// `None` if the connection stays open while its destination has no server.
    destination: Option<&'a dyn Reachability>,
    go_away: GoAway,
    /// Present for a public client. It identifies the client in the pools of HTTP/1 backends.
    edge_id: Option<ClientId>,
}

impl<'a> ClientConnection<'a> {
    fn new(limits: Limits, destination: Option<&'a dyn Reachability>) -> Self {
        ClientConnection {
            limits,
            pools: if limits.edge.is_some() {
                ClientPools::shared(limits)
            } else {
                ClientPools::isolated(limits)
            },
            edge_id: limits.edge.map(|_| ClientId::next()),
            destination,
            go_away: GoAway::default(),
        }
    }
}

/// Serves a connection whose first bytes were already read. `filters` and `dispatch` are called for each request.
///
/// # Errors
/// Fails if the client breaks the protocol, exceeds a limit or resets its connection.
pub async fn serve<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    stream: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error> {
    serve_streams(stream, first_bytes, &ClientConnection::new(limits, None), (), filters, dispatch).await
}

/// Like [`serve`], for a public client.
pub(crate) async fn serve_edge<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    stream: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    close: impl ClosePolicy,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error> {
    serve_streams(stream, first_bytes, &ClientConnection::new(limits, None), close, filters, dispatch).await
}

/// Like [`serve`], but a gRPC client has a connection only while `destination` has a server.
///
/// # Errors
/// As for [`serve`].
pub async fn serve_while_reachable<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    stream: &mut C,
    mut first_bytes: Vec<u8>,
    limits: Limits,
    destination: &dyn Reachability,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error> {
    let mut client = ClientConnection::new(limits, Some(destination));
    if destination.is_in_doubt() {
        match reachability::admit(stream, &mut first_bytes, destination, &client.pools).await {
            Admission::Reachable => {}
            Admission::EarlyRequest => client.destination = None,
            Admission::Close => return Ok(()),
        }
    }
    serve_streams(stream, first_bytes, &client, (), filters, dispatch).await
}

async fn serve_streams<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    stream: &mut C,
    first_bytes: Vec<u8>,
    client: &ClientConnection<'_>,
    mut close: impl ClosePolicy,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error> {
    let stream = ClientStream::new(first_bytes, stream, &client.limits, HeldPings::new(&client.pools));
    let stream = GoAwayWriter::new(BatchedStream::new(stream), &client.go_away);
    let mut connection = settings::server(&client.limits).handshake::<_, Bytes>(stream).await?;
    let mut exchanges = FuturesUnordered::new();
    let (exchanges_waker, connection_waker) = (PartWaker::new(), PartWaker::new());
    let (mut is_closing, mut closing) = (false, IdleTimer::default());
    let ended = poll_fn(|task| {
        exchanges_waker.unregister();
        connection_waker.unregister();
        for _ in 0..MAX_ROUNDS {
            // Poll the exchanges first, so that the connection writes all that they produce in one system call.
            if let Some(mut cx) = exchanges_waker.take_wake() {
                while let Poll::Ready(Some(())) = exchanges.poll_next_unpin(&mut cx) {}
            }
            let Some(mut cx) = connection_waker.take_wake() else { continue };
            if client.pools.has_too_many_pings() {
                client.go_away.send(GoAwayReason::TooManyPings);
            }
            while let Poll::Ready(accepted) = connection.poll_accept(&mut cx) {
                let Some((request, mut respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                if client.go_away.is_sent() {
                    respond.send_reset(h2::Reason::REFUSED_STREAM);
                    continue;
                }
                close.on_request();
                closing.reset();
                let dispatch = dispatch();
                // WebSockets last, and a browser opens no other connection when they have taken all streams of this one.
                let is_crowded =
                    client.edge_id.is_some() && exchanges.len() >= client.limits.max_streams as usize / 2;
                if dispatch.closes_connection() || is_crowded && exchange::is_websocket(&request) {
                    connection.graceful_shutdown();
                }
                if dispatch.admit().is_err() {
                    respond.send_reset(h2::Reason::REFUSED_STREAM);
                    continue;
                }
                exchanges.push(exchange::forward(request, respond, client, filters(), dispatch));
                exchanges_waker.wake();
            }
        }
        if !is_closing && close.poll_close(exchanges.is_empty(), task).is_ready() {
            is_closing = true;
            connection.graceful_shutdown();
            connection_waker.wake();
        }
        if is_closing && exchanges.is_empty() && closing.poll_expired(Some(CLOSE_TIMEOUT), task).is_ready() {
            return Poll::Ready(Ok(()));
        }
        exchanges_waker.register(task);
        connection_waker.register(task);
        Poll::Pending
    })
    .await;
    if client.pools.has_unresponsive_server() {
        // The client's keepalive has timed out. Let the streams see their end, so that they report the server.
        drop(connection);
        let _ = timeout(REPORT_TIMEOUT, exchanges.count()).await;
    }
    ended
}
