//! The retry budget of one service: it keeps the retries of routes to a share of the requests.
//!
//! The default budget also stops retries that do not help, so that they cannot multiply along a chain of services. A request counts
//! only when all its retries have failed. So during a restart that the route's retries can bridge, none is denied.

use sealane_route::policy::RetryPolicy;

/// The length of the sliding window, in seconds.
const WINDOW_SECONDS: u64 = 10;
/// Requests in vain are counted in tenths. Each new request takes one back, so one in ten is retried even if none succeeds.
const FUTILE_COST: u32 = 10;
/// The default budget denies the first retry of a request after this many requests that were retried in vain.
const MAX_FUTILE_REQUESTS: u32 = 4;
/// A retry that succeeds takes back this many, so retries continue while they save one request in four.
const HELPFUL_CREDIT: u32 = 3;

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    second: u64,
    requests: u64,
    retries: u64,
}

/// The requests and the retries of the last ten seconds.
#[derive(Debug, Default)]
pub struct RetryBudget {
    buckets: [Bucket; WINDOW_SECONDS as usize],
    futile: u32,
}

impl RetryBudget {
    fn bucket(&mut self, now_ms: u64) -> &mut Bucket {
        let second = now_ms / 1000;
        let bucket = &mut self.buckets[(second % WINDOW_SECONDS) as usize];
        if bucket.second != second {
            *bucket = Bucket { second, ..Bucket::default() };
        }
        bucket
    }

    /// Counts a request that may be retried.
    pub fn record_request(&mut self, now_ms: u64) {
        self.bucket(now_ms).requests += 1;
        self.futile = self.futile.saturating_sub(1);
    }

    /// Whether the default budget lets a request begin its retries. While they do not help, it is charged in advance.
    pub(super) fn try_first_retry(&mut self) -> bool {
        let limit = MAX_FUTILE_REQUESTS * FUTILE_COST;
        let is_allowed = self.futile + FUTILE_COST <= limit + FUTILE_COST / 2;
        if is_allowed && self.futile + 2 * FUTILE_COST > limit {
            self.futile += FUTILE_COST;
        }
        is_allowed
    }

    /// Counts the end of a request that was retried.
    pub fn record_result(&mut self, has_succeeded: bool) {
        self.futile = match has_succeeded {
            true => self.futile.saturating_sub(HELPFUL_CREDIT * FUTILE_COST),
            false => (self.futile + FUTILE_COST).min(MAX_FUTILE_REQUESTS * FUTILE_COST).max(self.futile),
        };
    }

    /// Counts a retry if the budget allows it. It counts from now, not from the end of its backoff.
    pub fn try_retry(&mut self, policy: &RetryPolicy, now_ms: u64) -> bool {
        let recent = self.buckets.iter().filter(|bucket| bucket.second + WINDOW_SECONDS > now_ms / 1000);
        let (requests, retries) = recent.fold((0, 0), |sum, b| (sum.0 + b.requests, sum.1 + b.retries));
        let share = requests * u64::from(policy.budget_percent) / 100;
        let is_allowed = retries < share + u64::from(policy.min_per_second) * WINDOW_SECONDS;
        self.bucket(now_ms).retries += u64::from(is_allowed);
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_adds_only_the_budget() {
        let (policy, mut budget, mut retries) = (RetryPolicy::default(), RetryBudget::default(), 0);
        for now_ms in 0..10_000 {
            budget.record_request(now_ms);
            retries += (0..2).filter(|_| budget.try_retry(&policy, now_ms)).count();
        }
        assert_eq!(retries, 2_000 + 100);
        assert!(!budget.try_retry(&policy, 9_999));
        assert_eq!((0..1_000).filter(|_| budget.try_retry(&policy, 20_000)).count(), 100);
    }
}
