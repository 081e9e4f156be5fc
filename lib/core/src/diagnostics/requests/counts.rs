//! Counts of requests by outcome, status and latency.

/// The upper bounds of the latency histogram, in microseconds. A last bucket counts everything slower.
pub const LATENCY_BUCKETS_US: [u64; 15] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 60_000_000,
];

/// The most statuses that are counted exactly. Further ones are rounded down to their class, such as 500.
pub const MAX_STATUSES: usize = 16;
/// The highest gRPC status code, and the code `UNKNOWN` that higher ones are counted as.
const MAX_GRPC_STATUS: u8 = 16;
const GRPC_UNKNOWN: u8 = 2;

/// How a request ended. Every tool that shows or judges requests uses these four classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestOutcome {
    /// The application answered, and reported no fault of its own.
    Success,
    /// It got a server error, timed out, broke, or reached no application.
    Failure,
    /// The mesh refused it as configured, for example by an access policy or a rate limit.
    Refused,
    /// The client left before the response ended.
    Cancelled,
}

impl RequestOutcome {
    /// The name in metrics, spans and the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            RequestOutcome::Success => "success",
            RequestOutcome::Failure => "failure",
            RequestOutcome::Refused => "refused",
            RequestOutcome::Cancelled => "cancelled",
        }
    }
}

/// The status that a client got, and what it means. An application's 404 and the mesh's differ in their outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseStatus {
    /// The HTTP status; 0 without a response.
    pub http: u16,
    /// The gRPC status, if the response had one.
    pub grpc: Option<u8>,
    /// The outcome.
    pub outcome: RequestOutcome,
}

/// A number of completed requests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RequestCounts {
    /// All requests.
    pub requests: u64,
    /// Those with [`RequestOutcome::Failure`].
    pub failures: u64,
    /// Those with [`RequestOutcome::Refused`].
    pub refused: u64,
    /// Those with [`RequestOutcome::Cancelled`].
    pub cancelled: u64,
    /// The cancelled requests that had not got the head of a response.
    pub unanswered: u64,
    /// The attempts after each request's first.
    pub retries: u64,
    /// The requests by status, sorted. Older proxies and agents report none, so the sum may be less than `requests`.
    pub statuses: Vec<(ResponseStatus, u64)>,
    /// One count for each bound in [`LATENCY_BUCKETS_US`], and one for everything slower. Not every request has a latency.
    pub latency: [u64; LATENCY_BUCKETS_US.len() + 1],
}

impl RequestCounts {
    /// Counts one request.
    pub fn record(&mut self, status: ResponseStatus, latency_us: Option<u64>) {
        self.record_many(status, 1);
        if let Some(latency_us) = latency_us {
            self.latency[LATENCY_BUCKETS_US.partition_point(|bound| *bound < latency_us)] += 1;
        }
    }

    /// Counts requests with the same status, and without a latency.
    pub fn record_many(&mut self, status: ResponseStatus, count: u64) {
        let add = |sum: &mut u64| *sum = sum.saturating_add(count);
        add(&mut self.requests);
        match status.outcome {
            RequestOutcome::Success => {}
            RequestOutcome::Failure => add(&mut self.failures),
            RequestOutcome::Refused => add(&mut self.refused),
            RequestOutcome::Cancelled if status.http == 0 => {
                add(&mut self.cancelled);
                add(&mut self.unanswered);
            }
            RequestOutcome::Cancelled => add(&mut self.cancelled),
        }
        self.add_status(status, count);
    }

    fn find(&self, status: ResponseStatus) -> Result<usize, usize> {
        self.statuses.binary_search_by_key(&status, |(own, _)| *own)
    }

    fn add_status(&mut self, mut status: ResponseStatus, count: u64) {
        status.grpc = status.grpc.map(|code| if code > MAX_GRPC_STATUS { GRPC_UNKNOWN } else { code });
        if self.statuses.len() >= MAX_STATUSES && status.http != 200 && self.find(status).is_err() {
            (status.http, status.grpc) = (status.http / 100 * 100, None);
        }
        match self.find(status) {
            Ok(at) => self.statuses[at].1 = self.statuses[at].1.saturating_add(count),
            Err(at) => self.statuses.insert(at, (status, count)),
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &RequestCounts) {
        self.combine(other, u64::saturating_add);
        other.statuses.iter().for_each(|(status, count)| self.add_status(*status, *count));
    }

    /// The requests that were counted after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &RequestCounts) -> RequestCounts {
        let mut later = self.clone();
        later.combine(earlier, u64::saturating_sub);
        later.statuses.retain_mut(|(status, count)| {
            *count = count.saturating_sub(earlier.find(*status).map_or(0, |at| earlier.statuses[at].1));
            *count > 0
        });
        later
    }

    fn combine(&mut self, other: &RequestCounts, operation: fn(u64, u64) -> u64) {
        let RequestCounts { requests, failures, refused, cancelled, unanswered, retries, latency, .. } = self;
        let ours = [requests, failures, refused, cancelled, unanswered, retries].into_iter().chain(latency);
        let theirs =
            [other.requests, other.failures, other.refused, other.cancelled, other.unanswered, other.retries];
        ours.zip(theirs.into_iter().chain(other.latency))
            .for_each(|(own, more)| *own = operation(*own, more));
    }

    /// The requests that succeeded or failed: those that were neither refused nor cancelled.
    #[must_use]
    pub fn finished(&self) -> u64 {
        self.requests.saturating_sub(self.refused).saturating_sub(self.cancelled)
    }

    /// The requests that succeeded.
    #[must_use]
    pub fn successes(&self) -> u64 {
        self.finished().saturating_sub(self.failures)
    }

    /// The share of the [finished](Self::finished) requests that succeeded, from 0 to 1; `None` if there are none.
    #[must_use]
    pub fn success_rate(&self) -> Option<f64> {
        (self.finished() > 0).then(|| self.successes() as f64 / self.finished() as f64)
    }

    /// Sorts what matters most first: counts with failures, then those with refusals, then the busiest.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        std::cmp::Reverse((self.failures > 0, self.refused > 0, self.requests))
    }

    /// A quantile of the latencies in microseconds, interpolated within its bucket as Prometheus does. 0 without requests.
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
