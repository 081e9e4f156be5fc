//! Backoff for tests that poll with kubectl.
//!
//! Tests poll in tight loops, and each kubectl takes CPU from what they wait for. So a repeated query is delayed, longer
//! each time. A different query is not delayed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The delay before the first repeat. Each further delay is longer by this much.
const PAUSE: Duration = Duration::from_millis(200);
/// The maximum delay.
const LONGEST: Duration = Duration::from_secs(1);

/// For each recent query: when it finished, and the delay before a repeat.
type Answered = BTreeMap<String, (Instant, Duration)>;

static ANSWERED: Mutex<Answered> = Mutex::new(BTreeMap::new());

fn answered() -> MutexGuard<'static, Answered> {
    ANSWERED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a query after its backoff. `query` identifies both the cluster and the command.
pub(crate) async fn ask<T>(question: String, asking: impl Future<Output = T>) -> T {
    let last = answered().get(&question).copied().filter(|(at, _)| at.elapsed() < LONGEST);
    if let Some((at, pause)) = last {
        tokio::time::sleep(pause.saturating_sub(at.elapsed())).await;
    }
    let answer = asking.await;
    let mut all = answered();
    all.retain(|_, (at, _)| at.elapsed() < LONGEST);
    all.insert(question, (Instant::now(), last.map_or(PAUSE, |(_, pause)| LONGEST.min(pause + PAUSE))));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_same_question_is_answered_after_ever_longer_pauses() {
        let start = Instant::now();
        for _ in 0..3 {
            assert_eq!(ask("is it there?".to_owned(), async { 7 }).await, 7);
        }
        assert!(start.elapsed() >= 3 * PAUSE);
    }
}
