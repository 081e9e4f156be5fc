//! The stream of an outbound HTTP client: a socket, or anything else that carries bytes.

use crate::io::linger;
use crate::io::tcp_stream::ServerStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A client's connection. An empty write must send nothing, and on a socket it fails if the client is gone.
pub(crate) trait ClientTransport: AsyncRead + AsyncWrite + Unpin + Send {
    /// Makes dropping the stream abort it, so that a truncated response does not look complete.
    fn reset_on_drop(&mut self);

    /// Makes dropping the stream close it gracefully.
    fn end_on_drop(&mut self);

    /// The socket, if it carries the client's bytes as they are. An upgraded connection then holds no buffer while it is idle.
    fn as_socket(&mut self) -> Option<&mut TcpStream>;
}

impl ClientTransport for TcpStream {
    fn reset_on_drop(&mut self) {
        linger::reset_on_drop(self);
    }

    fn end_on_drop(&mut self) {
        linger::end_on_drop(self);
    }

    fn as_socket(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }
}

impl ClientTransport for ServerStream {
    fn reset_on_drop(&mut self) {
        linger::reset_on_drop(self.get_ref().0.socket());
    }

    fn end_on_drop(&mut self) {
        linger::end_on_drop(self.get_ref().0.socket());
    }

    fn as_socket(&mut self) -> Option<&mut TcpStream> {
        None
    }
}
