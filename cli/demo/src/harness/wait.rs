//! Polls a condition until a deadline, and reports the last error on a timeout.

use anyhow::{Result, anyhow};
use std::time::{Duration, Instant};

/// How often a condition is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A wait timed out. The text names the condition and the timeout.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WaitTimeout(pub String);

/// Polls until the condition returns a value. Returns it with the elapsed time.
///
/// An error from the condition does not end the wait. The last error is reported on a timeout.
///
/// # Errors
/// Fails with [`WaitTimeout`], whose message has the condition and the last error.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    let start = Instant::now();
    let mut last = None;
    loop {
        let left = limit.saturating_sub(start.elapsed());
        match tokio::time::timeout(left.max(POLL_INTERVAL), condition()).await {
            Ok(Ok(Some(value))) => return Ok((value, start.elapsed())),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => last = Some(error),
            Err(_) => last = last.or_else(|| Some(anyhow!("the last check did not finish"))),
        }
        if start.elapsed() >= limit {
            let reason = last.map(|e| format!(": {e:#}")).unwrap_or_default();
            return Err(WaitTimeout(format!("timed out after {limit:?} waiting until {what}{reason}")).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls until a boolean condition holds.
///
/// # Errors
/// Fails like [`until`].
pub async fn until_true(
    what: &str,
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Result<bool>,
) -> Result<Duration> {
    let polled = until(what, limit, async || Ok(condition().await?.then_some(())));
    Ok(polled.await?.1)
}

/// Polls until a check succeeds, and returns its value.
///
/// # Errors
/// Fails like [`until`].
pub async fn until_ok<T>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let polled = until(what, limit, async || check().await.map(Some));
    Ok(polled.await?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_reports_last_error() {
        let limit = Duration::from_millis(50);
        let never = async || Err::<Option<()>, _>(anyhow!("waves"));
        let error = until("the sea is calm", limit, never).await.unwrap_err();
        assert_eq!(error.to_string(), "timed out after 50ms waiting until the sea is calm: waves");
    }

    #[tokio::test]
    async fn a_condition_that_holds_ends_the_wait() {
        let mut polls = 0;
        let took = until_true("it is so", Duration::from_secs(60), async || {
            polls += 1;
            Ok(polls == 3)
        });
        took.await.unwrap();
        assert_eq!(polls, 3);
    }
}
