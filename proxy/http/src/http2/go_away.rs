//! A GOAWAY that tells the client which of its open streams no application has processed.
//!
//! The HTTP/2 library's own GOAWAY counts every stream that it has read as processed. The C core of gRPC repeats a call only if it
//! is above the last stream of a GOAWAY, and not after `REFUSED_STREAM` alone.
//!
//! Invariant: once the last stream is chosen, no higher one is delivered.

use crate::frame::{self, GOAWAY, TOO_MANY_PINGS};
use bytes::{Buf, Bytes};
use h2::Reason;
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How many unprocessed streams are remembered. Older ones count as processed.
const MAX_UNPROCESSED_STREAMS: usize = 1024;

pub(super) enum GoAwayReason {
    ServerGone,
    /// A gRPC client then doubles its keepalive time.
    TooManyPings,
}

/// Which streams of a client connection were delivered.
#[derive(Default)]
pub(super) struct GoAway {
    deliveries: Mutex<Deliveries>,
    last_stream: OnceLock<(u32, GoAwayReason)>,
}

#[derive(Default)]
struct Deliveries {
    highest: u32,
    /// The delivered streams that every application has refused.
    unprocessed: BTreeSet<u32>,
}

impl GoAway {
    fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        // Ignore poisoning: a panic also ends the connection's task.
        self.deliveries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_sent(&self) -> bool {
        self.last_stream.get().is_some()
    }

    /// Records that a stream goes to an application; false if the client was told that it will not.
    pub(super) fn try_deliver(&self, stream: u32) -> bool {
        let mut deliveries = self.deliveries();
        deliveries.highest = deliveries.highest.max(stream);
        deliveries.unprocessed.remove(&stream);
        self.last_stream.get().is_none_or(|(last, _)| stream <= *last)
    }

    pub(super) fn record_unprocessed(&self, stream: u32) {
        let unprocessed = &mut self.deliveries().unprocessed;
        unprocessed.insert(stream);
        if unprocessed.len() > MAX_UNPROCESSED_STREAMS {
            unprocessed.pop_first();
        }
    }

    /// Sends the frame with the library's next write. The client closes the connection after its remaining streams.
    pub(super) fn send(&self, reason: GoAwayReason) {
        let Deliveries { highest, unprocessed } = &*self.deliveries();
        let mut streams = (1..=*highest).rev().step_by(2);
        self.last_stream
            .get_or_init(|| (streams.find(|stream| !unprocessed.contains(stream)).unwrap_or(0), reason));
    }
}

/// The stream directly under the HTTP/2 library. It inserts the GOAWAY where the library has flushed, which is between frames.
pub(super) struct GoAwayWriter<'a, S> {
    stream: S,
    /// `None` once the frame is encoded.
    go_away: Option<&'a GoAway>,
    unwritten: Bytes,
    is_between_frames: bool,
}

impl<'a, S: AsyncWrite + Unpin> GoAwayWriter<'a, S> {
    pub(super) fn new(stream: S, go_away: &'a GoAway) -> Self {
        GoAwayWriter { stream, go_away: Some(go_away), unwritten: Bytes::new(), is_between_frames: false }
    }

    /// Ready when no GOAWAY has to be written now.
    fn poll_insert(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_between_frames
            && let Some((last, reason)) = self.go_away.and_then(|go_away| go_away.last_stream.get())
        {
            let (code, debug_data) = match reason {
                GoAwayReason::ServerGone => (Reason::NO_ERROR, ""),
                GoAwayReason::TooManyPings => (Reason::ENHANCE_YOUR_CALM, TOO_MANY_PINGS),
            };
            let payload =
                [&last.to_be_bytes(), &u32::from(code).to_be_bytes(), debug_data.as_bytes()].concat();
            self.unwritten = frame::encode(GOAWAY, 0, 0, &payload).into();
            self.go_away = None;
        }
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.unwritten.advance(length),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GoAwayWriter<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GoAwayWriter<'_, S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_insert(cx))?;
        self.is_between_frames = false;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_between_frames = true;
        ready!(self.poll_insert(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
