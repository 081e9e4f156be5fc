//! One HTTP request's endpoint selection, retry limit, outlier detection and metrics.
//!
//! A cancelled request and the proxy's own limits never count as failures of an endpoint.

use super::HttpClient;
use super::policy::RequestPolicy;
use super::record::RequestRecord;
use super::route::{self, RequestBackend};
use super::upstream::{self, ConnectRequest};
use crate::config::app_protocol::AppProtocol;
use crate::config::snapshot::{ConfigSnapshot, OutboundPort, UpstreamChoice};
use crate::outbound::call::{client_draw, client_hash, pool_key};
use crate::outbound::connect::MAX_ATTEMPTS;
use crate::telemetry::requests::{MirrorResult, RequestStatus, RetryResult};
use futures::future::BoxFuture;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::{
    AttemptFailure, ConnectFuture, ConnectionPool, Dispatch, HeaderEdit, MirrorSender, ProxyError,
    ProxyErrorKind, RequestPlan, RetryCause, forward_mirror, mirror_channel,
};
use sealane_route::matches::RouteRequest;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// An endpoint is ejected after this many consecutive failed requests, unless a TrafficPolicy sets another number.
const MAX_CONSECUTIVE_FAILURES: u32 = 5;

/// Limits the mirrored requests in flight. Further ones are dropped.
static MIRRORS: Semaphore = Semaphore::const_new(1024);

/// The state of one request.
pub(super) struct RequestDispatch<'a> {
    client: &'a HttpClient<'a>,
    /// The configuration when the request began, until the request is routed.
    snapshot: Option<Arc<ConfigSnapshot>>,
    /// The candidates; `None` if the destination is gone.
    port: Option<Arc<OutboundPort>>,
    /// The backend's service, if a route chose one.
    backend: Option<ServiceKey>,
    policy: Option<Box<RequestPolicy>>,
    is_http: bool,
    /// The client's hash, with affinity.
    affinity_hash: Option<u64>,
    attempt: Option<RequestAttempt>,
    /// The target of the last attempt.
    target: Option<usize>,
    attempts: usize,
    /// The targets that refused the request, and the last reason.
    refused_by: Vec<usize>,
    refusal: Option<ProxyError>,
    /// The target whose attempt failed last. The next attempt avoids its pod.
    closed_by: Option<usize>,
    record: RequestRecord,
}

/// Counts a request against its endpoint until dropped.
struct RequestAttempt {
    port: Arc<OutboundPort>,
    target: usize,
    began_ms: u64,
    /// The time from which the application's latency counts, until the response's head arrives.
    latency_start: Option<Instant>,
}

impl RequestAttempt {
    fn new(port: &Arc<OutboundPort>, target: usize, now: u64) -> Self {
        port.balancer().in_flight.fetch_add(1, Ordering::Relaxed);
        port.balancer().targets[target].endpoint.load().in_flight += 1;
        RequestAttempt { port: Arc::clone(port), target, began_ms: now, latency_start: None }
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

    fn record_failure(self, request: &RequestDispatch<'_>) {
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

/// The candidate that leads to a target of a port's balancer.
fn choice_of(port: Option<&OutboundPort>, target: Option<usize>) -> Option<&UpstreamChoice> {
    let (port, target) = port.zip(target)?;
    Some(&port.choices[port.balancer().targets[target].choice])
}

impl<'a> RequestDispatch<'a> {
    /// Begins a request under the current configuration.
    pub(super) fn new(client: &'a HttpClient<'a>) -> Self {
        let snapshot = client.context.current.load();
        let resolved = snapshot.resolve(client.destination);
        let has_affinity =
            resolved.as_ref().is_some_and(|resolved| resolved.affinity == SessionAffinity::ClientIp);
        RequestDispatch {
            client,
            is_http: resolved.as_ref().is_some_and(|resolved| resolved.port.protocol == AppProtocol::Http),
            port: resolved.map(|resolved| resolved.port),
            snapshot: Some(snapshot),
            backend: None,
            policy: None,
            affinity_hash: has_affinity.then(|| client_hash(client.from.ip(), client.caller())),
            attempt: None,
            target: None,
            attempts: 0,
            refused_by: Vec::new(),
            refusal: None,
            closed_by: None,
            record: RequestRecord::begin(),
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

    fn client_hash(&self) -> u64 {
        client_hash(self.client.from.ip(), self.client.caller())
    }

    /// Sends the request to a route's backend, or else to the dialled service, and picks its group of clusters.
    fn set_backend(&mut self, backend: Option<RequestBackend>, affinity_hash: Option<u64>) {
        if let Some(RequestBackend { service, port, affinity }) = backend {
            self.affinity_hash = (affinity == SessionAffinity::ClientIp).then(|| self.client_hash());
            (self.backend, self.port) = (Some(service), Some(port));
        }
        self.affinity_hash = affinity_hash.or(self.affinity_hash);
        let draw = || (client_draw(self.affinity_hash, 1), now_ms());
        self.port = self.port.take().map(|port| port.for_call(draw));
    }

    /// Applies the routes and the TrafficPolicy of the port.
    fn apply_routes(&mut self, request: &impl RouteRequest) -> Option<Box<RequestPlan>> {
        let snapshot = self.snapshot.take()?;
        // The last request of a connection to a port that is no longer HTTP passes as it is.
        let routing = self.port.as_ref().filter(|_| self.is_http)?.routing.as_ref()?;
        let mut decision =
            route::decide(&snapshot, (&self.client.service, routing), request, || self.client_hash());
        self.record.rule = decision.rule.and_then(|at| Some((routing.matcher.clone()?, at)));
        self.policy = decision.policy;
        self.set_backend(decision.backend, decision.affinity_hash);
        for mirror in decision.mirrors.into_iter().filter_map(|backend| self.start_mirror(backend)) {
            decision.plan.get_or_insert_default().mirrors.push(mirror);
        }
        decision.plan
    }

    /// Starts the task of a mirror; `None` if the mirror is dropped.
    fn start_mirror(&self, backend: Option<RequestBackend>) -> Option<MirrorSender> {
        let HttpClient { context, from, destination, .. } = *self.client;
        let (Some(backend), Ok(permit)) = (backend, MIRRORS.try_acquire()) else {
            context.metrics.requests.record_mirror(MirrorResult::Dropped);
            return None;
        };
        let (sender, receiver) = mirror_channel(&self.client.limits());
        let (context, destination, delegated) =
            (Arc::clone(context), destination.clone(), self.client.delegated.clone());
        tokio::spawn(async move {
            let (service, metrics) = (
                backend.service.clone(),
                context.metrics.requests.edges.service(ConnectionSide::Calling, &backend.service),
            );
            let client = HttpClient {
                context: &context,
                from,
                destination: &destination,
                service,
                metrics,
                delegated,
            };
            let mut dispatch = RequestDispatch::new(&client);
            dispatch.snapshot = None;
            dispatch.set_backend(Some(backend), None);
            let is_answered = forward_mirror(receiver, client.limits(), dispatch).await;
            let result = if is_answered { MirrorResult::Answered } else { MirrorResult::Dropped };
            context.metrics.requests.record_mirror(result);
            drop(permit);
        });
        Some(sender)
    }

    /// Counts the response of the current attempt for or against its endpoint.
    fn end_attempt(&mut self, status: RequestStatus) {
        match self.attempt.take() {
            Some(attempt) if status.is_failure() => attempt.record_failure(self),
            Some(attempt) if status.http != 0 => attempt.record_success(self.max_failures()),
            _ => {}
        }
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
                _ if self.attempts > 0 => "its endpoints refused every attempt".to_owned(),
                Some(undialable) => undialable.to_string(),
                None => "it has no ready endpoint".to_owned(),
            };
            upstream::unavailable(self.client.context, self.service(), &why)
        })
    }
}

impl Dispatch for RequestDispatch<'_> {
    /// A port, and the index of a target in its balancer.
    type Endpoint = (Arc<OutboundPort>, usize);

    fn route(&mut self, request: &impl RouteRequest) -> Option<Box<RequestPlan>> {
        // A mirror's copy is no request of the application.
        self.snapshot.as_ref()?;
        let mut plan = self.apply_routes(request);
        self.record.detail = self.client.context.metrics.sinks.begin(ConnectionSide::Calling, request);
        if let Some(traceparent) = self.record.detail.as_ref().and_then(|detail| detail.traceparent()) {
            plan.get_or_insert_default().request_edits.push(HeaderEdit::set("traceparent", traceparent));
        }
        plan
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        self.policy.as_mut().map_or(Poll::Ready(Ok(())), |policy| policy.poll_ready(cx))
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        self.policy.as_mut().map_or(Poll::Pending, |policy| policy.poll_timeout(cx))
    }

    fn retry(&mut self, cause: RetryCause) -> bool {
        let Some(result) = self.policy.as_mut().and_then(|policy| policy.retry(cause)) else { return false };
        self.client.context.metrics.requests.record_retry(&self.client.service, result);
        if matches!(result, RetryResult::OverBudget) {
            return false;
        }
        self.closed_by = self.attempt.as_ref().map(|attempt| attempt.target).or(self.closed_by);
        let status = match cause {
            RetryCause::Response(http, grpc) => RequestStatus { http, grpc },
            RetryCause::NoResponse => RequestStatus::default(),
        };
        self.end_attempt(status);
        self.record.on_retry(status, choice_of(self.port.as_deref(), self.target.take()));
        (self.attempts, self.refusal) = (0, None);
        self.refused_by.clear();
        true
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
        if let Some(earlier) = self.target.replace(at) {
            self.record.on_retry(RequestStatus::default(), choice_of(Some(&port), Some(earlier)));
        }
        self.attempts += 1;
        self.attempt = Some(RequestAttempt::new(&port, at, now));
        let target = &port.balancer().targets[at];
        let pool = target.endpoint.pool(pool_key(self.client.context, self.client.caller()), target.slots);
        Ok((pool, (port, at)))
    }

    fn connect(&self, (port, target): &Self::Endpoint) -> ConnectFuture {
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

    fn closes_connection(&self) -> bool {
        // The client of a draining gateway reconnects to another gateway.
        !self.is_http || self.client.delegated.is_some() && self.client.context.drain.draining()
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.client.context.memory_budget.track_until_revoked(
            self.client.service.to_string().into(),
            true,
            flow,
        )
    }

    fn on_sent(&mut self, round_trip: Duration) {
        // Leave the network's delay out, with a margin for its jitter. The traffic policy decides how much traffic a distant
        // cluster gets.
        if let Some(attempt) = self.attempt.as_mut().filter(|_| self.record.status.http == 0) {
            attempt.latency_start.get_or_insert_with(|| Instant::now() + round_trip + round_trip / 2);
        }
    }

    fn on_failure(&mut self, failure: AttemptFailure) {
        let attempt = self.attempt.take();
        let target = attempt.as_ref().map(|attempt| attempt.target);
        match failure {
            AttemptFailure::Refused(error) => {
                self.refused_by.extend(target);
                self.refusal = Some(error);
            }
            AttemptFailure::Broken => {
                self.closed_by = target;
                self.record.on_broken();
            }
            AttemptFailure::Stale => {
                self.closed_by = target;
                return;
            }
        }
        attempt.into_iter().for_each(|attempt| attempt.record_failure(self));
    }

    fn on_response(&mut self, status: u16) {
        self.record.status.http = status;
        if let Some(attempt) = &mut self.attempt {
            // A pod at its rate limit answers at once, and must not look fast for that.
            attempt.latency_start.take_if(|_| status == 429);
            attempt.record_latency();
        }
    }

    fn on_grpc_status(&mut self, status: u8) {
        self.record.status.grpc = Some(status);
    }

    fn on_local_response(&mut self, http: u16, grpc: Option<u8>, error: Option<&ProxyError>) {
        self.attempt = None;
        let choice = choice_of(self.port.as_deref(), self.target);
        self.record.on_local_response(self.client, (RequestStatus { http, grpc }, error), choice);
    }
}

impl Drop for RequestDispatch<'_> {
    fn drop(&mut self) {
        self.end_attempt(self.record.status);
        self.record.end(self.client, self.backend.as_ref(), choice_of(self.port.as_deref(), self.target));
    }
}
