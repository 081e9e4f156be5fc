//! The pace at which tests look whether something has come to pass.
//!
//! They ask again as soon as they are answered, and each kubectl takes the processor from what they wait for. So who asks the same
//! again waits a moment first, and longer each time. Nobody waits before another question.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Between the first answer and the same question. Each further pause is longer by as much.
const PAUSE: Duration = Duration::from_millis(200);
/// The longest pause.
const LONGEST: Duration = Duration::from_secs(1);

/// When each question was answered that was asked a moment ago, and the pause before it is asked again.
type Answered = BTreeMap<String, (Instant, Duration)>;

static ANSWERED: Mutex<Answered> = Mutex::new(BTreeMap::new());

fn answered() -> MutexGuard<'static, Answered> {
    ANSWERED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Asks a question, which also says whom it is for.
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
