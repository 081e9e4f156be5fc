//! On a slow link, a stream that has much to send sends it in rounds, so that little of it waits in front of other streams.
//!
//! Windows cannot do that: they are large, and a gateway takes all that they allow into its own socket. So a stream sends its
//! share, the session sends a ping behind it, and the stream goes on when the answer has come. A stream that sends less than a share
//! in a round trip never waits. [`rounds`] decides how large a share is.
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

/// How long the far end may take to answer the ping of a round.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long a keepalive ping may stay unanswered: as long as TCP keepalive waits, which an unacknowledged ping suspends.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The rounds of one session.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Apart from what is known, so that streams on a quick link take no lock.
    is_quick: AtomicBool,
    /// What is known, and when the link was last used; nothing before the first ping was answered.
    known: Mutex<Option<(Rounds, Instant)>>,
    /// A stream waits for a round.
    wanted: Notify,
    /// A round has ended.
    ended: Arc<Notify>,
}

impl Pace {
    /// Measures the link, and makes the rounds that streams ask for. It returns when a round does not end: then the session must.
    pub(crate) async fn keep(&self, pings: Option<PingPong>) {
        self.run(pings, None).await;
    }

    /// The same, with keepalive pings between the rounds. Only the caller sends them: a gateway would end the session if a ping from
    /// behind it met a short outage of the link to the caller.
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
            // The far end may only have been busy with the handshake.
            self.wanted.notify_one();
        }
        loop {
            if timeout(keepalive.unwrap_or(Duration::MAX), self.wanted.notified()).await.is_err() {
                let Ok(_) = timeout(KEEPALIVE_TIMEOUT, ping(&mut pings)).await else { return give_up() };
                continue;
            }
            let Some(before) = self.used(Instant::now()) else { return };
            // The HTTP/2 library would send the ping before the bytes that it has not written yet.
            yield_now().await;
            let Ok(took) = timeout(PATIENCE, ping(&mut pings)).await else { return give_up() };
            self.end(before.after(took));
        }
    }

    /// Whether the link is known to be so quick that streams send as they like.
    pub(super) fn is_quick(&self) -> bool {
        self.is_quick.load(Ordering::Relaxed)
    }

    fn known(&self) -> MutexGuard<'_, Option<(Rounds, Instant)>> {
        // Nothing is half-changed under this lock.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends a round, also for the streams that began to wait during it.
    fn end(&self, rounds: Rounds) {
        *self.known() = Some((rounds, Instant::now()));
        self.is_quick.store(!rounds.is_slow(), Ordering::Relaxed);
        let _ = self.wanted.notified().now_or_never();
        self.ended.notify_waiters();
    }

    /// What holds for a stream that sends now.
    fn used(&self, now: Instant) -> Option<Rounds> {
        let mut known = self.known();
        let (rounds, since) = known.as_mut()?;
        (*rounds, *since) = (rounds.rested(now.saturating_duration_since(*since)), now);
        Some(*rounds)
    }
}

fn give_up() {
    tracing::info!("ending a session with another proxy, which does not answer pings");
}

/// How long the far end takes to answer.
async fn ping(pings: &mut PingPong) -> Duration {
    let began = Instant::now();
    match pings.ping(Ping::opaque()).await {
        Ok(_) => began.elapsed(),
        // The session has ended, and its task hears that itself.
        Err(_) => pending().await,
    }
}

/// What one stream has sent in its round.
#[derive(Debug)]
pub(super) struct Spent {
    bytes: usize,
    since: Option<Instant>,
    /// The most that it may send in a round. Each stream begins slowly: many may begin at once.
    most: usize,
    waits: Option<Pin<Box<OwnedNotified>>>,
}

impl Default for Spent {
    fn default() -> Self {
        Spent { bytes: 0, since: None, most: FIRST, waits: None }
    }
}

impl Spent {
    /// Waits until the stream may send, and says how many bytes. The end of the session does not wake it.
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

    /// Counts what it sent.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

#[cfg(test)]
mod tests;
