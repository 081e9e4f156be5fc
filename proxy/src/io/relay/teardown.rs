//! The end of a relay of which one side broke: the [final flush](super::final_flush) towards the other side.

use super::final_flush::{Close, FinalFlush, follows_fin};
use super::{Broken, Down, Eof, Opening, Side, Up};
use crate::io::byte_count::Traffic;
use crate::io::linger::end_on_drop;
use crate::io::tcp_stream::{Far, PLAIN, poll_read_lent};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;

/// The maximum number of reads discarded before the other direction is polled.
const DISCARDS_PER_POLL: usize = 16;

/// The application's socket is dead. Forwards the data that it had sent, which often explains the failure: a response to a
/// request that it did not read.
///
/// # Errors
/// Returns `broken`, unless the application closed gracefully and missed no data.
pub(super) async fn flush_to_peer(
    plain: &mut TcpStream,
    tls: &mut impl Far,
    (up, down): (&mut Up, &Down),
    traffic: &Traffic,
    broken: Broken,
) -> Result<(), Broken> {
    let has_fin = follows_fin(&broken.source) || matches!(up, Up::Closing | Up::Done);
    let eof = if has_fin { Eof::Genuine } else { Eof::Reset };
    let mut flush =
        FinalFlush::new(if has_fin && !down.is_blocked() { Close::Graceful } else { Close::Aborted });
    let (mut is_forwarding, mut is_discarding) = (true, true);
    let mut opening = Opening::none();
    // Yield so that the session's task can write, including the response that accepts the stream.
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
            match up.poll(plain, tls, traffic, (&mut opening, eof), cx) {
                Poll::Ready(Err(Broken { side: Side::Tls, source, .. })) => return Poll::Ready(Err(source)),
                forwarded => is_forwarding = forwarded.is_pending(),
            }
        }
        let is_written =
            !is_forwarding && Pin::new(&mut *tls).poll_flush(cx)?.is_ready() && tls.poll_said(cx).is_ready();
        let written = if is_written { Poll::Ready(()) } else { Poll::Pending };
        flush.poll_done(written, traffic.so_far(), tls.descriptor(), cx).map(Ok)
    })
    .await
    .unwrap_or_else(|_: io::Error| flush.abort());
    // Cut the TLS side even after a graceful close: the peer has the end of the stream, and must free its side too.
    tls.cut();
    if flush.close() == Close::Graceful { Ok(()) } else { Err(broken) }
}

/// The peer's side is dead. Forwards the data already received to the application.
///
/// # Errors
/// Returns the cause, unless the peer closed gracefully and missed no data.
pub(super) async fn flush_to_application(
    plain: &mut TcpStream,
    tls: &mut impl Far,
    (up, down): (&Up, &mut Down),
    traffic: &Traffic,
    mut broken: Broken,
) -> Result<(), Broken> {
    let has_fin = follows_fin(&broken.source) || matches!(down, Down::Closing | Down::Done);
    let is_whole = has_fin && !matches!(up, Up::Writing(_)) && !matches!(down, Down::Failed);
    let mut flush = FinalFlush::new(if is_whole { Close::Graceful } else { Close::Aborted });
    let mut is_discarding = true;
    poll_fn(|cx| {
        let written = match down.poll(plain, tls, traffic, false, cx) {
            Poll::Ready(Err(Broken { side: Side::Plain, source, .. })) => return Poll::Ready(Err(source)),
            Poll::Ready(Err(read)) => {
                // Prefer the read error: it may carry a TLS alert, which is more informative than a failed write.
                broken = read;
                flush.abort();
                Poll::Ready(())
            }
            forwarded => forwarded.map(drop),
        };
        // Until the application has received a response, its data may still be replayed to another peer.
        if is_discarding && traffic.so_far().1 > 0 {
            let discarded = poll_discard(&mut flush, cx, |cx| {
                poll_read_lent(plain, PLAIN, cx).map_ok(|read| read.map_or(0, |filled| filled.rest().len()))
            });
            is_discarding = discarded?.is_pending();
        }
        flush.poll_done(written, traffic.so_far(), Some(plain.as_fd()), cx).map(Ok)
    })
    .await
    .unwrap_or_else(|_: io::Error| flush.abort());
    if flush.close() == Close::Aborted {
        return Err(broken);
    }
    end_on_drop(plain);
    Ok(())
}

/// Discards what the live side sends. `read` returns the bytes that it consumed. Ready at EOF.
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
