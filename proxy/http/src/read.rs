//! Reads from a client through a per-thread buffer, so that a connection holds only the bytes that it has received.

use crate::codec::detect::{Detection, MAX_DETECT_BYTES, detect};
use crate::limits::HEAD_TIMEOUT;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, timeout_at};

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

/// Reads once and discards the bytes, without a buffer of its own. Returns their number.
pub(crate) async fn discard(client: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
    poll_fn(|cx| {
        READ_BUFFER.with_borrow_mut(|space| {
            let mut space = ReadBuf::new(space);
            Pin::new(&mut *client).poll_read(cx, &mut space).map_ok(|()| space.filled().len())
        })
    })
    .await
}

/// Discards everything until the peer closes.
pub(crate) async fn discard_to_end(client: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    while discard(client).await? > 0 {}
    Ok(())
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

/// Reads a client's first bytes, at most [`MAX_DETECT_BYTES`], until its protocol is known. There is no timeout for the very
/// first byte, because pools connect long before they send.
///
/// # Errors
/// Fails if the client resets its connection, or does not finish its first line in time.
pub async fn read_protocol(client: &mut (impl AsyncRead + Unpin)) -> io::Result<(ClientProtocol, Vec<u8>)> {
    let (mut bytes, mut deadline) = (Vec::new(), None);
    loop {
        let limit = MAX_DETECT_BYTES - bytes.len();
        let read = poll_fn(|cx| poll_append(client, &mut bytes, limit, cx));
        let length = match deadline {
            None => read.await?,
            Some(deadline) => Box::pin(timeout_at(deadline, read)).await??,
        };
        let protocol = match detect(&bytes) {
            Detection::NeedMore if length > 0 => {
                deadline.get_or_insert_with(|| Instant::now() + HEAD_TIMEOUT);
                continue;
            }
            Detection::NeedMore | Detection::Opaque => ClientProtocol::Opaque,
            Detection::Http1 => ClientProtocol::Http1,
            Detection::Http2 => ClientProtocol::Http2,
        };
        return Ok((protocol, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn client_may_connect_early_but_must_finish_its_first_line() {
        let (mut client, mut proxy) = duplex(64);
        let began = Instant::now();
        let sending = async {
            sleep(10 * HEAD_TIMEOUT).await;
            client.write_all(b"GET /").await.unwrap();
        };
        let (read, ()) = tokio::join!(read_protocol(&mut proxy), sending);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 11 * HEAD_TIMEOUT.as_secs());
    }
}
