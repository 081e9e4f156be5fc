//! The final flush: when one side of a connection is dead, the data that it already sent is still delivered to the live
//! side.
//!
//! A reset discards the data in a socket's send queue. So the live side is reset only when it has acknowledged everything,
//! or has stopped reading. Until then, data from the live side is read and discarded, because it may not start reading
//! before it has written everything.

use crate::io::dead_peer::{self, SendQueue};
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// How long the flush of an aborted connection may make no progress. The remaining data is then lost, as it would be without
/// a proxy.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum interval for polling the send queue, which doubles up to the maximum. The kernel has no event for an empty
/// send queue.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a socket's first error shows that its peer had closed gracefully. Linux reports a reset that follows a FIN as
/// `EPIPE`.
///
/// A read cannot detect this: once a write has consumed the error, a reset looks like EOF.
pub(crate) fn follows_fin(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}

/// How the dead side of a connection closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseKind {
    /// The dead side sent all its data and missed none. A slow reader still gets everything, so there is no timeout.
    Graceful,
    /// The connection was aborted, and data was lost in at least one direction.
    Aborted,
}

/// Decides when the final flush is over: the delivery of a dead side's remaining data to the side that is still alive.
#[derive(Debug)]
pub(crate) struct FinalFlush {
    close: CloseKind,
    progress: ((u64, u64), SendQueue),
    progress_at: Instant,
    interval: Duration,
    timer: Pin<Box<Sleep>>,
}

impl FinalFlush {
    /// Starts the flush now.
    pub(crate) fn new(close: CloseKind) -> Self {
        FinalFlush {
            close,
            progress: ((0, 0), SendQueue::Empty),
            progress_at: Instant::now(),
            interval: MIN_POLL_INTERVAL,
            timer: Box::pin(sleep(MIN_POLL_INTERVAL)),
        }
    }

    /// Whether the dead side of the connection closed gracefully or lost data, as far as is known now.
    pub(crate) fn close(&self) -> CloseKind {
        self.close
    }

    /// Records that data was lost. From now on, the flush times out if it makes no progress.
    pub(crate) fn abort(&mut self) {
        if std::mem::replace(&mut self.close, CloseKind::Aborted) == CloseKind::Graceful {
            self.progress_at = Instant::now();
        }
    }

    /// Ready when the final flush is over and the connection's surviving side may be closed. `written` is ready once all
    /// data is in that side's socket; `moved` counts the bytes relayed so far.
    pub(crate) fn poll_done(
        &mut self,
        written: Poll<()>,
        moved: (u64, u64),
        live: Option<BorrowedFd<'_>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let queue = live.map_or(SendQueue::Empty, dead_peer::send_queue);
        if queue == SendQueue::Dead || (queue == SendQueue::Empty && written.is_ready()) {
            return Poll::Ready(());
        }
        let now = Instant::now();
        if std::mem::replace(&mut self.progress, (moved, queue)) != (moved, queue) {
            self.progress_at = now;
        } else if self.close == CloseKind::Aborted && now - self.progress_at >= FLUSH_TIMEOUT {
            return Poll::Ready(());
        }
        ready!(self.timer.as_mut().poll(cx));
        self.interval = (2 * self.interval).min(MAX_POLL_INTERVAL);
        self.timer.as_mut().reset(now + self.interval);
        // Wake this task at once, because the timer is registered only by the next poll.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn only_an_aborted_flush_without_progress_times_out() {
        let mut flush = FinalFlush::new(CloseKind::Graceful);
        let stalled = poll_fn(|cx| flush.poll_done(Poll::Pending, (0, 0), None, cx));
        timeout(100 * FLUSH_TIMEOUT, stalled).await.expect_err("a late reader is waited for");
        flush.abort();
        for moved in 0..10 {
            let slow = poll_fn(|cx| flush.poll_done(Poll::Pending, (moved, 0), None, cx));
            timeout(FLUSH_TIMEOUT / 2, slow).await.expect_err("a slow reader is waited for");
        }
        let stalled = poll_fn(|cx| flush.poll_done(Poll::Pending, (9, 0), None, cx));
        timeout(2 * FLUSH_TIMEOUT, stalled).await.expect("the flush times out");
    }
}
