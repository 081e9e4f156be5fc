//! The side of a relay that faces an application: a socket, or the TLS stream of an ingress's client or of an exit's host.

use crate::io::tcp_stream::{ClientStream, FilledBuffer, PooledBuffer, ServerStream, poll_read_pooled};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncWrite};
use tokio::net::TcpStream;

/// An application's stream, on a socket of its own.
pub(crate) trait AppStream: AsyncWrite + Unpin + Send {
    /// Whether closing the socket ends the stream cleanly, without a shutdown.
    const ENDS_WITH_SOCKET: bool;

    /// The socket under the stream.
    fn socket(&self) -> &TcpStream;

    /// Reads up to `max_len` bytes. It takes a buffer only once there is data. `None` at EOF.
    fn poll_read_chunk(
        &mut self,
        max_len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<FilledBuffer>>>;
}

impl AppStream for TcpStream {
    const ENDS_WITH_SOCKET: bool = true;

    fn socket(&self) -> &TcpStream {
        self
    }

    fn poll_read_chunk(
        &mut self,
        max_len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<FilledBuffer>>> {
        poll_read_pooled(self, max_len, cx)
    }
}

impl AppStream for ServerStream {
    const ENDS_WITH_SOCKET: bool = false;

    fn socket(&self) -> &TcpStream {
        self.get_ref().0.socket()
    }

    fn poll_read_chunk(
        &mut self,
        max_len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<FilledBuffer>>> {
        poll_read_decrypted(self, max_len, cx)
    }
}

impl AppStream for ClientStream {
    const ENDS_WITH_SOCKET: bool = false;

    fn socket(&self) -> &TcpStream {
        self.get_ref().0.socket()
    }

    fn poll_read_chunk(
        &mut self,
        max_len: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<FilledBuffer>>> {
        poll_read_decrypted(self, max_len, cx)
    }
}

fn poll_read_decrypted(
    stream: &mut (impl AsyncBufRead + Unpin),
    max_len: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Option<FilledBuffer>>> {
    let chunk = ready!(Pin::new(&mut *stream).poll_fill_buf(cx))?;
    let mut buffer = PooledBuffer::take();
    let n = chunk.len().min(max_len).min(buffer.len());
    buffer[..n].copy_from_slice(&chunk[..n]);
    Pin::new(stream).consume(n);
    Poll::Ready(Ok((n > 0).then(|| FilledBuffer::new(buffer, n))))
}
