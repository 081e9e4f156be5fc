//! The timeouts, retries, injected delay and circuit breaker of one request.

use crate::config::snapshot::routing::PortRouting;
use crate::telemetry::requests::RetryResult;
use futures::FutureExt;
use futures::future::BoxFuture;
use sealane_http::{ProxyError, ProxyErrorKind, RetryCause};
use sealane_route::duration::RouteDuration;
use sealane_route::policy::{RetryPolicy, grpc_code};
use sealane_route::table::{Backend, Retry, Rule};
use sealane_runtime::monotonic_clock::now_ms;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// The pause before the first retry, if the rule sets none.
const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);
/// The backoff doubles with each retry, up to this factor.
const MAX_BACKOFF_FACTOR: u32 = 8;

/// Completes when the next attempt may begin. The first one brings the circuit breaker's permit.
type Wait = BoxFuture<'static, Result<Option<OwnedSemaphorePermit>, ProxyError>>;

pub(super) struct RequestPolicy {
    routing: Arc<PortRouting>,
    retry: Option<Retry>,
    retries: u32,
    /// The timeout of the whole request, and when it expires.
    request_timeout: Option<(Duration, Instant)>,
    attempt_timeout: Option<Duration>,
    /// Expires at the earlier of both timeouts.
    timer: Option<Pin<Box<Sleep>>>,
    wait: Option<Wait>,
    permit: Option<OwnedSemaphorePermit>,
}

impl RequestPolicy {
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
        let mut policy = Box::new(RequestPolicy {
            routing: Arc::clone(routing),
            retry,
            retries: 0,
            request_timeout: request_timeout.map(|timeout| (timeout, Instant::now() + timeout)),
            attempt_timeout,
            timer: None,
            wait: first_wait(routing, rule.and_then(|rule| rule.name.as_deref())),
            permit: None,
        });
        if policy.retry.is_some() || policy.retry_policy().is_some() {
            // Ignore poisoning: no update under this lock can be left half done.
            routing
                .service
                .retry_budget
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .record_request(now_ms());
        }
        policy.set_timer(None);
        Some(policy)
    }

    fn retry_policy(&self) -> Option<&RetryPolicy> {
        self.routing.request_policy()?.spec.retries.as_ref()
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
            let result = ready!(wait.poll_unpin(cx));
            self.wait = None;
            self.permit = result?.or(self.permit.take());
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

    /// How many retries the request may have in all, for this cause.
    fn max_retries(&self, cause: RetryCause) -> u32 {
        let by_route = self.retry.as_ref().filter(|retry| match cause {
            RetryCause::Response(status, _) => retry.codes.contains(&status),
            RetryCause::NoResponse => true,
        });
        let by_policy = self.retry_policy().filter(|policy| match cause {
            RetryCause::Response(_, Some(code)) => {
                policy.grpc_codes.iter().any(|name| grpc_code(name) == Some(code))
            }
            RetryCause::Response(_, None) | RetryCause::NoResponse => false,
        });
        by_route
            .map(|retry| retry.attempts.unwrap_or(1))
            .max(by_policy.map(|policy| policy.grpc_attempts))
            .unwrap_or(0)
    }

    /// Decides about a retry, and starts its backoff; `None` if nothing asks for one.
    pub(super) fn retry(&mut self, cause: RetryCause) -> Option<RetryResult> {
        if self.retries >= self.max_retries(cause) {
            return None;
        }
        let written = self.retry.as_ref().and_then(|retry| retry.backoff.as_ref());
        let base = written.map_or(DEFAULT_BACKOFF, |backoff| backoff.non_zero().unwrap_or_default());
        let backoff =
            (base * MAX_BACKOFF_FACTOR.min(1 << self.retries)).mul_f64(rand::random_range(1.0..1.5));
        // The application's own error tells the client more than a timeout during the backoff.
        if self.request_timeout.is_some_and(|(_, deadline)| Instant::now() + backoff >= deadline) {
            return None;
        }
        let is_allowed = {
            // Ignore poisoning: no update under this lock can be left half done.
            let mut budget = self.routing.service.retry_budget.lock().unwrap_or_else(PoisonError::into_inner);
            budget.try_retry(self.retry_policy().unwrap_or(&RetryPolicy::default()), now_ms())
        };
        if !is_allowed {
            return Some(RetryResult::OverBudget);
        }
        self.retries += 1;
        self.set_timer(None);
        self.wait = Some(sleep(backoff).map(|()| Ok(None)).boxed());
        Some(RetryResult::Retried)
    }
}

/// The injected delay, and then the circuit breaker's queue.
fn first_wait(routing: &Arc<PortRouting>, rule: Option<&str>) -> Option<Wait> {
    let delay = routing.request_policy()?.spec.faults_for(rule).and_then(|faults| faults.delay.as_ref());
    let delay = delay.filter(|delay| rand::random_range(0..100) < delay.percent);
    let delay = delay.and_then(|delay| delay.duration.non_zero());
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
        })
    }))
}
