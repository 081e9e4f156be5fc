//! Hedged requests to several servers. Each starts a little after the previous one, so a frozen server costs little time,
//! and a slow one can still win.

use futures::stream::{FuturesUnordered, Stream, StreamExt, unfold};
use std::future::Future;
use std::time::Duration;
use tokio::time::timeout;

/// The hedge delay: how long to wait for the pending requests before sending the request to the next server too.
const HEDGE_DELAY: Duration = Duration::from_millis(200);

/// Sends hedged requests to the servers, and yields the responses in order of arrival. The next request starts only while
/// the stream is polled, and only if the earlier ones have failed or are slow.
pub(super) fn staggered<W, F: Future>(
    servers: Vec<W>,
    ask: impl Fn(W) -> F,
) -> impl Stream<Item = F::Output> {
    unfold(
        (servers.into_iter(), FuturesUnordered::<F>::new(), ask),
        |(mut left, mut in_flight, ask)| async move {
            loop {
                let response = if left.as_slice().is_empty() {
                    in_flight.next().await
                } else if in_flight.is_empty() {
                    None
                } else {
                    timeout(HEDGE_DELAY, in_flight.next()).await.ok().flatten()
                };
                if let Some(response) = response {
                    return Some((response, (left, in_flight, ask)));
                }
                in_flight.push(ask(left.next()?));
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use tokio::time::{Instant, sleep};

    /// Sends hedged requests to mock servers that respond after these delays in milliseconds. Returns the first `count`
    /// responses, each with its arrival time.
    async fn run_hedged(servers: &[u64], count: usize) -> Vec<(u64, u128)> {
        let begin = Instant::now();
        let answers = staggered(servers.to_vec(), |ms| async move {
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
        assert_eq!(run_hedged(&[60_000, 10], 1).await, [(10, 210)]);
        assert_eq!(run_hedged(&[300, 60_000], 1).await, [(300, 300)]);
        // After a quick failure the next request starts at once, and every response is returned.
        assert_eq!(run_hedged(&[10, 20], 9).await, [(10, 10), (20, 30)]);
        assert!(run_hedged(&[], 1).await.is_empty());
    }
}
