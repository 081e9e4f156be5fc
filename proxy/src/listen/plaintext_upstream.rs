//! A plaintext connection that carries HTTP requests: to the pod's application, or to an outside host.

use crate::connections::ConnectionGuard;
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::plaintext::PlaintextStream;
use crate::io::tcp_stream::{PeerStream, poll_read_filled};
use crate::telemetry::metrics::ConnectionResult;
use sealane_http::{ProxyError, UpstreamStream};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Dropping it before its shutdown resets it.
pub(crate) struct PlaintextUpstream {
    stream: PlaintextStream,
    /// Its own entry in the connection log, if it has one.
    record: Option<ConnectionGuard>,
}

impl PlaintextUpstream {
    pub(crate) fn new(stream: TcpStream, record: Option<ConnectionGuard>) -> Self {
        reset_on_drop(&stream);
        PlaintextUpstream { stream: PlaintextStream::new(stream), record }
    }
}

impl Drop for PlaintextUpstream {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            record.end(ConnectionResult::Closed, "");
        }
    }
}

impl UpstreamStream for PlaintextUpstream {
    fn is_accepted(&self) -> bool {
        true
    }

    fn refusal(&self) -> Option<ProxyError> {
        None
    }

    fn is_reusable(&mut self) -> bool {
        true
    }

    fn round_trip(&self) -> Duration {
        Duration::ZERO
    }

    fn poll_blocked(&mut self, _: &mut Context<'_>) {}
}

impl AsyncBufRead for PlaintextUpstream {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        Pin::new(&mut self.get_mut().stream).poll_fill_buf(cx)
    }

    fn consume(mut self: Pin<&mut Self>, length: usize) {
        self.record.iter().for_each(|record| record.traffic().received(length));
        Pin::new(&mut self.stream).consume(length);
    }
}

impl AsyncRead for PlaintextUpstream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        poll_read_filled(self, cx, into)
    }
}

impl AsyncWrite for PlaintextUpstream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.record.iter().for_each(|record| record.traffic().sent(written));
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        self.stream.descriptor().inspect(end_on_drop);
        Poll::Ready(Ok(()))
    }
}
