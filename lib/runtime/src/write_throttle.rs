//! The delay after a write to disk, which limits the share of time spent writing.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Throttled disk writes take at most the fraction 1/N of the time, where N is this value.
const WRITE_DUTY_CYCLE_DIVISOR: u32 = 20;
/// The longest that write throttling delays saving a pending change to disk.
const MAX_THROTTLE_DELAY: Duration = Duration::from_secs(1);

/// The pause between two writes to disk. It starts when a write ends, so a change after an idle period is not delayed.
#[derive(Debug, Clone, Copy)]
pub struct WriteThrottle {
    until: Instant,
}

impl WriteThrottle {
    /// Starts the pause after a write that lasted `took`. The pause is at least `min_delay`.
    #[must_use]
    pub fn begin(took: Duration, min_delay: Duration) -> Self {
        let delay = took.saturating_mul(WRITE_DUTY_CYCLE_DIVISOR - 1).min(MAX_THROTTLE_DELAY);
        WriteThrottle { until: Instant::now() + delay.max(min_delay) }
    }

    /// Waits until the pause ends, and at least `debounce`, so that related changes are written together. Cancel-safe.
    pub async fn wait(self, debounce: Duration) {
        sleep_until(self.until.max(Instant::now() + debounce)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn change_after_idle_period_is_not_throttled() {
        let debounce = Duration::from_millis(20);
        let waited = async |quiet| {
            let delay = WriteThrottle::begin(Duration::from_millis(200), debounce);
            tokio::time::sleep(quiet).await;
            let changed = Instant::now();
            delay.wait(debounce).await;
            changed.elapsed()
        };
        assert!(waited(Duration::from_secs(5)).await < 2 * debounce);
        assert!(
            waited(Duration::ZERO).await > MAX_THROTTLE_DELAY / 2,
            "many changes are not written one by one"
        );
    }
}
