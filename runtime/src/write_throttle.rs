//! The delay after a write to disk, which limits the share of time spent writing.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Frequent disk writes take at most one part in this many of the time.
const SHARE: u32 = 20;
/// The longest that throttling delays a pending change.
const LONGEST_REST: Duration = Duration::from_secs(1);

/// The pause after a write. It starts when the write ends, so a change after an idle period is not delayed.
#[derive(Debug, Clone, Copy)]
pub struct Rest {
    until: Instant,
}

impl Rest {
    /// Starts the pause after a write that lasted `took`. It is at least `min_delay`.
    #[must_use]
    pub fn begin(took: Duration, least: Duration) -> Self {
        let rest = took.saturating_mul(SHARE - 1).min(LONGEST_REST);
        Rest { until: Instant::now() + rest.max(least) }
    }

    /// Waits until the pause ends, and at least `debounce`, so that related changes are written together. Cancel-safe.
    pub async fn over(self, gather: Duration) {
        sleep_until(self.until.max(Instant::now() + gather)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_after_a_quiet_time_waits_for_no_write_of_before() {
        let gather = Duration::from_millis(20);
        let waited = async |quiet| {
            let rest = Rest::begin(Duration::from_millis(200), gather);
            tokio::time::sleep(quiet).await;
            let changed = Instant::now();
            rest.over(gather).await;
            changed.elapsed()
        };
        assert!(waited(Duration::from_secs(5)).await < 2 * gather);
        assert!(waited(Duration::ZERO).await > LONGEST_REST / 2, "many changes are not written one by one");
    }
}
