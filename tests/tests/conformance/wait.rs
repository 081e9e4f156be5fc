//! Polling helpers and timeouts for specs.

use anyhow::{Context, Result};
use sealane_demo::harness::wait::until;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The timeout for imports, their removal and conditions, on a machine that runs other specs too.
pub(crate) const SOON: Duration = Duration::from_secs(60);
/// How long a value that must not change is polled.
pub(crate) const STILL: Duration = Duration::from_secs(5);
/// The timeout for EndpointSlices to reach the expected state.
pub(crate) const SLICES: Duration = Duration::from_secs(60);
/// The delay between two clusters' exports, because creation timestamps have whole seconds.
pub(crate) const APART: Duration = Duration::from_millis(1100);
/// The minimum number of polls of a stability check.
const LOOKS: u32 = 5;
/// The delay between polls.
const PAUSE: Duration = Duration::from_millis(100);

/// Polls until a check succeeds, and returns its value.
pub(crate) async fn within<T>(
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let looked = until(what, limit, async || {
        let seen = look().await;
        if seen.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        seen.map(Some)
    });
    Ok(looked.await?.0)
}

/// Polls for a period, and fails if any check fails.
pub(crate) async fn throughout(
    what: &str,
    time: Duration,
    mut look: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let start = Instant::now();
    let mut looks = 0;
    // On a slow machine, extend the period to reach the minimum number of polls.
    while start.elapsed() < time || looks < LOOKS {
        look().await.with_context(|| format!("not any more, after {:?}: {what}", start.elapsed()))?;
        looks += 1;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Polls while an action runs and once after it. Fails if any check fails.
pub(crate) async fn meanwhile(
    what: &str,
    deed: impl Future<Output = Result<()>>,
    mut look: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let done = Cell::new(false);
    let deed = async {
        deed.await?;
        done.set(true);
        Ok(())
    };
    let looks = async {
        loop {
            let last = done.get();
            look().await.with_context(|| format!("not any more: {what}"))?;
            if last {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::try_join!(deed, looks).map(drop)
}

/// Retries until this many attempts in a row succeed.
pub(crate) async fn in_a_row(
    what: &str,
    times: u32,
    mut attempt: impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let limit = SOON * times;
    let mut row = 0;
    let (row_of, what) = (&mut row, format!("{times} in a row: {what}"));
    within(&what, limit, async || {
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
