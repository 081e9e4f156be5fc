//! Reads from a client through a per-thread buffer, so that a connection holds only the bytes that it has received.

use crate::detect::{Detection, MAX_DETECT_BYTES, detect};
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// The most bytes of one read.
pub(crate) const MAX_READ_BYTES: usize = 60 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; MAX_READ_BYTES]);
}

/// Appends up to `limit` bytes to `buffer`, and returns how many; 0 at EOF.
pub(crate) fn poll_append(
    client: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
    limit: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    READ_BUFFER.with_borrow_mut(|space| {
        let mut space = ReadBuf::new(&mut space[..limit]);
        ready!(Pin::new(client).poll_read(cx, &mut space))?;
        buffer.extend_from_slice(space.filled());
        Poll::Ready(Ok(space.filled().len()))
    })
}

/// The protocol that a client speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// HTTP/1.0 or HTTP/1.1.
    Http1,
    /// HTTP/2 with prior knowledge.
    Http2,
    /// Anything else.
    Opaque,
}

/// Reads a client's first bytes, at most [`MAX_DETECT_BYTES`], until its protocol is known. There is no timeout, because
/// pools connect long before they send.
///
/// # Errors
/// Fails if the client resets its connection.
pub async fn read_protocol(client: &mut (impl AsyncRead + Unpin)) -> io::Result<(ClientProtocol, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        let limit = MAX_DETECT_BYTES - bytes.len();
        let is_eof = poll_fn(|cx| poll_append(client, &mut bytes, limit, cx)).await? == 0;
        let protocol = match detect(&bytes) {
            Detection::NeedMore if !is_eof => continue,
            Detection::NeedMore | Detection::Opaque => ClientProtocol::Opaque,
            Detection::Http1 => ClientProtocol::Http1,
            Detection::Http2 => ClientProtocol::Http2,
        };
        return Ok((protocol, bytes));
    }
}
