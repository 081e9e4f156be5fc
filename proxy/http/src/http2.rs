//! Serves an HTTP/2 client connection. Each stream may go to another endpoint, over a pooled HTTP/2 connection.
//!
//! The retries are those of HTTP/1. A stream that the application refuses, or that is above the last stream of its GOAWAY,
//! reached no application.

mod body;
mod cancellations;
mod client_stream;
mod exchange;
mod replay;

use crate::dispatch::Dispatch;
use crate::limits::Limits;
use crate::settings;
use bytes::Bytes;
use cancellations::CancellationScore;
use client_stream::ClientStream;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::poll_fn;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite};

/// Serves a connection whose first bytes were already read. `dispatch` is called for each request.
///
/// # Errors
/// Fails if the client breaks the protocol, exceeds a limit or resets its connection.
pub async fn serve<C, D>(
    client: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    dispatch: impl Fn() -> D,
) -> Result<(), h2::Error>
where
    C: AsyncRead + AsyncWrite + Unpin,
    D: Dispatch,
{
    let client = ClientStream::new(first_bytes, client);
    let cancellations = CancellationScore::default();
    let mut connection = settings::server(&limits).handshake::<_, Bytes>(client).await?;
    let mut exchanges = FuturesUnordered::new();
    poll_fn(|cx| {
        loop {
            // Poll the exchanges first, so that the connection writes all that they produce in one system call.
            while let Poll::Ready(Some(())) = exchanges.poll_next_unpin(cx) {}
            let mut has_accepted = false;
            while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                let Some((request, respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                let dispatch = dispatch();
                if dispatch.closes_connection() {
                    connection.graceful_shutdown();
                }
                exchanges.push(exchange::forward(request, respond, &limits, &cancellations, dispatch));
                has_accepted = true;
            }
            if !has_accepted {
                return Poll::Pending;
            }
        }
    })
    .await
}
