//! Wall-clock limits for tests. A busy machine can exceed any of them, so they fail a test only in a benchmark run.
//!
//! `./test nightly` runs the tests with such limits again, one at a time and with `SEALANE_BENCHMARK` set. `tests/tiers` lists them.

use anyhow::{Result, ensure};
use std::time::Duration;

/// Whether this is a benchmark run.
#[must_use]
pub fn is_enabled() -> bool {
    std::env::var_os("SEALANE_BENCHMARK").is_some()
}

/// Prints how long something took. In a benchmark run, also checks it against the limit.
///
/// # Errors
/// In a benchmark run, when it took longer than the limit.
pub fn check_duration(what: &str, took: Duration, limit: Duration) -> Result<()> {
    let measured = format!("{what}: {took:?}, and the limit is {limit:?}");
    println!("{measured}");
    ensure!(took <= limit || !is_enabled(), "{measured}");
    Ok(())
}
