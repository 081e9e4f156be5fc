//! A client's byte stream under the HTTP/2 library. It adds what the library lacks: a timeout for heads, a memory limit for the
//! unfinished heads of all connections, control over when a PING is acknowledged, and the repair of requests.

use crate::budget::{Purpose, Reservation};
use crate::codec::detect::HTTP2_PREFACE;
use crate::frame::rewriter::{FrameEdit, FrameRewriter};
use crate::frame::{self, ACK, FRAME_HEADER_BYTES, FrameHeader, PING};
use crate::limits::{Limits, PeerBucket};
use crate::repair::BlockRepairer;
use crate::repair::request::RequestRules;
use bytes::{Buf, Bytes};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Decides when the library sees a client's PING. The library acknowledges each PING at once.
pub(super) trait PingGate {
    /// Returns true if the library must not see this PING yet.
    fn hold(&mut self, payload: [u8; 8]) -> bool;

    /// The next held PING that the library may now see, and so acknowledge.
    fn poll_release(&mut self, cx: &mut Context<'_>) -> Poll<[u8; 8]>;
}

/// Holds no PING.
impl PingGate for () {
    fn hold(&mut self, _: [u8; 8]) -> bool {
        false
    }

    fn poll_release(&mut self, _: &mut Context<'_>) -> Poll<[u8; 8]> {
        Poll::Pending
    }
}

/// The payload of a valid PING that asks for an acknowledgement.
fn ping_payload(header: FrameHeader, frame: &[u8]) -> Option<[u8; 8]> {
    let is_request = header.kind == PING && header.stream == 0 && !header.has(ACK);
    frame[FRAME_HEADER_BYTES..].try_into().ok().filter(|_| is_request)
}

/// Yields the bytes that were read for protocol detection, and then those of the stream.
pub(super) struct ClientStream<S, P> {
    prefix: Bytes,
    stream: S,
    frames: FrameRewriter,
    requests: Box<BlockRepairer<RequestRules>>,
    head_timeout: Duration,
    pings: P,
    /// Present only once a read has had to wait inside the current head.
    unfinished: Option<(Pin<Box<Sleep>>, Reservation)>,
    peer: Option<PeerBucket>,
}

/// Wraps a client's connection to another HTTP/2 server of the proxy, so that the server accepts any `:authority`.
/// A request whose authority is invalid reaches that server without one.
pub fn accept_any_authority<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
) -> impl AsyncRead + AsyncWrite + Unpin {
    ClientStream::new(Vec::new(), stream, &Limits::DEFAULT, ())
}

// The gate is never pinned.
impl<S: Unpin, P> Unpin for ClientStream<S, P> {}

impl<S, P: PingGate> ClientStream<S, P> {
    pub(super) fn new(first_bytes: Vec<u8>, stream: S, limits: &Limits, pings: P) -> Self {
        ClientStream {
            prefix: first_bytes.into(),
            stream,
            frames: FrameRewriter::incoming(HTTP2_PREFACE.len(), limits),
            requests: Box::new(BlockRepairer::new(limits)),
            head_timeout: limits.head_timeout(),
            pings,
            unfinished: None,
            peer: limits.peer,
        }
    }

    /// While a read waits: ready if an unfinished head costs the connection.
    fn poll_unfinished_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        // The preface counts as part of the first head.
        if self.frames.unfinished_bytes() == 0 && self.frames.heads() > 0 {
            return Poll::Pending;
        }
        let (deadline, reservation) = self
            .unfinished
            .get_or_insert_with(|| (Box::pin(sleep(self.head_timeout)), Reservation::new(self.peer)));
        if !reservation.try_cover(self.frames.unfinished_bytes(), Purpose::Head) {
            return Poll::Ready(io::Error::other(
                "the buffer budget has no room for an unfinished HTTP/2 head",
            ));
        }
        ready!(deadline.as_mut().poll(cx));
        let message = format!("an HTTP/2 head was not complete after {} s", self.head_timeout.as_secs());
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

impl<S: AsyncRead + Unpin, P: PingGate> AsyncRead for ClientStream<S, P> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            while let Poll::Ready(payload) = this.pings.poll_release(cx) {
                this.frames.insert(&frame::encode(PING, 0, 0, &payload));
            }
            let edit = |header, head: &[u8]| match ping_payload(header, head) {
                Some(payload) if this.pings.hold(payload) => FrameEdit::Replace(Vec::new()),
                _ => this.requests.edit(header, head),
            };
            let heads = this.frames.heads();
            let read = if this.prefix.is_empty() {
                this.frames.poll_read(&mut this.stream, cx, into, edit)
            } else {
                let mut rest = &this.prefix[..];
                let read = this.frames.poll_read(&mut rest, cx, into, edit);
                let length = this.prefix.len() - rest.len();
                this.prefix.advance(length);
                read
            };
            if this.frames.heads() > heads {
                this.unfinished = None;
            }
            match read? {
                Poll::Ready(true) => return Poll::Ready(Ok(())),
                Poll::Ready(false) => {}
                Poll::Pending => return this.poll_unfinished_head(cx).map(Err),
            }
        }
    }
}

impl<S: AsyncWrite + Unpin, P> AsyncWrite for ClientStream<S, P> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{CONTINUATION, DATA, END_HEADERS, HEADERS};
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[derive(Default)]
    struct TestGate {
        held: Option<[u8; 8]>,
        is_open: bool,
    }

    impl PingGate for TestGate {
        fn hold(&mut self, payload: [u8; 8]) -> bool {
            self.held.replace(payload).is_none()
        }

        fn poll_release(&mut self, _: &mut Context<'_>) -> Poll<[u8; 8]> {
            self.held.take_if(|_| self.is_open).map_or(Poll::Pending, Poll::Ready)
        }
    }

    #[tokio::test]
    async fn held_ping_returns_between_frames_and_outside_header_blocks() {
        let (ping, ack) = (frame::encode(PING, 0, 0, b"12345678"), frame::encode(PING, ACK, 0, &[0; 8]));
        let block =
            [frame::encode(HEADERS, 0, 1, b"\x83"), frame::encode(CONTINUATION, END_HEADERS, 1, b"\x84")]
                .concat();
        let (start, data) = ([HTTP2_PREFACE, &ack].concat(), frame::encode(DATA, 0, 1, b"body"));
        let sent = [&start[..], &ping, &block, &data].concat();
        for split in 1..sent.len() {
            let ((mut client, stream), mut read) = (duplex(1024), Vec::new());
            let mut stream =
                ClientStream::new(sent[..split].to_vec(), stream, &Limits::DEFAULT, TestGate::default());
            assert!(stream.read_to_end(&mut read).now_or_never().is_none());
            assert!(!read.windows(8).any(|part| part == b"12345678"));
            stream.pings.is_open = true;
            client.write_all(&sent[split..]).await.unwrap();
            drop(client);
            stream.read_to_end(&mut read).await.unwrap();
            let orders = [[&ping[..], &block, &data], [&block, &ping, &data], [&block, &data, &ping]];
            assert!(orders.iter().any(|order| read[start.len()..] == order.concat()), "{split}");
        }
    }
}
