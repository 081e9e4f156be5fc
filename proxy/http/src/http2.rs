//! Serves an HTTP/2 client connection. Each stream may go to another endpoint, over a pooled HTTP/2 connection.
//!
//! The retries are those of HTTP/1. A stream that the application refuses, or that is above the last stream of its GOAWAY,
//! reached no application.

mod body;
mod exchange;

use crate::dispatch::Dispatch;
use crate::limits::Limits;
use crate::settings;
use bytes::{Buf, Bytes};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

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
    let client = PrefixedStream { prefix: first_bytes.into(), stream: client };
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
                exchanges.push(exchange::forward(request, respond, &limits, dispatch));
                has_accepted = true;
            }
            if !has_accepted {
                return Poll::Pending;
            }
        }
    })
    .await
}

/// A stream that first yields the bytes that were read for protocol detection.
struct PrefixedStream<S> {
    prefix: Bytes,
    stream: S,
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefixedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, into);
        }
        let length = self.prefix.len().min(into.remaining());
        into.put_slice(&self.prefix[..length]);
        self.prefix.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefixedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
