//! Backoff for tests that poll a cluster.
//!
//! Tests poll in tight loops, and each query takes CPU from the processes that the test waits for. So a repeated query
//! is delayed, longer each time. A different query is not delayed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The delay before the first repeat of a query. Each further delay is longer by this much.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
/// The maximum delay before a repeated query that starts a process, such as kubectl.
pub(crate) const MAX_COMMAND_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum delay before a repeated request to an API server.
pub(crate) const MAX_REQUEST_BACKOFF: Duration = Duration::from_millis(300);

/// For each recent query: when it finished, and how long to wait before running it again.
type RecentQueries = BTreeMap<String, (Instant, Duration)>;

static RECENT_QUERIES: Mutex<RecentQueries> = Mutex::new(BTreeMap::new());

fn recent_queries() -> MutexGuard<'static, RecentQueries> {
    RECENT_QUERIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a query, after a backoff delay if the same query ran recently. `query` identifies both the cluster and the
/// command.
pub(crate) async fn with_backoff<T>(query: String, max: Duration, asking: impl Future<Output = T>) -> T {
    let last = recent_queries().get(&query).copied().filter(|(at, _)| at.elapsed() < MAX_COMMAND_BACKOFF);
    if let Some((at, pause)) = last {
        tokio::time::sleep(pause.saturating_sub(at.elapsed())).await;
    }
    let answer = asking.await;
    let mut all = recent_queries();
    all.retain(|_, (at, _)| at.elapsed() < MAX_COMMAND_BACKOFF);
    all.insert(
        query,
        (Instant::now(), last.map_or(INITIAL_BACKOFF, |(_, pause)| max.min(pause + INITIAL_BACKOFF))),
    );
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn repeated_query_backs_off() {
        let start = Instant::now();
        for _ in 0..3 {
            assert_eq!(with_backoff("is it there?".to_owned(), MAX_COMMAND_BACKOFF, async { 7 }).await, 7);
        }
        assert!(start.elapsed() >= 3 * INITIAL_BACKOFF);
    }
}
