//! Half-close handling for the two directions of a passthrough. After one socket dies, a final flush follows.

use super::sockets::SpliceSource;
use crate::io::byte_count::ByteCounters;
use crate::io::dead_peer::{self, DeadPeerDetector, SocketFault};
use crate::io::linger::end_on_drop;
use crate::io::relay::final_flush::{CloseKind, FinalFlush, follows_fin};
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

/// Which socket of a direction failed.
#[derive(Debug)]
pub(super) enum CopyError {
    /// The source socket failed.
    Read(io::Error),
    /// The sink socket failed.
    Write(io::Error),
}

/// A future that copies one direction until its source reaches EOF. It does not shut down the sink.
pub(super) type CopyFuture<'a> = Pin<&'a mut (dyn Future<Output = Result<(), CopyError>> + Send)>;

/// One direction of a spliced connection: its source socket, and the future that forwards the data read from it.
pub(super) struct SpliceHalf<'a> {
    socket: &'a TcpStream,
    /// The copy from this socket; `None` once it has ended.
    copy: Option<CopyFuture<'a>>,
    has_fin: bool,
}

impl<'a> SpliceHalf<'a> {
    pub(super) fn new(socket: &'a TcpStream, copy: CopyFuture<'a>) -> Self {
        SpliceHalf { socket, copy: Some(copy), has_fin: false }
    }

    /// Polls this direction's copy. Ready only once, when the copy ends.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CopyError>> {
        let Some(copy) = &mut self.copy else { return Poll::Pending };
        let ended = ready!(copy.as_mut().poll(cx));
        self.copy = None;
        Poll::Ready(ended)
    }

    fn shut_down(&self) {
        // Ignore a shutdown error. It occurs only on a dead socket, which the other direction or the dead peer detection
        // will report.
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

/// Copies both directions until they end.
///
/// # Errors
/// Fails if a socket broke and data was lost.
pub(super) async fn run(mut halves: [SpliceHalf<'_>; 2], traffic: &ByteCounters) -> io::Result<()> {
    let mut dead_peer = pin!(DeadPeerDetector::new());
    let dead = poll_fn(|cx| {
        for (from, to) in [(0, 1), (1, 0)] {
            match halves[from].poll_end(cx) {
                Poll::Pending => {}
                Poll::Ready(Ok(())) => {
                    halves[from].has_fin = true;
                    halves[to].shut_down();
                }
                Poll::Ready(Err(CopyError::Read(error))) => return Poll::Ready(Ok(Some((from, error)))),
                Poll::Ready(Err(CopyError::Write(error))) => return Poll::Ready(Ok(Some((to, error)))),
            }
        }
        if halves.iter().all(|half| half.has_fin) {
            return Poll::Ready(Ok(None));
        }
        let sockets = halves.each_ref().map(|half| Some(half.socket.as_fd()));
        if halves.iter().any(|half| half.has_fin) {
            dead_peer.as_mut().keep_active();
        }
        dead_peer.as_mut().poll_fault(traffic.totals(), sockets, cx).map(|fault| match fault {
            (_, SocketFault::DeadPeer) => Err(dead_peer::dead_peer_error()),
            (at, SocketFault::Closed(error)) => Ok(Some((at, error))),
        })
    })
    .await?;
    let [near, far] = &mut halves;
    match dead {
        None => [near.socket, far.socket].into_iter().for_each(end_on_drop),
        // Box the flush future, because few connections need its memory.
        Some((at, error)) => {
            let (dead, live) = if at == 0 { (near, far) } else { (far, near) };
            Box::pin(flush(dead, live, traffic, error)).await?;
        }
    }
    Ok(())
}

/// Flushes the data already received on the dead socket to the live socket.
async fn flush(
    dead: &mut SpliceHalf<'_>,
    live: &mut SpliceHalf<'_>,
    traffic: &ByteCounters,
    error: io::Error,
) -> io::Result<()> {
    let has_fin = dead.has_fin || follows_fin(&error);
    let mut is_discarding = live.copy.is_none() && !live.has_fin;
    let mut flush =
        FinalFlush::new(if has_fin && !is_discarding { CloseKind::Graceful } else { CloseKind::Aborted });
    let mut discarding = pin!(discard(live.socket));
    poll_fn(|cx| {
        match dead.poll_end(cx) {
            Poll::Ready(Ok(())) if has_fin => live.shut_down(),
            Poll::Ready(Err(CopyError::Write(_))) => {
                flush.abort();
                return Poll::Ready(());
            }
            Poll::Ready(_) => flush.abort(),
            Poll::Pending => {}
        }
        if let Poll::Ready(Err(_)) = live.poll_end(cx) {
            flush.abort();
            is_discarding = true;
        }
        let written = if dead.copy.is_none() { Poll::Ready(()) } else { Poll::Pending };
        let done = flush.poll_done(written, traffic.totals(), Some(live.socket.as_fd()), cx);
        // Poll the future that discards incoming data last, since it may use up the task's Tokio cooperative scheduling
        // budget.
        is_discarding = is_discarding && discarding.as_mut().poll(cx).is_pending();
        done
    })
    .await;
    if flush.close() == CloseKind::Graceful { Ok(()) } else { Err(error) }
}

/// Reads and discards data until EOF or an error.
async fn discard(socket: &TcpStream) {
    let mut source = SpliceSource::of(socket);
    while let Ok((_, 1..)) = source.read().await {
        tokio::task::coop::consume_budget().await;
    }
}
