//! Serves an HTTP/2 client connection. Each stream may go to another endpoint, over a pooled HTTP/2 connection.
//!
//! [`steps`](crate::steps) has the order in which a request is handled. A stream that the application refuses, or that is above
//! the last stream of its GOAWAY, reached no application.

mod body;
mod cancellations;
mod client_stream;
mod edit;
mod exchange;
mod grpc_retry;
mod mirror;
mod replay;
mod wake;

use crate::dispatch::Dispatch;
use crate::filter::RequestFilter;
use crate::limits::Limits;
use crate::settings;
use crate::write_batch::BatchedStream;
use bytes::Bytes;
use cancellations::CancellationScore;
use client_stream::ClientStream;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::poll_fn;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite};
use wake::PartWaker;

pub(crate) use mirror::forward_mirror;

/// How often one poll of the task alternates between the streams and the connection, before other tasks get their turn.
const MAX_ROUNDS: usize = 4;

/// Serves a connection whose first bytes were already read. `filters` and `dispatch` are called for each request.
///
/// # Errors
/// Fails if the client breaks the protocol, exceeds a limit or resets its connection.
pub async fn serve<C, F, D>(
    client: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error>
where
    C: AsyncRead + AsyncWrite + Unpin,
    F: RequestFilter<D>,
    D: Dispatch,
{
    let client = BatchedStream::new(ClientStream::new(first_bytes, client, &limits, ()));
    let cancellations = CancellationScore::default();
    let mut connection = settings::server(&limits).handshake::<_, Bytes>(client).await?;
    let mut exchanges = FuturesUnordered::new();
    let (exchanges_waker, connection_waker) = (PartWaker::new(), PartWaker::new());
    poll_fn(|task| {
        exchanges_waker.unregister();
        connection_waker.unregister();
        for _ in 0..MAX_ROUNDS {
            // Poll the exchanges first, so that the connection writes all that they produce in one system call.
            if let Some(mut cx) = exchanges_waker.take_wake() {
                while let Poll::Ready(Some(())) = exchanges.poll_next_unpin(&mut cx) {}
            }
            let Some(mut cx) = connection_waker.take_wake() else { continue };
            while let Poll::Ready(accepted) = connection.poll_accept(&mut cx) {
                let Some((request, mut respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                let dispatch = dispatch();
                if dispatch.closes_connection() {
                    connection.graceful_shutdown();
                }
                if dispatch.admit().is_err() {
                    respond.send_reset(h2::Reason::REFUSED_STREAM);
                    continue;
                }
                exchanges.push(exchange::forward(
                    request,
                    respond,
                    &limits,
                    &cancellations,
                    filters(),
                    dispatch,
                ));
                exchanges_waker.wake();
            }
        }
        exchanges_waker.register(task);
        connection_waker.register(task);
        Poll::Pending
    })
    .await
}
