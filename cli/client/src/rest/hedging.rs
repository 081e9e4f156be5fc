//! Hedged requests to several servers. Each starts a little after the previous one, so a frozen server costs little time,
//! and a slow one can still win.

use futures::stream::{FuturesUnordered, Stream, StreamExt, unfold};
use std::future::Future;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for the pending requests before starting the next.
const SILENCE: Duration = Duration::from_millis(200);

/// The responses in order of arrival. The next request starts only while the stream is polled, and the earlier ones have
/// failed or are slow.
pub(super) fn staggered<W, F: Future>(whom: Vec<W>, ask: impl Fn(W) -> F) -> impl Stream<Item = F::Output> {
    unfold((whom.into_iter(), FuturesUnordered::<F>::new(), ask), |(mut left, mut asked, ask)| async move {
        loop {
            let said = if left.as_slice().is_empty() {
                asked.next().await
            } else if asked.is_empty() {
                None
            } else {
                timeout(SILENCE, asked.next()).await.ok().flatten()
            };
            if let Some(said) = said {
                return Some((said, (left, asked, ask)));
            }
            asked.push(ask(left.next()?));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use tokio::time::{Instant, sleep};

    /// Queries servers with these delays in milliseconds. Returns the first responses, each with its time.
    async fn asked(whom: &[u64], count: usize) -> Vec<(u64, u128)> {
        let begin = Instant::now();
        let answers = staggered(whom.to_vec(), |ms| async move {
            sleep(Duration::from_millis(ms)).await;
            ms
        });
        let mut answers = pin!(answers);
        let mut found = Vec::new();
        while found.len() < count
            && let Some(ms) = answers.next().await
        {
            found.push((ms, begin.elapsed().as_millis()));
        }
        found
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_server_costs_little_and_a_slow_one_is_not_given_up() {
        assert_eq!(asked(&[60_000, 10], 1).await, [(10, 210)]);
        assert_eq!(asked(&[300, 60_000], 1).await, [(300, 300)]);
        // After a quick failure the next request starts at once, and every response is returned.
        assert_eq!(asked(&[10, 20], 9).await, [(10, 10), (20, 30)]);
        assert!(asked(&[], 1).await.is_empty());
    }
}
