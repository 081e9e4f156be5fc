//! The timeouts, retries, injected delay and circuit breaker of one request.

use crate::config::snapshot::routing::PortRouting;
use crate::telemetry::requests::RetryResult;
use futures::FutureExt;
use futures::future::BoxFuture;
use sealane_balance::retry::{RetryDenial, RetryLimits, RetryRules, RetrySchedule};
use sealane_http::{ProxyError, ProxyErrorKind, RetryCause};
use sealane_route::duration::RouteDuration;
use sealane_route::kind::ObjectKind;
use sealane_route::policy::RetryPolicy;
use sealane_route::table::{Backend, Retry, Rule};
use sealane_runtime::monotonic_clock::now_ms;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// Completes when the next attempt may begin. The first one brings the circuit breaker's permit.
type Wait = BoxFuture<'static, Result<Option<OwnedSemaphorePermit>, ProxyError>>;

pub(super) struct RequestPolicy {
    routing: Arc<PortRouting>,
    retry: Option<Retry>,
    schedule: RetrySchedule,
    /// The timeout of the whole request, and when it expires.
    request_timeout: Option<(Duration, Instant)>,
    attempt_timeout: Option<Duration>,
    /// Expires at the earlier of both timeouts.
    timer: Option<Pin<Box<Sleep>>>,
    wait: Option<Wait>,
    permit: Option<OwnedSemaphorePermit>,
    has_client_closed: bool,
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
            schedule: RetrySchedule::default(),
            request_timeout: request_timeout.map(|timeout| (timeout, Instant::now() + timeout)),
            attempt_timeout,
            timer: None,
            wait: first_wait(routing, rule.and_then(|rule| rule.name.as_deref())),
            permit: None,
            has_client_closed: false,
        });
        if policy.retry.is_some() || retry_policy(routing).is_some() {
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
        let scheduled = {
            // Ignore poisoning: no update under this lock can be left half done.
            let mut budget = self.routing.service.retry_budget.lock().unwrap_or_else(PoisonError::into_inner);
            self.schedule.try_retry(rules, cause, limits, &mut budget, now_ms(), rand::random())
        };
        let backoff = match scheduled {
            Ok(backoff) => backoff,
            Err(RetryDenial::OverBudget) => return Some(RetryResult::OverBudget),
            Err(RetryDenial::NoAttemptsLeft | RetryDenial::Pushback | RetryDenial::Deadline) => return None,
        };
        self.set_timer(None);
        self.wait = Some(sleep(backoff).map(|()| Ok(None)).boxed());
        Some(RetryResult::Retried)
    }
}

fn retry_policy(routing: &PortRouting) -> Option<&RetryPolicy> {
    routing.request_policy()?.spec.retries.as_ref()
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
                .caused_by(ObjectKind::TrafficPolicy.as_str(), &policy.name)
        })
    }))
}
