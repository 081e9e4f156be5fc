//! The end of a relay with one broken side: the final flush towards the other side.

use super::app_stream::AppStream;
use super::final_flush::{CloseKind, FinalFlush, follows_fin};
use super::{DownloadState, PlainEof, RelayError, RelaySide, ReplayBuffer, UploadState};
use crate::io::byte_count::ByteCounters;
use crate::io::linger::end_on_drop;
use crate::io::tcp_stream::{MAX_PLAINTEXT_CHUNK, PeerStream};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// While a dead side's remaining data is flushed, the live side's data is read and discarded. This is the maximum number of
/// such reads before the flush is polled again.
const DISCARDS_PER_POLL: usize = 16;

/// Handles a dead application socket: forwards to the peer the data that the application had sent. That data often explains
/// the failure, such as a response to a request that the application did not finish reading.
///
/// # Errors
/// Returns `broken`, unless the application closed gracefully and missed no data.
pub(super) async fn flush_to_peer(
    plain: &mut impl AppStream,
    tls: &mut impl PeerStream,
    (up, down): (&mut UploadState, &DownloadState),
    traffic: &ByteCounters,
    broken: RelayError,
) -> Result<(), RelayError> {
    let has_fin = follows_fin(&broken.source) || matches!(up, UploadState::Closing | UploadState::Done);
    let eof = if has_fin { PlainEof::Genuine } else { PlainEof::Reset };
    let mut flush =
        FinalFlush::new(if has_fin && !down.is_blocked() { CloseKind::Graceful } else { CloseKind::Aborted });
    let (mut is_forwarding, mut is_discarding) = (true, true);
    let mut replay = ReplayBuffer::none();
    // Yield, so that the HTTP/2 session's task can write its pending frames, including the response that accepts this
    // stream.
    tokio::task::yield_now().await;
    poll_fn(|cx| {
        if is_discarding {
            let discarded = poll_discard(&mut flush, cx, |cx| {
                let n = ready!(Pin::new(&mut *tls).poll_fill_buf(cx))?.len();
                Pin::new(&mut *tls).consume(n);
                Poll::Ready(Ok(n))
            });
            is_discarding = discarded?.is_pending();
        }
        if is_forwarding {
            match up.poll(plain, tls, traffic, (&mut replay, eof), cx) {
                Poll::Ready(Err(RelayError { side: RelaySide::Tls, source, .. })) => {
                    return Poll::Ready(Err(source));
                }
                forwarded => is_forwarding = forwarded.is_pending(),
            }
        }
        let is_written =
            !is_forwarding && Pin::new(&mut *tls).poll_flush(cx)?.is_ready() && tls.poll_sent(cx).is_ready();
        let written = if is_written { Poll::Ready(()) } else { Poll::Pending };
        flush.poll_done(written, traffic.totals(), tls.descriptor(), cx).map(Ok)
    })
    .await
    .unwrap_or_else(|_: io::Error| flush.abort());
    // Abort the TLS side even if the application closed gracefully: the peer proxy has already received the end of the
    // stream, and the abort makes it release the connection too.
    tls.abort();
    if flush.close() == CloseKind::Graceful { Ok(()) } else { Err(broken) }
}

/// The peer's side is dead. Forwards the data already received to the application.
///
/// # Errors
/// Returns the cause, unless the peer closed gracefully and missed no data.
pub(super) async fn flush_to_application(
    plain: &mut impl AppStream,
    tls: &mut impl PeerStream,
    (up, down): (&UploadState, &mut DownloadState),
    traffic: &ByteCounters,
    mut broken: RelayError,
) -> Result<(), RelayError> {
    let has_fin = follows_fin(&broken.source) || matches!(down, DownloadState::Closing | DownloadState::Done);
    let is_whole =
        has_fin && !matches!(up, UploadState::Writing(_)) && !matches!(down, DownloadState::Failed);
    let mut flush = FinalFlush::new(if is_whole { CloseKind::Graceful } else { CloseKind::Aborted });
    let mut is_discarding = true;
    poll_fn(|cx| {
        let written = match down.poll(plain, tls, traffic, false, cx) {
            Poll::Ready(Err(RelayError { side: RelaySide::Plain, source, .. })) => {
                return Poll::Ready(Err(source));
            }
            Poll::Ready(Err(read)) => {
                // Prefer the read error: it may carry a TLS alert, which is more informative than a failed write.
                broken = read;
                flush.abort();
                Poll::Ready(())
            }
            forwarded => forwarded.map(drop),
        };
        // Discard the application's data only after it has received a response. Until then, its data may still be replayed
        // to another peer.
        if is_discarding && traffic.totals().1 > 0 {
            let discarded = poll_discard(&mut flush, cx, |cx| {
                plain
                    .poll_read_chunk(MAX_PLAINTEXT_CHUNK, cx)
                    .map_ok(|read| read.map_or(0, |filled| filled.rest().len()))
            });
            is_discarding = discarded?.is_pending();
        }
        flush.poll_done(written, traffic.totals(), Some(plain.socket().as_fd()), cx).map(Ok)
    })
    .await
    .unwrap_or_else(|_: io::Error| flush.abort());
    if flush.close() == CloseKind::Aborted {
        return Err(broken);
    }
    end_on_drop(plain.socket());
    Ok(())
}

/// Discards what the connection's surviving side sends after the other side died. `read` returns the number of bytes that it
/// consumed. Ready at EOF.
fn poll_discard(
    flush: &mut FinalFlush,
    cx: &mut Context<'_>,
    mut read: impl FnMut(&mut Context<'_>) -> Poll<io::Result<usize>>,
) -> Poll<io::Result<()>> {
    for _ in 0..DISCARDS_PER_POLL {
        if ready!(read(cx))? == 0 {
            return Poll::Ready(Ok(()));
        }
        flush.abort();
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}
