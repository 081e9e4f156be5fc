//! A plaintext upstream connection, to an endpoint of the proxy's own cluster that has no sidecar for it.

use crate::io::linger::reset_on_drop;
use crate::io::tcp_stream::{
    FilledBuffer, MAX_PLAINTEXT_CHUNK, PeerStream, poll_read_filled, poll_read_pooled,
};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A TCP connection to an application. It holds no buffer while it is idle.
#[derive(Debug)]
pub(crate) struct PlaintextStream {
    stream: TcpStream,
    unread: Option<FilledBuffer>,
    /// Whether either side is known to have sent a FIN.
    has_fin: bool,
}

impl PlaintextStream {
    /// Wraps a stream from which nothing was read.
    pub(crate) fn new(stream: TcpStream) -> Self {
        PlaintextStream { stream, unread: None, has_fin: false }
    }

    /// Whether an EOF follows a reset. The kernel reports a reset only once, maybe to a write, and then reads return EOF.
    fn was_reset(&self) -> bool {
        let follows_fin =
            || matches!(self.stream.take_error(), Ok(Some(e)) if e.kind() == io::ErrorKind::BrokenPipe);
        !self.has_fin && self.stream.peer_addr().is_err() && !follows_fin()
    }
}

impl PeerStream for PlaintextStream {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.stream.as_fd())
    }

    fn abort(&mut self) {
        reset_on_drop(&self.stream);
    }
}

impl AsyncBufRead for PlaintextStream {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        if this.unread.is_none() {
            this.unread = ready!(poll_read_pooled(&mut this.stream, MAX_PLAINTEXT_CHUNK, cx))?;
            if this.unread.is_none() {
                if this.was_reset() {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                this.has_fin = true;
            }
        }
        Poll::Ready(Ok(this.unread.as_ref().map_or(&[], FilledBuffer::rest)))
    }

    fn consume(mut self: Pin<&mut Self>, n: usize) {
        self.unread.take_if(|unread| unread.consume(n));
    }
}

impl AsyncRead for PlaintextStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        poll_read_filled(self, cx, into)
    }
}

impl AsyncWrite for PlaintextStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.has_fin |= written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        self.has_fin = true;
        Poll::Ready(Ok(()))
    }
}
