//! One HTTP request's endpoint selection, retry limit and outlier detection.
//!
//! A cancelled request and the proxy's own limits never count as failures of an endpoint.

use super::HttpClient;
use super::policy::RequestPolicy;
use super::upstream::{self, ConnectRequest, NoEndpointReason};
use crate::config::snapshot::destination::ResolvedDestination;
use crate::config::snapshot::routing::PortRouting;
use crate::config::snapshot::{OutboundPort, UpstreamChoice};
use crate::outbound::call::{client_draw, pool_key};
use crate::outbound::connect::MAX_ATTEMPTS;
use crate::telemetry::requests::{RequestStatus, RetryResult};
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::{
    AttemptFailure, ConnectFuture, ConnectionPool, EndpointSelector, ProxyError, ProxyErrorKind,
    RequestEvent, RetryCause,
};
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

/// An endpoint is ejected after this many consecutive failed requests, unless a TrafficPolicy sets another number.
const MAX_CONSECUTIVE_FAILURES: u32 = 5;

/// The backend or a mirror of a request.
pub(super) struct RequestBackend {
    pub(super) service: ServiceKey,
    pub(super) port: Arc<OutboundPort>,
    pub(super) affinity: SessionAffinity,
}

impl RequestBackend {
    pub(super) fn new(resolved: ResolvedDestination<'_>) -> Option<Self> {
        let ResolvedDestination { service, port, affinity } = resolved;
        Some(RequestBackend { service: service?.clone(), port, affinity })
    }
}

/// A picked endpoint.
pub(super) struct PickedEndpoint {
    port: Arc<OutboundPort>,
    /// The index of the target in the port's balancer.
    target: usize,
}

/// Balances the attempts of one request over a service's endpoints.
pub(super) struct ServiceSelector<'a> {
    client: &'a HttpClient<'a>,
    /// The candidates; `None` if the destination is gone.
    port: Option<Arc<OutboundPort>>,
    /// The backend's service, if a route chose one.
    pub(super) backend: Option<ServiceKey>,
    pub(super) policy: Option<Box<RequestPolicy>>,
    /// The client's hash, with affinity.
    affinity_hash: Option<u64>,
    attempt: Option<RequestAttempt>,
    attempts: usize,
    /// The targets that refused the request, and the last reason.
    refused_by: Vec<usize>,
    refusal: Option<ProxyError>,
    /// The target whose attempt failed last. The next attempt avoids its pod.
    closed_by: Option<usize>,
}

/// Counts a request against its endpoint until dropped.
struct RequestAttempt {
    port: Arc<OutboundPort>,
    target: usize,
    began_ms: u64,
    /// The application's response so far.
    status: RequestStatus,
    /// The time from which the application's latency counts, until the response's head arrives.
    latency_start: Option<Instant>,
}

impl RequestAttempt {
    fn new(port: &Arc<OutboundPort>, target: usize, now: u64) -> Self {
        port.balancer().in_flight.fetch_add(1, Ordering::Relaxed);
        port.balancer().targets[target].endpoint.load().in_flight += 1;
        RequestAttempt {
            port: Arc::clone(port),
            target,
            began_ms: now,
            status: RequestStatus::default(),
            latency_start: None,
        }
    }

    /// Follows the attempt's latency and status.
    #[inline]
    fn observe(&mut self, event: RequestEvent<'_>) {
        match event {
            // Leave the network's delay out, with a margin for its jitter. The traffic policy decides how much traffic a
            // distant cluster gets.
            RequestEvent::Sent { round_trip } if self.status.http == 0 => {
                self.latency_start.get_or_insert_with(|| Instant::now() + round_trip + round_trip / 2);
            }
            RequestEvent::Response(status) => {
                self.status.http = status;
                // A pod at its rate limit answers at once, and must not look fast for that.
                self.latency_start.take_if(|_| status == 429);
                self.record_latency();
            }
            RequestEvent::GrpcStatus(status) => self.status.grpc = Some(status),
            RequestEvent::Retried(RetryCause::Response(http, grpc)) => {
                self.status = RequestStatus { http, grpc }
            }
            _ => {}
        }
    }

    /// Records the time since the request was sent. For a cancelled request that is a lower bound, which still reveals an
    /// endpoint that never answers.
    fn record_latency(&mut self) {
        if let Some(start) = self.latency_start.take() {
            let latency_ms = start.elapsed().as_secs_f64() * 1000.0;
            self.port.balancer().targets[self.target].endpoint.load().record_latency(latency_ms, now_ms());
        }
    }

    fn record_success(self, max_failures: u32) {
        let endpoint = &self.port.balancer().targets[self.target].endpoint;
        let mut load = endpoint.load();
        if std::mem::take(&mut load.failures) >= max_failures {
            load.restart(now_ms());
            endpoint.health.record_success();
        }
    }

    fn record_failure(self, request: &ServiceSelector<'_>) {
        let (balancer, now) = (self.port.balancer(), now_ms());
        let target = &balancer.targets[self.target];
        let failures = {
            let mut load = target.endpoint.load();
            load.record_failure(self.began_ms, now);
            load.failures
        };
        if failures >= request.max_failures()
            && balancer.may_eject(now)
            && target.endpoint.health.record_failure(self.began_ms, now)
        {
            request.client.context.metrics.ejections.inc();
            request.client.context.metrics.requests.record_ejection(request.service());
            let (choice, service) = (&self.port.choices[target.choice], request.service());
            tracing::info!(%service, cluster = %choice.cluster, via = %choice.via, slot = target.slot, "ejected an endpoint after failed requests");
        }
    }
}

impl Drop for RequestAttempt {
    fn drop(&mut self) {
        self.record_latency();
        self.port.balancer().in_flight.fetch_sub(1, Ordering::Relaxed);
        self.port.balancer().targets[self.target].endpoint.load().in_flight -= 1;
    }
}

impl<'a> ServiceSelector<'a> {
    pub(super) fn new(client: &'a HttpClient<'a>, resolved: Option<ResolvedDestination<'_>>) -> Self {
        let has_affinity =
            resolved.as_ref().is_some_and(|resolved| resolved.affinity == SessionAffinity::ClientIp);
        ServiceSelector {
            client,
            port: resolved.map(|resolved| resolved.port),
            backend: None,
            policy: None,
            affinity_hash: has_affinity.then(|| client.address_hash()),
            attempt: None,
            attempts: 0,
            refused_by: Vec::new(),
            refusal: None,
            closed_by: None,
        }
    }

    fn service(&self) -> &ServiceKey {
        self.backend.as_ref().unwrap_or(&self.client.service)
    }

    fn max_failures(&self) -> u32 {
        self.policy
            .as_ref()
            .and_then(|policy| policy.consecutive_errors())
            .unwrap_or(MAX_CONSECUTIVE_FAILURES)
    }

    /// The routes and the TrafficPolicy of the port.
    pub(super) fn routing(&self) -> Option<&Arc<PortRouting>> {
        self.port.as_ref()?.routing.as_ref()
    }

    /// The current attempt's target in the port's balancer.
    pub(super) fn target(&self) -> Option<usize> {
        self.attempt.as_ref().map(|attempt| attempt.target)
    }

    /// The candidate that leads to a target.
    pub(super) fn choice_of(&self, target: Option<usize>) -> Option<&UpstreamChoice> {
        let (port, target) = self.port.as_ref().zip(target)?;
        Some(&port.choices[port.balancer().targets[target].choice])
    }

    /// Sends the request to a route's backend, or else to the dialled service, and picks its group of clusters.
    pub(super) fn set_backend(&mut self, backend: Option<RequestBackend>, affinity_hash: Option<u64>) {
        if let Some(RequestBackend { service, port, affinity }) = backend {
            self.affinity_hash = (affinity == SessionAffinity::ClientIp).then(|| self.client.address_hash());
            (self.backend, self.port) = (Some(service), Some(port));
        }
        self.affinity_hash = affinity_hash.or(self.affinity_hash);
        let draw = || (client_draw(self.affinity_hash, 1), now_ms());
        self.port = self.port.take().map(|port| port.for_call(draw));
    }

    /// Counts the response of the current attempt for or against its endpoint.
    pub(super) fn end_attempt(&mut self) {
        match self.attempt.take() {
            Some(attempt) if attempt.status.is_failure() => attempt.record_failure(self),
            Some(attempt) if attempt.status.http != 0 => attempt.record_success(self.max_failures()),
            _ => {}
        }
    }

    fn fail_attempt(&mut self, failure: AttemptFailure<'_>) {
        let (target, attempt) = (self.target(), self.attempt.take());
        match failure {
            AttemptFailure::Refused(error) => {
                self.refused_by.extend(target);
                self.refusal = Some(error.clone());
            }
            AttemptFailure::Broken | AttemptFailure::Stale => self.closed_by = target,
        }
        if let Some(attempt) = attempt.filter(|_| failure != AttemptFailure::Stale) {
            attempt.record_failure(self);
        }
    }

    /// Prepares a route's retry, which avoids the last pod and gets the full number of attempts again.
    fn restart(&mut self) {
        self.closed_by = self.target().or(self.closed_by);
        self.end_attempt();
        (self.attempts, self.refusal) = (0, None);
        self.refused_by.clear();
    }

    fn choose(&self, port: &OutboundPort, now: u64) -> Option<usize> {
        let among = |tried: &[usize]| match self.affinity_hash {
            Some(client) => port.balancer().pick_for_client(&port.choices, tried, now, client),
            None => port.balancer().pick(&port.choices, tried, now, &mut rand::rng()),
        };
        if let Some(closed_by) = self.closed_by.filter(|_| self.affinity_hash.is_none()) {
            let avoided = port.balancer().same_pod(closed_by).chain(self.refused_by.iter().copied());
            if let Some(other) = among(&avoided.collect::<Vec<_>>()) {
                return Some(other);
            }
        }
        // A refusal may only mean that a pooled session was closing. So the first target to refuse gets a second attempt if
        // no other is left.
        among(&self.refused_by).or_else(|| among(self.refused_by.get(1..)?))
    }

    /// The error for a request that no endpoint is left for.
    fn unavailable(&mut self, port: &OutboundPort) -> ProxyError {
        self.refusal.take().unwrap_or_else(|| {
            let why = match port.choices.iter().find_map(|choice| choice.dial.as_ref().err()) {
                _ if self.attempts > 0 => NoEndpointReason::AllRefused,
                Some(undialable) => NoEndpointReason::Undialable(undialable),
                None => NoEndpointReason::NoneReady,
            };
            upstream::unavailable(self.client.context, self.service(), &why)
        })
    }
}

impl EndpointSelector for ServiceSelector<'_> {
    type Endpoint = PickedEndpoint;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        self.policy.as_mut().map_or(Poll::Ready(Ok(())), |policy| policy.poll_ready(cx))
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        self.policy.as_mut().map_or(Poll::Pending, |policy| policy.poll_timeout(cx))
    }

    fn try_retry(&mut self, cause: RetryCause) -> bool {
        let Some(result) = self.policy.as_mut().and_then(|policy| policy.retry(cause)) else { return false };
        self.client.context.metrics.requests.record_retry(&self.client.service, result);
        !matches!(result, RetryResult::OverBudget)
    }

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, Self::Endpoint), ProxyError> {
        self.attempt = None;
        let Some(port) = self.port.clone() else {
            let details = format!("{} no longer exists", self.client.destination);
            return Err(ProxyError::new(ProxyErrorKind::NotFound, &details));
        };
        let now = now_ms();
        let Some(at) = self.choose(&port, now).filter(|_| self.attempts < MAX_ATTEMPTS) else {
            return Err(self.unavailable(&port));
        };
        self.attempts += 1;
        self.attempt = Some(RequestAttempt::new(&port, at, now));
        let target = &port.balancer().targets[at];
        let pool = target.endpoint.pool(pool_key(self.client.context, self.client.caller()), target.slots);
        Ok((pool, PickedEndpoint { port, target: at }))
    }

    fn connect(&self, PickedEndpoint { port, target }: &PickedEndpoint) -> ConnectFuture {
        Box::pin(upstream::connect(ConnectRequest {
            context: Arc::clone(self.client.context),
            service: self.service().clone(),
            from: self.client.from,
            port: Arc::clone(port),
            target: *target,
            affinity_hash: self.affinity_hash,
            delegated: self.client.delegated.clone(),
        }))
    }

    #[inline]
    fn observe(&mut self, event: RequestEvent<'_>) {
        if let Some(attempt) = &mut self.attempt {
            attempt.observe(event);
        }
        match event {
            RequestEvent::Failed(failure) => self.fail_attempt(failure),
            RequestEvent::Retried(_) => self.restart(),
            RequestEvent::LocalResponse { .. } => self.attempt = None,
            _ => {}
        }
    }
}
