//! The delay after a write to disk, which limits the share of time spent writing.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Writing to disk what changes all the time takes at most one part in so many of the time,
const SHARE: u32 = 20;
/// but what came meanwhile does not wait for longer than this.
const LONGEST_REST: Duration = Duration::from_secs(1);

/// The rest after a write. It begins when the write ends, so that a change after a quiet time waits for no write of before.
#[derive(Debug, Clone, Copy)]
pub struct Rest {
    until: Instant,
}

impl Rest {
    /// Begins after a write that took so long, for `least` in any case.
    #[must_use]
    pub fn begin(took: Duration, least: Duration) -> Self {
        let rest = took.saturating_mul(SHARE - 1).min(LONGEST_REST);
        Rest { until: Instant::now() + rest.max(least) }
    }

    /// Waits after a change until the rest is over, and for `gather` in any case: what follows from the same change is written
    /// with it. Cancel-safe.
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
