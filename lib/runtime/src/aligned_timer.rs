//! Timers for the periodic work of an idle process, which spends its CPU on waking up.
//!
//! All ticks count from the machine's boot, so those whose periods are multiples of each other fire together, also in different
//! processes. The proxies of a node then run the same code one after another, with warm CPU caches.
//!
//! An idle proxy has two events every 5 s. One is the agent's ping: the proxy sends a keepalive of its own only if that
//! ping is overdue (`grpc::passive_channel`). The other is a tick of this timer, which runs the periodic jobs: a worker's
//! heartbeat, the stats report, and the checks of revocations, subscriptions, certificates and roots. Give a new periodic
//! job a period that is a multiple of 5 s, or arm its timer only while it has work.

#[cfg(target_os = "linux")]
mod timerfd;

#[cfg(target_os = "linux")]
pub use timerfd::use_timerfd;

use rustix::time::{ClockId, clock_gettime};
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

static BOOT_TIME: LazyLock<Instant> = LazyLock::new(|| {
    let uptime = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let now = std::time::Instant::now();
    now.checked_sub(uptime).unwrap_or(now).into()
});

/// Sleeps until `deadline`. After `use_timerfd` that takes one wake-up, and none if it is cancelled. It may also take a
/// system call, so use Tokio's timers for connections and requests.
pub async fn sleep_until(deadline: Instant) {
    #[cfg(target_os = "linux")]
    if let Some(queue) = timerfd::TIMER_QUEUE.get() {
        return queue.sleep_until(deadline.into_std()).await;
    }
    tokio::time::sleep_until(deadline).await;
}

/// The next multiple of `period`, which is at most one period away.
#[must_use]
pub fn next_tick(period: Duration) -> Instant {
    let now = Instant::now();
    now + time_to_tick(now.saturating_duration_since(*BOOT_TIME), period)
}

/// Sleeps until the next multiple of `period`.
pub async fn tick(period: Duration) {
    sleep_until(next_tick(period)).await;
}

/// An interval that ticks at the multiples of `period`, and skips missed ticks.
#[must_use]
pub fn interval(period: Duration) -> AlignedInterval {
    AlignedInterval { period, sleep: Box::pin(sleep_until(next_tick(period))) }
}

/// See [`interval`].
pub struct AlignedInterval {
    period: Duration,
    sleep: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl AlignedInterval {
    /// Waits for the next tick. Cancelling the wait loses no tick.
    pub async fn tick(&mut self) {
        self.sleep.as_mut().await;
        *self = interval(self.period);
    }

    /// Adds a tick now.
    pub fn reset_immediately(&mut self) {
        self.sleep = Box::pin(std::future::ready(()));
    }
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

    #[tokio::test(start_paused = true)]
    async fn an_interval_stays_aligned_after_missed_and_added_ticks() {
        let period = Duration::from_secs(5);
        tick(period).await;
        let (mut ticks, start) = (interval(period), next_tick(period) - period);
        tokio::time::sleep(Duration::from_secs(12)).await;
        for (is_reset, second) in [(false, 12), (true, 12), (false, 15), (false, 20)] {
            if is_reset {
                ticks.reset_immediately();
            }
            ticks.tick().await;
            assert_eq!(start.elapsed().as_secs(), second);
        }
    }
}
