//! A client's byte stream under the HTTP/2 library. It adds what the library lacks: a timeout for heads, and a memory limit
//! for the unfinished heads of all connections.

use crate::budget::{Purpose, Reservation};
use crate::codec::detect::HTTP2_PREFACE;
use crate::limits::PeerBucket;
use crate::read::HEAD_TIMEOUT;
use bytes::{Buf, Bytes};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// Follows the frame boundaries in a client's bytes. The library checks the frames.
///
/// A head is anything but the payload of a DATA frame: the preface with the first frame, a header block with all its frames,
/// or another frame.
struct FrameTracker {
    header: [u8; FRAME_HEADER_BYTES],
    header_len: usize,
    /// The bytes until the next frame header.
    remaining: usize,
    /// Whether the current head ends after the remaining bytes.
    ends_head: bool,
    /// The bytes so far of the unfinished head; 0 if there is none.
    head_bytes: usize,
}

impl FrameTracker {
    fn new() -> Self {
        let (header, remaining) = ([0; FRAME_HEADER_BYTES], HTTP2_PREFACE.len());
        FrameTracker { header, header_len: 0, remaining, ends_head: false, head_bytes: 0 }
    }

    /// Takes the next bytes. Returns whether a head ended in them.
    fn advance(&mut self, mut bytes: &[u8]) -> bool {
        let mut has_ended = false;
        while !bytes.is_empty() {
            let length = if self.remaining > 0 { self.skip_payload(bytes) } else { self.read_header(bytes) };
            bytes = &bytes[length..];
            self.head_bytes += length;
            let is_data = self.header[3] == DATA;
            if self.ends_head && self.header_len == 0 && (self.remaining == 0 || is_data) {
                (self.head_bytes, has_ended) = (0, true);
            }
        }
        has_ended
    }

    fn skip_payload(&mut self, bytes: &[u8]) -> usize {
        let length = self.remaining.min(bytes.len());
        self.remaining -= length;
        length
    }

    fn read_header(&mut self, bytes: &[u8]) -> usize {
        let length = (FRAME_HEADER_BYTES - self.header_len).min(bytes.len());
        self.header[self.header_len..][..length].copy_from_slice(&bytes[..length]);
        self.header_len += length;
        if self.header_len == FRAME_HEADER_BYTES {
            let [high, middle, low, kind, flags, ..] = self.header;
            (self.header_len, self.remaining) = (0, u32::from_be_bytes([0, high, middle, low]) as usize);
            self.ends_head = !matches!(kind, HEADERS | CONTINUATION) || flags & END_HEADERS != 0;
        }
        length
    }
}

/// Yields the bytes that were read for protocol detection, and then those of the stream.
pub(super) struct ClientStream<S> {
    prefix: Bytes,
    stream: S,
    frames: FrameTracker,
    /// Present only once a read has had to wait inside the current head.
    unfinished: Option<(Pin<Box<Sleep>>, Reservation)>,
    peer: Option<PeerBucket>,
}

impl<S> ClientStream<S> {
    pub(super) fn new(first_bytes: Vec<u8>, stream: S, peer: Option<PeerBucket>) -> Self {
        ClientStream {
            prefix: first_bytes.into(),
            stream,
            frames: FrameTracker::new(),
            unfinished: None,
            peer,
        }
    }

    /// While a read waits: ready if an unfinished head costs the connection.
    fn poll_unfinished_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.frames.head_bytes == 0 {
            return Poll::Pending;
        }
        let (deadline, reservation) = self
            .unfinished
            .get_or_insert_with(|| (Box::pin(sleep(HEAD_TIMEOUT)), Reservation::new(self.peer)));
        if !reservation.try_cover(self.frames.head_bytes, Purpose::Head) {
            return Poll::Ready(io::Error::other(
                "the buffer budget has no room for an unfinished HTTP/2 head",
            ));
        }
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "an HTTP/2 head was not complete after 30 s"))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        if !self.prefix.is_empty() {
            let length = self.prefix.len().min(into.remaining());
            into.put_slice(&self.prefix[..length]);
            self.prefix.advance(length);
        } else if Pin::new(&mut self.stream).poll_read(cx, into)?.is_pending() {
            return self.poll_unfinished_head(cx).map(Err);
        }
        if self.frames.advance(&into.filled()[before..]) {
            self.unfinished = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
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
