//! Waiting: before another try, with full jitter, so that a thousand agents do not come back at once; and after a write.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The waits of one loop.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    most: Duration,
    failures: u32,
}

impl Backoff {
    /// From nothing up to `first`, doubled with each failure up to `most`.
    #[must_use]
    pub fn new(first: Duration, most: Duration) -> Self {
        Backoff { first, most, failures: 0 }
    }

    /// The next wait.
    pub fn pause(&mut self) -> Duration {
        let bound = self.first.saturating_mul(1 << self.failures.min(20)).min(self.most);
        self.failures = self.failures.saturating_add(1);
        bound.mul_f64(rand::random_range(0.05..1.0))
    }

    /// The last try succeeded.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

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

    #[test]
    fn waits_grow_to_their_bound_and_start_again() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        let waits: Vec<Duration> = (0..50).map(|_| backoff.pause()).collect();
        assert!(waits[0] <= Duration::from_millis(100));
        assert!(waits.iter().all(|w| *w <= Duration::from_secs(5)));
        assert!(waits[10..].iter().any(|w| *w > Duration::from_secs(1)));
        backoff.reset();
        assert!(backoff.pause() <= Duration::from_millis(100));
    }
}
