//! On a slow link, a stream that has much to send sends it in rounds, so that little of it waits in front of other streams.
//!
//! Windows cannot do that: they are large, and a gateway takes all that they allow into its own socket. So a stream sends its
//! share, the session sends a ping behind it, and the stream goes on when the answer has come. A stream that sends less than a share
//! in a round trip never waits. [`rounds`] decides how large a share is.

mod rounds;

use h2::{Ping, PingPong};
use rounds::Rounds;
use std::convert::Infallible;
use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::task::yield_now;
use tokio::time::Instant;

/// The rounds of one session.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// So that streams on a quick link take no lock.
    is_slow: AtomicBool,
    /// What is known, and since when; nothing before the first ping was answered.
    known: Mutex<Option<(Rounds, Instant)>>,
    /// A stream waits for a round.
    wanted: Notify,
    /// A round has ended.
    ended: Arc<Notify>,
}

impl Pace {
    /// Measures the link, and makes the rounds that streams ask for. The task of the session polls it.
    pub(crate) async fn keep(&self, pings: Option<PingPong>) -> Infallible {
        self.make_rounds(pings).await;
        // The session has ended, and its task hears that itself.
        pending().await
    }

    async fn make_rounds(&self, pings: Option<PingPong>) -> Option<()> {
        let mut pings = pings?;
        self.note(Rounds::new(ping(&mut pings).await?));
        loop {
            self.wanted.notified().await;
            let (before, _) = self.now()?;
            // The HTTP/2 library would send the ping before the bytes that it has not written yet.
            yield_now().await;
            self.note(before.after(ping(&mut pings).await?));
            self.ended.notify_waiters();
        }
    }

    fn known(&self) -> MutexGuard<'_, Option<(Rounds, Instant)>> {
        // Nothing is half-changed under this lock.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, rounds: Rounds) {
        *self.known() = Some((rounds, Instant::now()));
        self.is_slow.store(rounds.is_slow(), Ordering::Relaxed);
    }

    fn now(&self) -> Option<(Rounds, Instant)> {
        let ((rounds, since), now) = ((*self.known())?, Instant::now());
        Some((rounds.rested(now - since), now))
    }
}

/// How long the far end takes to answer; `None` when the session has ended.
async fn ping(pings: &mut PingPong) -> Option<Duration> {
    let began = Instant::now();
    pings.ping(Ping::opaque()).await.ok().map(|_| began.elapsed())
}

/// What one stream has sent in its round.
#[derive(Debug, Default)]
pub(super) struct Spent {
    bytes: usize,
    since: Option<Instant>,
    waits: Option<Pin<Box<OwnedNotified>>>,
}

impl Spent {
    /// Waits until the stream may send, and says how many bytes. The end of the session does not wake it.
    pub(super) fn poll_room(&mut self, pace: &Pace, cx: &mut Context<'_>) -> Poll<usize> {
        loop {
            if let Some(round) = &mut self.waits {
                ready!(round.as_mut().poll(cx));
                *self = Spent::default();
            }
            let known = pace.is_slow.load(Ordering::Relaxed).then(|| pace.now()).flatten();
            let Some((rounds, now)) = known else { return Poll::Ready(usize::MAX) };
            if self.since.is_none_or(|since| now - since > rounds.trip) {
                (self.bytes, self.since) = (0, Some(now));
            }
            if self.bytes < rounds.share() {
                return Poll::Ready(rounds.share() - self.bytes);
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
