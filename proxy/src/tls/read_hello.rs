//! Reads a ClientHello from a socket, with a size limit and a timeout.

use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::tcp_stream::{Filled, Lent};
use crate::timeouts::HANDSHAKE;
use crate::tls::client_hello::{Alert, ClientHello, HelloError, MAX_HELLO, parse};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long to wait for a rejected peer to close.
const FAREWELL: Duration = Duration::from_millis(500);
/// The size of the first read, which fits a typical ClientHello.
const FIRST_READ: usize = 1024;

/// Why no ClientHello could be read from a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The bytes are not a valid ClientHello.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// It did not arrive within 5 s.
    #[error("the client did not send a complete ClientHello within 5 s")]
    TooSlow,
    /// The client closed the connection before the ClientHello was complete.
    #[error("the client closed the connection before it sent a complete ClientHello")]
    Closed,
    /// Reading from the socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    /// The metric label.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            ReadError::Hello(_) => "not_a_client_hello",
            ReadError::TooSlow => "client_hello_timeout",
            ReadError::Closed => "closed_early",
            ReadError::Io(_) => "broken",
        }
    }
}

/// A parsed ClientHello with its bytes, including any that arrived in the same read.
#[derive(Debug)]
pub(crate) struct Hello {
    /// The parsed fields.
    pub(crate) asks: ClientHello,
    /// The original bytes.
    pub(crate) bytes: Filled,
}

/// Reads a ClientHello. The buffer grows with the received data, so a slow peer costs little memory.
///
/// # Errors
/// Fails on a timeout, an early close or invalid data.
pub(crate) async fn hello(stream: &mut TcpStream) -> Result<Hello, ReadError> {
    timeout(HANDSHAKE, read(stream)).await.map_err(|_| ReadError::TooSlow)?
}

async fn read(stream: &mut TcpStream) -> Result<Hello, ReadError> {
    stream.readable().await?;
    let mut have = Vec::with_capacity(FIRST_READ);
    loop {
        if have.len() == have.capacity() {
            have.reserve(have.len().min(MAX_HELLO));
        }
        if stream.read_buf(&mut have).await? == 0 {
            return Err(ReadError::Closed);
        }
        // The parser rejects anything as large as a pooled buffer, so the copy below is complete.
        if let Some(asks) = parse(&have)? {
            let mut buffer = Lent::take();
            let n = have.len().min(buffer.len());
            buffer[..n].copy_from_slice(&have[..n]);
            return Ok(Hello { asks, bytes: Filled::new(buffer, n) });
        }
    }
}

/// Sends an unencrypted alert, and closes.
pub(crate) async fn refuse(mut stream: TcpStream, alert: Alert) {
    // Also close if the peer does not accept even the alert.
    if let Ok(Ok(())) = timeout(FAREWELL, stream.write_all(&alert.record())).await {
        // Boxed: otherwise every connection would pay for this future, and few are refused.
        Box::pin(part(stream)).await;
    }
}

/// Closes after a refusal: gracefully once the peer has closed, or by a reset after a timeout. Closing first would leave a
/// gateway on the path with a half-open connection.
pub(crate) async fn part(mut stream: TcpStream) {
    reset_on_drop(&stream);
    let closes = async {
        // Discard incoming data. Otherwise the kernel resets at once, and the alert may be lost.
        let mut rest = vec![0u8; 512];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    if let Ok(Ok(())) = timeout(FAREWELL, closes).await {
        end_on_drop(&stream);
    }
}
