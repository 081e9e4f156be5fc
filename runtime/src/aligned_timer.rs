//! Periodic timers that share their wake-ups.
//!
//! An idle process spends its CPU on waking up. All timers here count from one instant, so those whose periods are multiples of
//! each other fire together.

use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The next multiple of `period`, which is at most one period away.
#[must_use]
pub fn next_tick(period: Duration) -> Instant {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    let now = Instant::now();
    now + time_to_tick(now.saturating_duration_since(*EPOCH.get_or_init(|| now)), period)
}

/// An interval that ticks at the multiples of `period`, and skips missed ticks.
///
/// # Panics
/// Panics if `period` is zero.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    let mut ticks = interval_at(next_tick(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn time_to_tick(since_epoch: Duration, period: Duration) -> Duration {
    let past = since_epoch.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(past.try_into().unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_that_start_apart_fire_together() {
        let fires_at = |start, period| {
            let start = Duration::from_millis(start);
            (start + time_to_tick(start, Duration::from_secs(period))).as_millis()
        };
        assert_eq!([fires_at(5_000, 5), fires_at(9_999, 5), fires_at(1_234, 10)], [10_000; 3]);
        assert_eq!(fires_at(7, 0), 7);
    }
}
