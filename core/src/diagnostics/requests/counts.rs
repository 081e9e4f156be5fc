//! Counts of requests by outcome and by duration.

/// The upper bounds of the duration histogram, in microseconds. A last bucket counts everything slower.
pub const LATENCY_BUCKETS_US: [u64; 15] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 60_000_000,
];

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// It got a response that is no server error.
    Success,
    /// It got a server error.
    Error,
    /// It got no response: the client gave up, or a connection broke.
    Unanswered,
}

/// A number of completed requests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RequestCounts {
    /// All requests.
    pub requests: u64,
    /// Those that got a server error.
    pub errors: u64,
    /// Those that got no response.
    pub unanswered: u64,
    /// One count for each bound in [`LATENCY_BUCKETS_US`], and one for everything slower.
    pub latency: [u64; LATENCY_BUCKETS_US.len() + 1],
}

impl RequestCounts {
    /// Counts one request.
    pub fn record(&mut self, outcome: RequestOutcome, duration_us: u64) {
        self.requests += 1;
        self.errors += u64::from(outcome == RequestOutcome::Error);
        self.unanswered += u64::from(outcome == RequestOutcome::Unanswered);
        self.latency[LATENCY_BUCKETS_US.partition_point(|bound| *bound < duration_us)] += 1;
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &RequestCounts) {
        self.combine(other, u64::saturating_add);
    }

    /// The requests that were counted after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &RequestCounts) -> RequestCounts {
        let mut later = self.clone();
        later.combine(earlier, u64::saturating_sub);
        later
    }

    fn combine(&mut self, other: &RequestCounts, operation: fn(u64, u64) -> u64) {
        let ours =
            [&mut self.requests, &mut self.errors, &mut self.unanswered].into_iter().chain(&mut self.latency);
        let theirs = [other.requests, other.errors, other.unanswered].into_iter().chain(other.latency);
        ours.zip(theirs).for_each(|(own, more)| *own = operation(*own, more));
    }

    /// The requests that did not succeed.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.errors.saturating_add(self.unanswered).min(self.requests)
    }

    /// The share of requests that succeeded, from 0 to 1. It is 1 without requests.
    #[must_use]
    pub fn success_rate(&self) -> f64 {
        1.0 - self.failures() as f64 / self.requests.max(1) as f64
    }

    /// A quantile of the durations in microseconds, interpolated within its bucket as Prometheus does. 0 without requests.
    #[must_use]
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        let mut rank = quantile * self.latency.iter().map(|count| *count as f64).sum::<f64>();
        let mut lower = 0;
        for (count, upper) in self.latency.iter().map(|count| *count as f64).zip(LATENCY_BUCKETS_US) {
            if rank <= count {
                return lower + ((upper - lower) as f64 * rank / count.max(1.0)) as u64;
            }
            (rank, lower) = (rank - count, upper);
        }
        lower
    }
}
