//! Exponential backoff with jitter.

use std::time::Duration;

/// The random part of a delay. It keeps many clients from retrying at the same moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Jitter {
    /// No jitter: the delay is exactly the exponential backoff value.
    None,
    /// The delay is 0 to 100 % of the exponential backoff value.
    Full,
    /// The delay is 5 to 100 % of the exponential backoff value, so that a retry is never immediate.
    FullWithFloor,
    /// The delay is 50 to 100 % of the exponential backoff value.
    Equal,
}

/// The delay after `failures` earlier failures: `first`, doubled for each of them, at most `max`, with jitter.
#[must_use]
pub fn delay(first: Duration, max: Duration, failures: u32, jitter: Jitter) -> Duration {
    let bound = first.saturating_mul(1 << failures.min(20)).min(max);
    let floor = match jitter {
        Jitter::None => return bound,
        Jitter::Full => 0.0,
        Jitter::FullWithFloor => 0.05,
        Jitter::Equal => 0.5,
    };
    bound.mul_f64(rand::random_range(floor..1.0))
}

/// The delays of one retry loop.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    jitter: Jitter,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose maximum delay starts at `initial` and doubles with each failure up to `max`. The jitter is
    /// [`Jitter::FullWithFloor`].
    #[must_use]
    pub fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, max, jitter: Jitter::FullWithFloor, failures: 0 }
    }

    /// Sets the jitter.
    #[must_use]
    pub fn with_jitter(self, jitter: Jitter) -> Self {
        Backoff { jitter, ..self }
    }

    /// Counts a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = delay(self.initial, self.max, self.failures, self.jitter);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// The failures since the last reset.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts again at the first delay. Call it after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_max_and_resets() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        let waits: Vec<Duration> = (0..50).map(|_| backoff.next_delay()).collect();
        assert!(waits[0] <= Duration::from_millis(100));
        assert!(waits.iter().all(|w| *w <= Duration::from_secs(5)));
        assert!(waits[10..].iter().any(|w| *w > Duration::from_secs(1)));
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(100));
    }

    #[test]
    fn without_jitter_the_delay_doubles_up_to_the_maximum() {
        let mut backoff =
            Backoff::new(Duration::from_millis(5), Duration::from_millis(30)).with_jitter(Jitter::None);
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_millis()), [5, 10, 20, 30, 30]);
    }

    #[test]
    fn jitter_stays_within_its_range() {
        let max = Duration::from_secs(100);
        for (jitter, floor) in [(Jitter::Full, 0), (Jitter::FullWithFloor, 5), (Jitter::Equal, 50)] {
            let range = Duration::from_secs(floor)..=max;
            assert!((0..1_000).all(|_| range.contains(&delay(
                Duration::from_secs(1),
                max,
                u32::MAX,
                jitter
            ))));
        }
    }
}
