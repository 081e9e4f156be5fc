//! The transport of an outbound connection.

use hyper_util::client::legacy::connect::{Connected, Connection};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// An outbound connection, direct or through a forward proxy.
#[derive(Debug)]
pub enum EgressStream {
    /// TCP, direct or tunnelled through a proxy.
    Plain(TcpStream),
    /// A tunnel inside a TLS connection to the proxy.
    Tls(Box<TlsStream<TcpStream>>),
}

impl EgressStream {
    /// The underlying TCP socket.
    #[must_use]
    pub fn tcp(&self) -> &TcpStream {
        match self {
            EgressStream::Plain(stream) => stream,
            EgressStream::Tls(stream) => stream.get_ref().0,
        }
    }
}

impl AsyncRead for EgressStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            EgressStream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            EgressStream::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for EgressStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            EgressStream::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            EgressStream::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            EgressStream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            EgressStream::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            EgressStream::Plain(stream) => stream.is_write_vectored(),
            EgressStream::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            EgressStream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            EgressStream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            EgressStream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            EgressStream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

impl Connection for EgressStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
