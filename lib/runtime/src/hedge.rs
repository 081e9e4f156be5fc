//! Hedged connection attempts: if one is slow, the next starts in parallel, and the first success wins.
//!
//! Invariant: an attempt sends no application data, so running several never duplicates a request.

use crate::monotonic_clock::now_ms;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The running attempts of one connection. Dropping it cancels them.
pub struct HedgedAttempts<'a, K, T> {
    /// The running attempts, oldest first.
    running: Vec<(HedgedAttempt<K>, BoxFuture<'a, T>)>,
    hedge_at: Option<Instant>,
}

/// One hedged connection attempt, running or finished.
#[derive(Debug)]
pub struct HedgedAttempt<K> {
    /// The attempt's target.
    pub key: K,
    /// The attempt's start time, from [`now_ms`].
    pub started_ms: u64,
    started: Instant,
    hedge_delay: Duration,
}

/// The next event of a set of hedged attempts.
#[derive(Debug)]
pub enum HedgeEvent<K, T> {
    /// An attempt finished.
    Finished(HedgedAttempt<K>, T),
    /// The newest attempt is slow: start another one.
    Slow,
    /// No hedged connection attempt is running.
    Exhausted,
}

impl<K> HedgedAttempt<K> {
    /// The time since the attempt started.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether the attempt has taken longer than its hedge delay.
    pub fn is_slow(&self) -> bool {
        self.elapsed() >= self.hedge_delay
    }

    /// Whether this attempt is slow and lost to one that started later.
    pub fn is_overtaken_by(&self, winner: &Self) -> bool {
        self.started < winner.started && self.is_slow()
    }
}

impl<K, T> Default for HedgedAttempts<'_, K, T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<'a, K, T> HedgedAttempts<'a, K, T> {
    /// Creates an empty set of hedged connection attempts.
    pub fn new() -> Self {
        HedgedAttempts { running: Vec::new(), hedge_at: None }
    }

    /// Starts another connection attempt.
    pub fn start(&mut self, key: K, hedge_delay: Duration, future: impl Future<Output = T> + Send + 'a) {
        let started = Instant::now();
        self.hedge_at = Some(started + hedge_delay);
        self.running
            .push((HedgedAttempt { key, started_ms: now_ms(), started, hedge_delay }, Box::pin(future)));
    }

    /// Waits for the next event. Of several finished attempts, the oldest comes first.
    pub async fn next(&mut self) -> HedgeEvent<K, T> {
        let HedgedAttempts { running, hedge_at } = self;
        let finished = poll_fn(|cx| {
            for at in 0..running.len() {
                if let Poll::Ready(output) = running[at].1.as_mut().poll(cx) {
                    return Poll::Ready(HedgeEvent::Finished(running.remove(at).0, output));
                }
            }
            if running.is_empty() { Poll::Ready(HedgeEvent::Exhausted) } else { Poll::Pending }
        });
        let Some(deadline) = *hedge_at else { return finished.await };
        timeout_at(deadline, finished).await.unwrap_or_else(|_| {
            *hedge_at = None;
            HedgeEvent::Slow
        })
    }

    /// Cancels the running attempts, and returns them.
    pub fn cancel(self) -> impl Iterator<Item = HedgedAttempt<K>> {
        self.running.into_iter().map(|(attempt, _)| attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// Runs attempts that succeed after these seconds, with a hedge delay of 2 s. Returns the winner, when it won, and the
    /// overtaken attempts.
    async fn race(seconds: &[u64]) -> (usize, u64, Vec<usize>) {
        let (mut attempts, mut waiting) = (HedgedAttempts::new(), seconds.iter().enumerate());
        let started = Instant::now();
        loop {
            if let Some((key, seconds)) = waiting.next() {
                attempts.start(key, Duration::from_secs(2), sleep(Duration::from_secs(*seconds)));
            }
            if let HedgeEvent::Finished(winner, ()) = attempts.next().await {
                let overtaken = attempts.cancel().filter(|loser| loser.is_overtaken_by(&winner));
                return (winner.key, started.elapsed().as_secs(), overtaken.map(|loser| loser.key).collect());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_keeps_running_and_is_blamed_only_if_a_later_one_wins() {
        assert_eq!(race(&[1, 0]).await, (0, 1, vec![]));
        assert_eq!(race(&[99, 1]).await, (1, 3, vec![0]));
        assert_eq!(race(&[99, 99, 1]).await, (2, 5, vec![0, 1]));
        assert_eq!(race(&[20, 99]).await, (0, 20, vec![]));
        assert_eq!(race(&[20]).await, (0, 20, vec![]));
    }
}
