//! A timeout for the first bytes that a client sends.
//!
//! HTTP/2 keepalive starts only after the client's preface. Without this timeout, a client that completes the TLS handshake
//! and then sends nothing, or half a record, would hold its connection slot forever.

use crate::guarded_stream::ReadGuard;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Sleep;

/// The length of the HTTP/2 connection preface.
pub(crate) const HTTP2_PREFACE: usize = 24;

/// Fails a stream whose first bytes do not arrive in time.
pub(crate) struct PrefaceDeadline {
    /// How many of the client's required first bytes are still missing, and the deadline for them.
    pending: Option<(usize, Pin<Box<Sleep>>)>,
}

impl PrefaceDeadline {
    /// Requires `bytes` bytes to arrive within the given time.
    pub(crate) fn new(bytes: usize, within: Duration) -> Self {
        PrefaceDeadline { pending: (bytes > 0).then(|| (bytes, Box::pin(tokio::time::sleep(within)))) }
    }
}

impl ReadGuard for PrefaceDeadline {
    fn read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = stream.poll_read(cx, into);
        let Some((missing, deadline)) = &mut self.pending else { return read };
        if read.is_pending() && deadline.as_mut().poll(cx).is_ready() {
            let why = "timed out waiting for the client's first bytes after the TLS handshake";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
        }
        *missing = missing.saturating_sub(into.filled().len() - before);
        if *missing == 0 {
            self.pending = None;
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guarded_stream::GuardedStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test(start_paused = true)]
    async fn late_preface_fails_the_stream_but_later_idleness_does_not() {
        let within = Duration::from_millis(100);
        for (sent, breaks) in [(0, true), (23, true), (24, false), (30, false)] {
            let (mut client, server) = duplex(64);
            let mut server = GuardedStream::new(server, PrefaceDeadline::new(HTTP2_PREFACE, within));
            client.write_all(&vec![1; sent]).await.unwrap();
            let mut received = vec![0; sent];
            server.read_exact(&mut received).await.unwrap();
            let more = tokio::time::timeout(3 * within, server.read_u8()).await;
            let broke = more.map(|read| read.unwrap_err().kind());
            assert_eq!(broke.ok(), breaks.then_some(io::ErrorKind::TimedOut), "{sent} bytes");
        }
    }
}
