//! Pacing. On a slow link a stream with much data sends it in rounds, so that little of it queues ahead of other streams.
//!
//! Flow control windows cannot do that: they are large, and a gateway buffers all that they allow in its socket. So a stream
//! sends its share, the session sends a ping after it, and the stream continues when the reply arrives. A stream that sends
//! less than a share per round trip never waits. The share adapts to the measured delay.
//!
//! A session has one ping outstanding at most, so its keepalive pings are sent here too.

mod rounds;

use crate::io::tcp_stream::PING_INTERVAL;
use futures::FutureExt;
use h2::{Ping, PingPong};
use rounds::{FIRST, Rounds};
use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

/// Timeout for the ping of a round.
const PATIENCE: Duration = Duration::from_secs(60);

/// The timeout for a keepalive ping. It matches TCP keepalive, which an unacknowledged ping suspends.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Paces the streams of one session.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Kept outside the lock, so that streams on a fast link take none.
    is_quick: AtomicBool,
    /// The link estimate, and when the link was last used; `None` until the first ping is answered.
    known: Mutex<Option<(Rounds, Instant)>>,
    /// Notified when a stream waits for a round.
    wanted: Notify,
    /// Notified when a round ends.
    ended: Arc<Notify>,
}

impl Pace {
    /// Measures the link, and runs the rounds that streams request. Returns when a ping times out; the session must then
    /// close.
    pub(crate) async fn keep(&self, pings: Option<PingPong>) {
        self.run(pings, None).await;
    }

    /// Like `run_rounds`, with keepalive pings between rounds. Only the caller sends them: a gateway would end the session
    /// if a ping from behind it met a short outage of the link to the caller.
    pub(crate) async fn keep_with_keepalive(&self, pings: Option<PingPong>) {
        self.run(pings, Some(PING_INTERVAL)).await;
    }

    async fn run(&self, pings: Option<PingPong>, keepalive: Option<Duration>) {
        let Some(mut pings) = pings else { return };
        let is_overdue = async {
            self.wanted.notified().await;
            sleep(PATIENCE).await;
        };
        let first = tokio::select! {
            took = ping(&mut pings) => Rounds::new(took),
            () = is_overdue => return give_up(),
        };
        self.end(first);
        if first.is_slow() {
            // Measure again: the peer may only have been busy with the handshake.
            self.wanted.notify_one();
        }
        loop {
            if timeout(keepalive.unwrap_or(Duration::MAX), self.wanted.notified()).await.is_err() {
                let Ok(_) = timeout(KEEPALIVE_TIMEOUT, ping(&mut pings)).await else { return give_up() };
                continue;
            }
            let Some(before) = self.used(Instant::now()) else { return };
            // Yield first, or the HTTP/2 library would send the ping ahead of data that it has not written yet.
            yield_now().await;
            let Ok(took) = timeout(PATIENCE, ping(&mut pings)).await else { return give_up() };
            self.end(before.after(took));
        }
    }

    /// Whether the link is known to be fast enough to need no pacing.
    pub(super) fn is_quick(&self) -> bool {
        self.is_quick.load(Ordering::Relaxed)
    }

    fn known(&self) -> MutexGuard<'_, Option<(Rounds, Instant)>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends a pacing round, including for streams that started waiting during it.
    fn end(&self, rounds: Rounds) {
        *self.known() = Some((rounds, Instant::now()));
        self.is_quick.store(!rounds.is_slow(), Ordering::Relaxed);
        let _ = self.wanted.notified().now_or_never();
        self.ended.notify_waiters();
    }

    /// The estimate for a stream that sends now. Marks the link as used.
    fn used(&self, now: Instant) -> Option<Rounds> {
        let mut known = self.known();
        let (rounds, since) = known.as_mut()?;
        (*rounds, *since) = (rounds.rested(now.saturating_duration_since(*since)), now);
        Some(*rounds)
    }
}

fn give_up() {
    tracing::info!("closing a session: the peer proxy is not responding to pings");
}

/// Sends a ping, and returns the round-trip time.
async fn ping(pings: &mut PingPong) -> Duration {
    let began = Instant::now();
    match pings.ping(Ping::opaque()).await {
        Ok(_) => began.elapsed(),
        // The session has ended, and its task will notice that itself.
        Err(_) => pending().await,
    }
}

/// The pacing state of one stream.
#[derive(Debug)]
pub(super) struct Spent {
    bytes: usize,
    since: Option<Instant>,
    /// The stream's limit per round. Each stream has its own slow start, since many may start at once.
    most: usize,
    waits: Option<Pin<Box<OwnedNotified>>>,
}

impl Default for Spent {
    fn default() -> Self {
        Spent { bytes: 0, since: None, most: FIRST, waits: None }
    }
}

impl Spent {
    /// Waits until the stream may send, and returns how many bytes. The end of the session does not wake it.
    pub(super) fn poll_room(&mut self, pace: &Pace, cx: &mut Context<'_>) -> Poll<usize> {
        loop {
            if let Some(round) = &mut self.waits {
                ready!(round.as_mut().poll(cx));
                *self = Spent { most: self.most.max(self.bytes.saturating_mul(2)), ..Spent::default() };
            }
            if pace.is_quick() {
                return Poll::Ready(usize::MAX);
            }
            let now = Instant::now();
            let rounds = pace.used(now);
            let has_paused = |since: Instant| rounds.is_some_and(|rounds| now - since > rounds.trip);
            if self.since.is_none_or(has_paused) {
                (self.bytes, self.since) = (0, Some(now));
            }
            let share = rounds.map_or(FIRST, Rounds::share).min(self.most);
            if self.bytes < share {
                return Poll::Ready(share - self.bytes);
            }
            self.waits = Some(Box::pin(Arc::clone(&pace.ended).notified_owned()));
            pace.wanted.notify_one();
        }
    }

    /// Counts bytes that the stream sent.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

#[cfg(test)]
mod tests;
