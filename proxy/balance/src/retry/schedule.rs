//! The retries that a route or a TrafficPolicy gives one request: how many, and after which backoff.

use super::{RetryBudget, RetryCause};
use sealane_route::policy::{GRPC_UNAVAILABLE, RetryPolicy, grpc_code};
use sealane_route::table::Retry;
use std::time::Duration;

/// The pause before the first retry, if the rule sets none.
const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);
/// The backoff doubles with each retry, this many times.
const MAX_DOUBLINGS: u32 = 3;
/// The longest pushback for which a request is held. After a longer one, the client gets the response.
const MAX_PUSHBACK: Duration = Duration::from_secs(30);
/// A request is not retried after its connection broke at this many pods. It may be what kills them.
const MAX_BROKEN_PODS: usize = 2;

/// The retry settings that apply to a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct RetryRules<'a> {
    /// `retry` of the route's rule.
    pub route: Option<&'a Retry>,
    /// `retries` of the TrafficPolicy.
    pub policy: Option<&'a RetryPolicy>,
}

impl RetryRules<'_> {
    /// Whether the rule has `attempts: 0`. That also turns off the TrafficPolicy's retries and the default repetition.
    #[must_use]
    pub fn is_disabled(self) -> bool {
        self.route.is_some_and(|retry| retry.attempts == Some(0))
    }

    /// How many retries the request may have in all, for this cause.
    #[must_use]
    pub fn max_retries(self, cause: RetryCause) -> u32 {
        if self.is_disabled() {
            return 0;
        }
        let by_route = self.route.filter(|retry| match cause {
            RetryCause::Response(status, grpc_status) => {
                retry.codes.contains(&status) || grpc_status == Some(GRPC_UNAVAILABLE)
            }
            RetryCause::NoResponse | RetryCause::NotDelivered => true,
        });
        let by_policy = self.policy.filter(|policy| match cause {
            RetryCause::Response(_, Some(code)) => {
                policy.grpc_codes.iter().any(|name| grpc_code(name) == Some(code))
            }
            RetryCause::Response(_, None) | RetryCause::NoResponse | RetryCause::NotDelivered => false,
        });
        by_route
            .map(|retry| retry.attempts.unwrap_or(1))
            .max(by_policy.map(|policy| policy.grpc_attempts))
            .unwrap_or(0)
    }

    /// Whether a TrafficPolicy states a budget. One that only names gRPC codes has the default.
    fn has_stated_budget(self) -> bool {
        let default = RetryPolicy::default();
        self.policy.is_some_and(|policy| {
            policy.grpc_codes.is_empty()
                || (policy.budget_percent, policy.min_per_second)
                    != (default.budget_percent, default.min_per_second)
        })
    }

    fn base_backoff(self) -> Duration {
        let written = self.route.and_then(|retry| retry.backoff.as_ref());
        written.map_or(DEFAULT_BACKOFF, |backoff| backoff.non_zero().unwrap_or_default())
    }
}

/// What a gRPC server asks for in `grpc-retry-pushback-ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pushback {
    /// Wait exactly this long instead of the backoff.
    Delay(Duration),
    /// Do not retry.
    Stop,
}

/// The limits that the client and the server put on one retry.
#[derive(Debug, Clone, Copy, Default)]
pub struct RetryLimits {
    /// The time until the request's deadline.
    pub time_left: Option<Duration>,
    /// The pushback in the response.
    pub pushback: Option<Pushback>,
}

/// Why a request is not retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDenial {
    /// The rules have no further retry for this cause.
    NoAttemptsLeft,
    /// The server forbids a retry, or asks for too long a delay.
    Pushback,
    /// The backoff would pass the deadline. The attempt's own error tells the client more than a timeout.
    Deadline,
    /// The connection has broken at two pods.
    BrokenPods,
    /// The retry budget is exhausted.
    OverBudget,
}

/// The retries that one request has had.
#[derive(Debug, Default)]
pub struct RetrySchedule {
    retries: u32,
    doublings: u32,
    broken_pods: Vec<u64>,
}

impl RetrySchedule {
    /// Notes that the connection or the stream of an attempt has broken at this pod.
    pub fn record_broken(&mut self, pod: u64) {
        if !self.broken_pods.contains(&pod) {
            self.broken_pods.push(pod);
        }
    }

    /// Whether the request must go to no further pod, not even by a default retry.
    #[must_use]
    pub fn may_kill_pods(&self) -> bool {
        self.broken_pods.len() >= MAX_BROKEN_PODS
    }

    /// Whether the request has had a retry. Its end then belongs into [`RetryBudget::record_result`].
    #[must_use]
    pub fn has_retried(&self) -> bool {
        self.retries > 0
    }

    /// Takes a retry from the rules and the budget, and returns the pause before it. `roll` is random, from 0 to 1.
    ///
    /// # Errors
    /// Fails if there is no retry. The budget is then unchanged.
    pub fn try_retry(
        &mut self,
        rules: RetryRules<'_>,
        cause: RetryCause,
        limits: RetryLimits,
        budget: &mut RetryBudget,
        now_ms: u64,
        roll: f64,
    ) -> Result<Duration, RetryDenial> {
        if self.retries >= rules.max_retries(cause) {
            return Err(RetryDenial::NoAttemptsLeft);
        }
        if self.may_kill_pods() {
            return Err(RetryDenial::BrokenPods);
        }
        let backoff = match limits.pushback {
            None => (rules.base_backoff() * (1 << self.doublings)).mul_f64(1.0 + roll / 2.0),
            Some(Pushback::Delay(delay)) if delay <= MAX_PUSHBACK => delay,
            Some(_) => return Err(RetryDenial::Pushback),
        };
        if limits.time_left.is_some_and(|left| backoff >= left) {
            return Err(RetryDenial::Deadline);
        }
        let may_help = self.has_retried() || rules.has_stated_budget() || budget.try_first_retry();
        if !may_help || !budget.try_retry(rules.policy.unwrap_or(&RetryPolicy::default()), now_ms) {
            return Err(RetryDenial::OverBudget);
        }
        self.retries += 1;
        self.doublings = if limits.pushback.is_some() { 0 } else { MAX_DOUBLINGS.min(self.doublings + 1) };
        Ok(backoff)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_restarts_after_a_pushback_and_respects_the_limits() {
        let route = Retry { codes: Vec::new(), attempts: Some(7), backoff: None };
        let rules = RetryRules { route: Some(&route), policy: None };
        let (mut schedule, mut budget) = (RetrySchedule::default(), RetryBudget::default());
        let delay = |ms| Some(Pushback::Delay(Duration::from_millis(ms)));
        for (pushback, left_ms, roll, expected) in [
            (None, None, 0.0, Ok(25)),
            (None, None, 1.0, Ok(75)),
            (None, Some(100), 0.0, Err(RetryDenial::Deadline)),
            (None, Some(101), 0.0, Ok(100)),
            (None, None, 0.0, Ok(200)),
            (None, None, 0.0, Ok(200)),
            (Some(Pushback::Stop), None, 0.0, Err(RetryDenial::Pushback)),
            (delay(30_001), None, 0.0, Err(RetryDenial::Pushback)),
            (delay(900), Some(500), 0.0, Err(RetryDenial::Deadline)),
            (delay(900), None, 1.0, Ok(900)),
            (None, None, 0.0, Ok(25)),
            (delay(1), None, 0.0, Err(RetryDenial::NoAttemptsLeft)),
        ] {
            let limits = RetryLimits { pushback, time_left: left_ms.map(Duration::from_millis) };
            let backoff =
                schedule.try_retry(rules, RetryCause::Response(200, Some(14)), limits, &mut budget, 0, roll);
            assert_eq!(backoff, expected.map(Duration::from_millis), "{limits:?}");
        }
    }
}
