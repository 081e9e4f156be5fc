//! Rate limiters: a token bucket and a fixed-window counter. Both are pure: the caller passes the time.

use std::time::{Duration, Instant};

/// A token bucket. It starts full.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    burst: f64,
    per_second: f64,
    tokens: f64,
    updated: Instant,
}

impl TokenBucket {
    /// Holds up to `burst` tokens, and gains `per_second` of them each second.
    #[must_use]
    pub fn new(burst: f64, per_second: f64, now: Instant) -> Self {
        TokenBucket { burst, per_second, tokens: burst, updated: now }
    }

    /// The tokens that are available at `now`.
    #[must_use]
    pub fn available(&self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.updated);
        (self.tokens + elapsed.as_secs_f64() * self.per_second).min(self.burst)
    }

    /// Takes one token. Returns false if there is none.
    pub fn try_acquire(&mut self, now: Instant) -> bool {
        (self.tokens, self.updated) = (self.available(now), now);
        let acquired = self.tokens >= 1.0;
        if acquired {
            self.tokens -= 1.0;
        }
        acquired
    }
}

/// A reading of a monotonic clock: an [`Instant`], or milliseconds as `u64`.
pub trait MonotonicTime: Copy {
    /// The time since `earlier`; zero if that is later.
    fn elapsed_since(self, earlier: Self) -> Duration;
}

impl MonotonicTime for Instant {
    fn elapsed_since(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

impl MonotonicTime for u64 {
    fn elapsed_since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.saturating_sub(earlier))
    }
}

/// Counts events in fixed windows. The first use after a window has expired starts the next one.
#[derive(Debug, Clone, Copy)]
pub struct WindowCounter<T> {
    length: Duration,
    start: T,
    count: u32,
}

impl<T: MonotonicTime> WindowCounter<T> {
    /// Creates a counter with no events, whose first window begins at `start`.
    #[must_use]
    pub fn new(length: Duration, start: T) -> Self {
        WindowCounter { length, start, count: 0 }
    }

    /// Whether the window has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: T) -> bool {
        now.elapsed_since(self.start) >= self.length
    }

    /// The number of events counted in the current time window.
    pub fn count(&mut self, now: T) -> u32 {
        if self.is_expired(now) {
            (self.start, self.count) = (now, 0);
        }
        self.count
    }

    /// Counts one event. Returns the events in the current window, including this one.
    pub fn increment(&mut self, now: T) -> u32 {
        self.count = self.count(now).saturating_add(1);
        self.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_bucket_allows_a_burst_and_then_its_rate() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(5.0, 2.0, start);
        let mut acquired_at =
            |s| (0..100).filter(|_| bucket.try_acquire(start + Duration::from_secs(s))).count();
        assert_eq!([0, 1, 60].map(&mut acquired_at), [5, 2, 5]);
    }

    #[test]
    fn a_window_counter_restarts_when_its_window_expires() {
        let mut counter = WindowCounter::new(Duration::from_secs(1), 0_u64);
        assert_eq!([0, 999, 1_500, 2_499, 2_500].map(|ms| counter.increment(ms)), [1, 2, 1, 2, 1]);
        assert_eq!(counter.count(3_500), 0);
    }
}
