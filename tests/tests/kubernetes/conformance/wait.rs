//! Polling helpers and timeouts for specs.

use anyhow::{Context, Result};
use sealane_demo::harness::wait::until;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The timeout for an import to appear or disappear, or for a condition to be set, while other specs run on the same
/// machine.
pub(crate) const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a spec polls a value to check that it does not change.
pub(crate) const STABILITY_PERIOD: Duration = Duration::from_secs(5);
/// The timeout for EndpointSlices to reach the expected state.
pub(crate) const SLICE_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum number of polls of a stability check.
const MIN_POLLS: u32 = 5;
/// The delay between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls until a check succeeds, and returns its value.
pub(crate) async fn eventually<T>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let looked = until(what, limit, async || {
        let seen = check().await;
        if seen.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        seen.map(Some)
    });
    Ok(looked.await?.0)
}

/// Polls for a period, and fails if any check fails.
pub(crate) async fn consistently(
    what: &str,
    time: Duration,
    mut check: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let start = Instant::now();
    let mut polls = 0;
    // On a slow machine, extend the period to reach the minimum number of polls.
    while start.elapsed() < time || polls < MIN_POLLS {
        check().await.with_context(|| format!("not any more, after {:?}: {what}", start.elapsed()))?;
        polls += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Polls while an action runs and once after it. Fails if any check fails.
pub(crate) async fn consistently_during(
    what: &str,
    action: impl Future<Output = Result<()>>,
    mut check: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let done = Cell::new(false);
    let action = async {
        action.await?;
        done.set(true);
        Ok(())
    };
    let polls = async {
        loop {
            let last = done.get();
            check().await.with_context(|| format!("not any more: {what}"))?;
            if last {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::try_join!(action, polls).map(drop)
}

/// Retries until this many attempts in a row succeed.
pub(crate) async fn in_a_row(
    what: &str,
    times: u32,
    mut attempt: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let limit = CONVERGE_TIMEOUT * times;
    let mut row = 0;
    let (row_of, what) = (&mut row, format!("{times} in a row: {what}"));
    eventually(&what, limit, async || {
        while *row_of < times {
            if let Err(error) = attempt().await {
                let before = std::mem::take(row_of);
                return Err(error.context(format!("after {before} in a row")));
            }
            *row_of += 1;
        }
        Ok(())
    })
    .await
}
