//! A stream wrapper whose reads can fail for other reasons than socket errors, such as a deadline.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Intercepts the reads of a stream and may fail them.
pub(crate) trait ReadGuard {
    /// Reads from the stream, or returns the error that ends it.
    fn read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;
}

/// A stream whose reads go through a `ReadGuard`, which may fail them, for example at a deadline.
pub(crate) struct GuardedStream<S, G> {
    stream: S,
    guard: G,
}

impl<S, G> GuardedStream<S, G> {
    pub(crate) fn new(stream: S, guard: G) -> Self {
        GuardedStream { stream, guard }
    }
}

impl<S: AsyncRead + Unpin, G: ReadGuard + Unpin> AsyncRead for GuardedStream<S, G> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let GuardedStream { stream, guard } = self.get_mut();
        guard.read(Pin::new(stream), cx, into)
    }
}

impl<S: AsyncWrite + Unpin, G: Unpin> AsyncWrite for GuardedStream<S, G> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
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
