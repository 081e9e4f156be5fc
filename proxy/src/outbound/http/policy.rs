//! The timeouts, retries, injected delay and circuit breaker of one request.

use crate::config::snapshot::routing::PortRouting;
use crate::telemetry::requests::RetryResult;
use futures::FutureExt;
use futures::future::BoxFuture;
use sealane_balance::outcome::Outcome;
use sealane_balance::retry::{RetryBudget, RetryDenial, RetryLimits, RetryRules, RetrySchedule};
use sealane_core::diagnostics::requests::ProxyErrorCause;
use sealane_http::{ProxyError, ProxyErrorKind, RetryCause};
use sealane_route::duration::RouteDuration;
use sealane_route::kind::ObjectKind;
use sealane_route::policy::RetryPolicy;
use sealane_route::table::{Backend, Retry, Rule};
use sealane_runtime::monotonic_clock::now_ms;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// Completes when the next attempt may begin. The first one brings the circuit breaker's permit.
type Wait = BoxFuture<'static, Result<Option<OwnedSemaphorePermit>, ProxyError>>;

/// How long a request has waited for its attempts to begin.
#[derive(Default, Clone, Copy)]
struct WaitTimes {
    injected_delay: Duration,
    /// The injected delay and the queue.
    before_first: Duration,
    /// `None` before the first retry.
    backoff: Option<Duration>,
    waiting_since: Option<Instant>,
}

impl WaitTimes {
    fn stop(&mut self) {
        if let Some(since) = self.waiting_since.take() {
            *self.backoff.as_mut().unwrap_or(&mut self.before_first) += since.elapsed();
        }
    }
}

pub(super) struct RequestPolicy {
    routing: Arc<PortRouting>,
    retry: Option<Retry>,
    pub(super) schedule: RetrySchedule,
    /// The timeout of the whole request, and when it expires.
    request_timeout: Option<(Duration, Instant)>,
    attempt_timeout: Option<Duration>,
    /// Expires at the earlier of both timeouts.
    timer: Option<Pin<Box<Sleep>>>,
    wait: Option<Wait>,
    wait_times: WaitTimes,
    permit: Option<OwnedSemaphorePermit>,
    has_client_closed: bool,
    /// That of the last attempt.
    pub(super) outcome: Option<Outcome>,
}

impl RequestPolicy {
    /// Whether a rule has timeouts or retries.
    pub(super) fn is_needed_by(rule: &Rule<Backend>) -> bool {
        rule.retry.is_some() || rule.timeouts.request.is_some() || rule.timeouts.backend_request.is_some()
    }

    /// `None` if neither the rule nor a TrafficPolicy sets anything.
    pub(super) fn new(routing: &Arc<PortRouting>, rule: Option<&Rule<Backend>>) -> Option<Box<Self>> {
        let non_zero = |duration: &Option<RouteDuration>| duration.as_ref().and_then(RouteDuration::non_zero);
        let request_timeout = rule.and_then(|rule| non_zero(&rule.timeouts.request));
        let attempt_timeout = rule.and_then(|rule| non_zero(&rule.timeouts.backend_request));
        let retry = rule.and_then(|rule| rule.retry.clone());
        let has_timeout = request_timeout.or(attempt_timeout).is_some();
        if !has_timeout && retry.is_none() && routing.request_policy().is_none() {
            return None;
        }
        let delay = injected_delay(routing, rule.and_then(|rule| rule.name.as_deref()));
        let mut policy = Box::new(RequestPolicy {
            routing: Arc::clone(routing),
            retry,
            schedule: RetrySchedule::default(),
            request_timeout: request_timeout.map(|timeout| (timeout, Instant::now() + timeout)),
            attempt_timeout,
            timer: None,
            wait: first_wait(routing, delay),
            wait_times: WaitTimes { injected_delay: delay.unwrap_or_default(), ..WaitTimes::default() },
            permit: None,
            has_client_closed: false,
            outcome: None,
        });
        if policy.retry.is_some() || retry_policy(routing).is_some() {
            lock_budget(routing).record_request(now_ms());
        }
        policy.set_timer(None);
        Some(policy)
    }

    /// After how many failed requests in a row an endpoint is ejected, if the TrafficPolicy says so.
    pub(super) fn consecutive_errors(&self) -> Option<u32> {
        self.routing.request_policy()?.spec.circuit_breaker.as_ref()?.consecutive_errors
    }

    fn set_timer(&mut self, attempt_timeout: Option<Duration>) {
        let attempt = attempt_timeout.map(|timeout| Instant::now() + timeout);
        let deadline = attempt.into_iter().chain(self.request_timeout.map(|(_, deadline)| deadline)).min();
        if self.timer.as_ref().map(|timer| timer.deadline()) != deadline {
            self.timer = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        }
    }

    /// Ready when the next attempt may begin. Its timeout starts then.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        if let Some(wait) = &mut self.wait {
            let Poll::Ready(result) = wait.poll_unpin(cx) else {
                self.wait_times.waiting_since.get_or_insert_with(Instant::now);
                return Poll::Pending;
            };
            self.wait_times.stop();
            self.wait = None;
            self.permit = result?.or(self.permit.take()).filter(|_| !self.has_client_closed);
        }
        self.set_timer(self.attempt_timeout);
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        let Some(timer) = &mut self.timer else { return Poll::Pending };
        ready!(timer.poll_unpin(cx));
        let (field, timeout) = match self.request_timeout {
            Some((timeout, deadline)) if deadline == timer.deadline() => ("request", timeout),
            _ => ("backendRequest", self.attempt_timeout.unwrap_or_default()),
        };
        let details = format!("the route's timeouts.{field} of {timeout:?} has expired");
        Poll::Ready(ProxyError::new(ProxyErrorKind::Timeout, &details))
    }

    /// Frees the request's place in the circuit breaker. A client that has left cannot be told from one that has half-closed,
    /// so the request itself goes on.
    pub(super) fn on_client_closed(&mut self) {
        (self.permit, self.has_client_closed) = (None, true);
    }

    /// What the request has waited for longer than `minimum`, if anything.
    pub(super) fn wait_longer_than(&self, minimum: Duration) -> Option<ProxyErrorCause> {
        let mut times = self.wait_times;
        times.stop();
        let waits = [
            (ProxyErrorCause::InjectedDelay, times.before_first.min(times.injected_delay)),
            (ProxyErrorCause::Queued, times.before_first.saturating_sub(times.injected_delay)),
            (ProxyErrorCause::RetryBackoff, times.backoff.unwrap_or_default()),
        ];
        waits.into_iter().find(|(_, time)| *time > minimum).map(|(cause, _)| cause)
    }

    /// The TrafficPolicy that configures a wait; `None` if the route does.
    pub(super) fn policy_of(&self, wait: ProxyErrorCause) -> Option<String> {
        let is_of_route = wait == ProxyErrorCause::RetryBackoff && self.retry.is_some();
        let policy = self.routing.service.policy.as_ref().filter(|_| !is_of_route)?;
        Some(format!("{} {}", ObjectKind::TrafficPolicy.as_str(), policy.name))
    }

    /// Whether the rule turns retries off.
    pub(super) fn disables_retries(&self) -> bool {
        RetryRules { route: self.retry.as_ref(), policy: None }.is_disabled()
    }

    /// Decides about a retry, and starts its backoff; `None` if nothing asks for one.
    pub(super) fn retry(&mut self, cause: RetryCause, mut limits: RetryLimits) -> Option<RetryResult> {
        let rules = RetryRules { route: self.retry.as_ref(), policy: retry_policy(&self.routing) };
        // A successful response takes no lock.
        if rules.max_retries(cause) == 0 {
            return None;
        }
        let time_left =
            self.request_timeout.map(|(_, deadline)| deadline.saturating_duration_since(Instant::now()));
        limits.time_left = limits.time_left.into_iter().chain(time_left).min();
        let scheduled = self.schedule.try_retry(
            rules,
            cause,
            limits,
            &mut lock_budget(&self.routing),
            now_ms(),
            rand::random(),
        );
        let backoff = match scheduled {
            Ok(backoff) => backoff,
            Err(RetryDenial::OverBudget) => return Some(RetryResult::OverBudget),
            Err(
                RetryDenial::NoAttemptsLeft
                | RetryDenial::Pushback
                | RetryDenial::Deadline
                | RetryDenial::BrokenPods,
            ) => return None,
        };
        self.set_timer(None);
        self.wait_times.backoff.get_or_insert_default();
        self.wait = Some(sleep(backoff).map(|()| Ok(None)).boxed());
        Some(RetryResult::Retried)
    }
}

impl Drop for RequestPolicy {
    fn drop(&mut self) {
        if self.schedule.has_retried() && self.outcome != Some(Outcome::Cancelled) {
            lock_budget(&self.routing).record_result(self.outcome == Some(Outcome::Success));
        }
    }
}

fn lock_budget(routing: &PortRouting) -> MutexGuard<'_, RetryBudget> {
    // Ignore poisoning: no update under this lock can be left half done.
    routing.service.retry_budget.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retry_policy(routing: &PortRouting) -> Option<&RetryPolicy> {
    routing.request_policy()?.spec.retries.as_ref()
}

fn injected_delay(routing: &PortRouting, rule: Option<&str>) -> Option<Duration> {
    let delay = routing.request_policy()?.spec.faults_for(rule).and_then(|faults| faults.delay.as_ref());
    let delay = delay.filter(|delay| rand::random_range(0..100) < delay.percent);
    delay?.duration.non_zero()
}

/// The injected delay, and then the circuit breaker's queue.
fn first_wait(routing: &Arc<PortRouting>, delay: Option<Duration>) -> Option<Wait> {
    routing.request_policy()?;
    if delay.is_none() && routing.service.circuit_breaker.is_none() {
        return None;
    }
    let service = Arc::clone(&routing.service);
    Some(Box::pin(async move {
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        let Some((breaker, policy)) = service.circuit_breaker.as_ref().zip(service.policy.as_ref()) else {
            return Ok(None);
        };
        breaker.acquire().await.map(Some).ok_or_else(|| {
            let details =
                format!("the circuit breaker of TrafficPolicy {} has too many requests", policy.name);
            ProxyError::new(ProxyErrorKind::ConnectionLimit, &details)
                .caused_by(ObjectKind::TrafficPolicy.as_str(), &policy.name)
        })
    }))
}
