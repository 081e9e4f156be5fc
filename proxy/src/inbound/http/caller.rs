//! The caller's connection on an inbound HTTP port: byte counts, dead peer detection, stream migration and the close.

use crate::io::byte_count::ByteCounters;
use crate::io::dead_peer::DeadPeerDetector;
use crate::io::linger::end_on_drop;
use crate::io::relay::final_flush::{CloseKind, FinalFlush};
use crate::io::tcp_stream::{PeerStream, poll_read_filled};
use futures::future::try_join;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, copy, sink};
use tokio::time::sleep;

/// How long a closed connection waits for the caller's close, once the caller has received everything.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The caller's stream. The HTTP server and [`CallerStream::supervise`] share it within one task.
pub(super) struct CallerStream<'a, S> {
    state: Mutex<CallerState<'a, S>>,
    traffic: &'a ByteCounters,
    /// A plaintext connection counts the caller's bytes as sent, and an mTLS connection as received.
    is_plaintext: bool,
}

struct CallerState<'a, S> {
    stream: &'a mut S,
    /// Whether a read waits for data.
    is_reading: bool,
}

impl<'a, S: PeerStream> CallerStream<'a, S> {
    pub(super) fn new(stream: &'a mut S, traffic: &'a ByteCounters, is_plaintext: bool) -> Self {
        CallerStream { state: Mutex::new(CallerState { stream, is_reading: false }), traffic, is_plaintext }
    }

    fn state(&self) -> MutexGuard<'_, CallerState<'a, S>> {
        // Ignore poisoning: a panic also ends the only task that takes this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The bytes transferred so far in each direction.
    pub(super) fn transferred(&self) -> (u64, u64) {
        self.traffic.totals()
    }

    /// Runs `work`, and keeps the stream going while `work` does not read it.
    ///
    /// # Errors
    /// Fails if the caller is dead, or resets a stream that is not being read.
    pub(super) async fn supervise<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        let (mut work, mut dead_peer) = (pin!(work), pin!(DeadPeerDetector::new()));
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            let CallerState { stream, is_reading } = &mut *self.state();
            if let Poll::Ready(error) = stream.poll_idle(!*is_reading, cx) {
                return Poll::Ready(Err(error));
            }
            if !*is_reading {
                dead_peer.as_mut().keep_active();
            }
            let fault = dead_peer.as_mut().poll_fault(self.transferred(), [stream.descriptor(), None], cx);
            fault.map(|(_, fault)| Err(fault.into()))
        })
        .await
    }

    /// Delivers the written data, and then closes or resets the stream. What the caller still sends is discarded.
    pub(super) async fn close(&self, kind: CloseKind) {
        let (mut reader, mut writer, mut discarded) = (self, self, sink());
        let discard = copy(&mut reader, &mut discarded);
        if kind == CloseKind::Graceful {
            tokio::select! {
                biased;
                _ = try_join(writer.shutdown(), discard) => {}
                () = async { self.final_flush(kind).await; sleep(LINGER_TIMEOUT).await } => {}
            }
            self.state().stream.descriptor().iter().for_each(end_on_drop);
        } else {
            // Yield, so that a session can first write the response that accepts this stream.
            tokio::task::yield_now().await;
            tokio::select! {
                () = self.final_flush(kind) => {}
                () = async { drop(discard.await); pending().await } => {}
            }
            self.state().stream.abort();
        }
    }

    /// Waits until the caller has received all written data, or cannot receive it.
    async fn final_flush(&self, kind: CloseKind) {
        let mut flush = FinalFlush::new(kind);
        poll_fn(|cx| {
            let stream = &mut *self.state().stream;
            let is_written =
                Pin::new(&mut *stream).poll_flush(cx).is_ready() && stream.poll_sent(cx).is_ready();
            let written = if is_written { Poll::Ready(()) } else { Poll::Pending };
            // Pass no byte counts: discarded data is no progress.
            flush.poll_done(written, (0, 0), stream.descriptor(), cx)
        })
        .await;
    }
}

impl<S: PeerStream> AsyncRead for &CallerStream<'_, S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (mut state, room) = (self.state(), into.remaining());
        let read = poll_read_filled(Pin::new(&mut *state.stream), cx, into);
        state.is_reading = read.is_pending();
        ready!(read)?;
        match room - into.remaining() {
            0 if room > 0 => self.traffic.peer_eof(),
            length if self.is_plaintext => self.traffic.sent(length),
            length => self.traffic.received(length),
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: PeerStream> AsyncWrite for &CallerStream<'_, S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut *self.state().stream).poll_write(cx, bytes))?;
        match self.is_plaintext {
            true => self.traffic.received(length),
            false => self.traffic.sent(length),
        }
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.state().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.state().stream).poll_shutdown(cx)
    }
}
