//! Selects the endpoints for the attempts of one HTTP request, and reports their outcomes to the balancer.

use super::HttpClient;
use super::affinity::RequestAffinity;
use super::attempt::ObservedAttempt;
use super::policy::RequestPolicy;
use super::tls_upstream;
use super::upstream::{self, ConnectRequest, NoEndpointReason};
use crate::config::snapshot::destination::ResolvedDestination;
use crate::config::snapshot::port_balancer::PodTarget;
use crate::config::snapshot::routing::PortRouting;
use crate::config::snapshot::{DrawPurpose, OutboundPort, UpstreamChoice, UpstreamRoute};
use crate::outbound::call::{client_draw, client_hash, pool_key};
use crate::outbound::connect::MAX_ATTEMPTS;
use crate::outbound::egress::service_endpoint;
use crate::outbound::ejections;
use crate::session::request_endpoint::RequestPoolKey;
use crate::telemetry::metrics::TrafficDirection;
use crate::telemetry::requests::{RetryResult, ServiceRequests};
use sealane_balance::hash::stable_hash;
use sealane_balance::outcome::Outcome;
use sealane_balance::retry::RetryLimits;
use sealane_balance::{Attempt, FailoverScope, PickRequest};
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::http2::IsolationPermit;
use sealane_http::{
    AttemptFailure, ConnectFuture, ConnectionPool, EndpointPin, EndpointSelector, HeaderEdit, ProxyError,
    ProxyErrorKind, RequestEvent, RetryCause, UpstreamProtocol,
};
use sealane_route::drain::percentile;
use sealane_route::table::Backend;
use sealane_runtime::monotonic_clock::now_ms;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tokio::sync::Semaphore;

/// Limits the HTTP/2 connections that belong to one client each, because each has its own buffers. Further clients share.
static ISOLATED_CONNECTIONS: Semaphore = Semaphore::const_new(1024);

/// The backend or a mirror of a request.
pub(super) struct RequestBackend {
    pub(super) service: ServiceKey,
    pub(super) port: Arc<OutboundPort>,
    pub(super) affinity: SessionAffinity,
    /// The route's reference, if a retry may resolve it again, or a connection may be pinned to it.
    pub(super) reference: Option<Box<Backend>>,
    pub(super) protocol: UpstreamProtocol,
}

impl RequestBackend {
    pub(super) fn new(resolved: ResolvedDestination<'_>) -> Option<Self> {
        let ResolvedDestination { service, port, affinity } = resolved;
        Some(RequestBackend {
            service: service?.clone(),
            port,
            affinity,
            reference: None,
            protocol: UpstreamProtocol::AsClient,
        })
    }
}

/// A picked endpoint.
pub(crate) struct PickedEndpoint {
    port: Arc<OutboundPort>,
    /// The index of the target in the port's balancer.
    target: usize,
}

/// Balances the attempts of one request over a service's endpoints.
pub(crate) struct ServiceSelector<'a> {
    client: &'a HttpClient<'a>,
    /// The candidates; `None` if the destination is gone.
    port: Option<Arc<OutboundPort>>,
    /// The backend's service, if a route chose one.
    pub(super) backend: Option<ServiceKey>,
    backend_reference: Option<Box<Backend>>,
    /// At an ingress: the backend's metrics, which count the request.
    pub(super) backend_metrics: Option<Arc<ServiceRequests>>,
    protocol: UpstreamProtocol,
    /// The address for affinity. Behind a trusted proxy, it is not the connection's.
    pub(super) client_address: IpAddr,
    pub(super) policy: Option<Box<RequestPolicy>>,
    affinity: RequestAffinity,
    /// The hash of the client's connection, if upstream connections may be pinned to it.
    pub(super) pinning_hash: Option<u64>,
    /// Whether the TrafficPolicies of the dialled service and of the backend allow failover on errors.
    fails_over: bool,
    attempt: Option<ObservedAttempt>,
    /// The target of the last attempt.
    target: Option<usize>,
    /// The candidate that the last attempt's new connection has reached, if it needed one.
    reached: OnceLock<Arc<OnceLock<usize>>>,
    /// The attempts since the route's last retry.
    attempts: usize,
    tried_pods: Vec<u64>,
    /// The targets that refused the request since the route's last retry, and the last reason.
    refused_by: Vec<usize>,
    refusal: Option<ProxyError>,
    /// Whether the next attempt is a retry of the route.
    is_retry_due: bool,
    /// Whether an HTTP/1 client has given up waiting.
    pub(super) is_abandoned: bool,
}

impl<'a> ServiceSelector<'a> {
    pub(super) fn new(client: &'a HttpClient<'a>, resolved: Option<ResolvedDestination<'_>>) -> Self {
        let has_affinity =
            resolved.as_ref().is_some_and(|resolved| resolved.affinity == SessionAffinity::ClientIp);
        ServiceSelector {
            client,
            fails_over: resolved.as_ref().is_none_or(|resolved| resolved.port.fails_over_on_errors()),
            port: resolved.map(|resolved| resolved.port),
            backend: None,
            backend_reference: None,
            backend_metrics: None,
            protocol: UpstreamProtocol::AsClient,
            client_address: client.from.ip(),
            policy: None,
            pinning_hash: None,
            affinity: RequestAffinity { hash: has_affinity.then(|| client.address_hash()), session: None },
            attempt: None,
            target: None,
            reached: OnceLock::new(),
            attempts: 0,
            tried_pods: Vec::new(),
            refused_by: Vec::new(),
            refusal: None,
            is_retry_due: false,
            is_abandoned: false,
        }
    }

    /// The service that gets the request.
    pub(super) fn service(&self) -> &ServiceKey {
        self.backend.as_ref().unwrap_or(&self.client.service)
    }

    /// The metrics that count the request.
    pub(super) fn metrics(&self) -> &ServiceRequests {
        self.backend_metrics.as_ref().unwrap_or(&self.client.metrics)
    }

    fn address_hash(&self) -> u64 {
        client_hash(self.client_address, self.client.caller())
    }

    /// The routes and the TrafficPolicy of the port.
    pub(super) fn routing(&self) -> Option<&Arc<PortRouting>> {
        self.port.as_ref()?.routing.as_ref()
    }

    /// The current attempt's target in the port's balancer.
    pub(super) fn target(&self) -> Option<usize> {
        self.target
    }

    /// The candidate that leads to a target.
    pub(super) fn choice_of(&self, target: Option<usize>) -> Option<&UpstreamChoice> {
        let (port, target) = self.port.as_ref().zip(target)?;
        Some(&port.choices[port.balancer().targets[target].choice])
    }

    /// The address of the pod that got the last attempt, if it has no proxy that counts its requests.
    pub(super) fn plaintext_pod(&self) -> Option<IpAddr> {
        let [_, reached] = self.last_targets()?;
        match self.port.as_ref()?.choices[reached.choice].via {
            UpstreamRoute::Plaintext(application) => Some(application.ip()),
            _ => None,
        }
    }

    /// The target that was picked for the last attempt, and the one that got it. They differ if the connection failed over.
    fn last_targets(&self) -> Option<[&PodTarget; 2]> {
        let targets = &self.port.as_ref()?.balancer().targets;
        let picked = &targets[self.target?];
        let other =
            self.reached.get().and_then(|reached| reached.get()).filter(|choice| **choice != picked.choice);
        let reached = other.and_then(|choice| targets.iter().find(|target| target.choice == *choice));
        Some([picked, reached.unwrap_or(picked)])
    }

    /// Sends the request to a route's backend, or else to the dialled service.
    pub(super) fn set_backend(&mut self, backend: Option<RequestBackend>, by_policy: RequestAffinity) {
        if let Some(RequestBackend { service, port, affinity, reference, protocol }) = backend {
            self.protocol = protocol;
            self.affinity.hash = (affinity == SessionAffinity::ClientIp).then(|| self.address_hash());
            self.fails_over &= port.fails_over_on_errors();
            (self.backend, self.port, self.backend_reference) = (Some(service), Some(port), reference);
        }
        if by_policy.hash.is_some() {
            self.affinity = by_policy;
            self.affinity
                .select_pod(|pod| self.port.as_ref().is_some_and(|port| port.cluster_of_pod(pod).is_some()));
        }
        self.pick_cluster_group();
    }

    fn pick_cluster_group(&mut self) {
        let Some(mut port) = self.port.take() else { return };
        if let Some(drain) = &port.drain
            && self.stays_despite_drain(&port)
        {
            port = Arc::clone(&drain.undrained);
        }
        self.port = Some(port.for_call(|purpose| client_draw(self.affinity.hash, purpose)));
    }

    /// Picks the view of a port without routes and without a TrafficPolicy. Only a drain gives it any.
    pub(super) fn follow_drain(&mut self) {
        if self.port.as_ref().is_some_and(|port| port.drain.is_some()) {
            self.pick_cluster_group();
        }
    }

    /// Whether the request ignores the port's drains. A session stays at its pod until the drain closes it, which happens here.
    fn stays_despite_drain(&mut self, port: &OutboundPort) -> bool {
        // The agent has planned the drain by the backend's policy, and the dialled service may forbid more.
        if !self.fails_over && port.fails_over_on_errors() {
            return true;
        }
        let cluster = self.affinity.session_pod().and_then(|pod| port.cluster_of_pod(pod));
        let Some((cluster, views)) = cluster.zip(port.drain.as_ref()) else { return false };
        // A cluster that must get no moved calls is a last resort during the drain, but it keeps its own sessions.
        let Some(drain) = views.plan.clusters.get(cluster) else {
            return views.plan.excluded.contains(cluster);
        };
        let draw = |purpose| client_draw(self.affinity.hash, purpose);
        let is_closed = drain.moves(percentile(draw(DrawPurpose::DrainShare)))
            && drain
                .closes_at(draw(DrawPurpose::DrainClose))
                .is_some_and(|at| at <= sealane_trust::clock::now());
        if is_closed {
            self.affinity.leave_pod();
        }
        !is_closed
    }

    /// Forgets a broken attempt if a drain has closed its connection, which says nothing about its pod. Returns whether it did.
    #[cold]
    pub(super) fn discard_attempt_if_drained(&mut self) -> bool {
        let reached = self.port.as_ref().zip(self.last_targets());
        let is_drained = reached.is_some_and(|(port, [_, reached])| {
            self.client.context.connections.has_just_closed_streams_to(&port.choices[reached.choice].cluster)
        });
        self.attempt.take_if(|_| is_drained);
        is_drained
    }

    /// Counts the outcome of the current attempt for or against its pod.
    pub(super) fn end_attempt(&mut self, outcome: Outcome) {
        if let Some(policy) = &mut self.policy {
            policy.outcome = Some(outcome);
        }
        let (Some(attempt), Some(port)) = (self.attempt.take(), &self.port) else { return };
        // The outcome is not the picked pod's, if its connection failed over to another.
        if self.last_targets().is_some_and(|[picked, reached]| picked.pod != reached.pod) {
            return;
        }
        let ejections =
            attempt.end(outcome, self.policy.as_ref().and_then(|policy| policy.consecutive_errors()));
        ejections::record(&self.client.context.metrics, self.service(), port, ejections, outcome);
    }

    /// The backend's port in the current configuration; `None` if it is gone.
    fn current_port(&self) -> Option<Arc<OutboundPort>> {
        let snapshot = self.client.context.current.load();
        let Some(destination) = self.client.destination else {
            return Some(snapshot.resolve_backend(None, self.backend_reference.as_ref()?).ok()?.port);
        };
        let dialled = snapshot.resolve(destination)?.port;
        if self.backend.is_none() {
            return Some(dialled);
        }
        Some(
            snapshot
                .resolve_backend(dialled.routing.as_deref()?, self.backend_reference.as_ref()?)
                .ok()?
                .port,
        )
    }

    /// Prepares a route's retry, which gets the current endpoints and the full number of attempts again.
    fn restart(&mut self) {
        (self.attempts, self.refusal) = (0, None);
        self.refused_by.clear();
        if let Some(port) = self.current_port() {
            self.port = Some(port);
            self.pick_cluster_group();
        }
    }

    fn choose(&self, port: &OutboundPort) -> Option<(Attempt, usize)> {
        // A TrafficPolicy's affinity by a header or a cookie takes precedence over the Service's.
        let by_address =
            self.affinity.hash.filter(|hash| port.client_affinity.is_some() && *hash == self.address_hash());
        let request = PickRequest {
            key: self.affinity.key(),
            session_pod: self.affinity.session_pod().or_else(|| port.affinity_pod(by_address?)),
            tried: &self.tried_pods,
            scope: if self.fails_over { FailoverScope::AnyCluster } else { FailoverScope::FirstClusters },
            may_probe: self.client.test.is_none(),
            ..PickRequest::default()
        };
        let pick =
            |refused| port.balancer().pick(&port.choices, request, refused, now_ms(), &mut rand::rng());
        // A refusal may only mean that a pooled session was closing. So the first target to refuse gets a second attempt if
        // no other is left, or if the request has affinity.
        let excused = if request.key.is_some() { self.refused_by.len().min(1) } else { 0 };
        pick(&self.refused_by[excused..]).or_else(|| pick(self.refused_by.get(1..)?))
    }

    /// Notes that the last attempt's pod has failed the request, so that later attempts avoid it.
    fn mark_tried(&mut self) {
        let pods = self.last_targets().map(|targets| targets.map(|target| target.pod));
        self.tried_pods.extend(pods.into_iter().flatten());
    }

    /// Notes that the connection has broken at the last attempt's pod. The request may have killed it.
    #[cold]
    fn mark_broken(&mut self) {
        let pod = self.last_targets().map(|[_, reached]| reached.pod);
        if let Some((policy, pod)) = self.policy.as_mut().zip(pod) {
            policy.schedule.record_broken(pod);
        }
    }

    /// The first endpoint, if the pod's EgressPolicies refuse all of them.
    pub(super) fn refused_endpoint(&self) -> Option<SocketAddr> {
        service_endpoint::first_if_all_refused(self.port.as_ref()?).filter(|_| self.client.test.is_none())
    }

    /// The error for a request that no endpoint is left for.
    fn unavailable(&mut self, port: &OutboundPort) -> ProxyError {
        if let Some(endpoint) = self.refused_endpoint() {
            let HttpClient { context, from, .. } = self.client;
            let connection =
                context.connections.begin(TrafficDirection::Outbound, Some(self.service()), *from);
            return service_endpoint::refuse(context, connection, endpoint).into();
        }
        self.refusal.take().unwrap_or_else(|| {
            let why = match port.choices.iter().find_map(|choice| choice.dial.as_ref().err()) {
                _ if self.attempts > 0 => NoEndpointReason::AllRefused,
                Some(undialable) => NoEndpointReason::Undialable(undialable),
                None => NoEndpointReason::NoneReady,
            };
            upstream::unavailable(self.client, self.service(), &why)
        })
    }
}

impl EndpointSelector for ServiceSelector<'_> {
    type Endpoint = PickedEndpoint;

    fn upstream_protocol(&self) -> UpstreamProtocol {
        self.protocol
    }

    fn has_tls_backend(&self) -> bool {
        self.port.as_ref().is_some_and(|port| port.backend_tls.is_some())
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
        self.policy.as_mut().map_or(Poll::Ready(Ok(())), |policy| policy.poll_ready(cx))
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        self.policy.as_mut().map_or(Poll::Pending, |policy| policy.poll_timeout(cx))
    }

    fn try_retry(&mut self, cause: RetryCause, limits: RetryLimits) -> bool {
        let Some(result) = self.policy.as_mut().and_then(|policy| policy.retry(cause, limits)) else {
            return false;
        };
        if self.client.test.is_none() {
            self.client.context.metrics.requests.record_retry(&self.metrics().service, result);
        }
        !matches!(result, RetryResult::OverBudget)
    }

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, Self::Endpoint), ProxyError> {
        (self.target, self.reached) = (None, OnceLock::new());
        if self.policy.as_ref().is_some_and(|policy| policy.schedule.may_kill_pods()) {
            let details = "the connection has broken at two pods, so the request is not sent to a third";
            return Err(ProxyError::new(ProxyErrorKind::ConnectionTerminated, details));
        }
        if std::mem::take(&mut self.is_retry_due) {
            self.restart();
        }
        let Some(port) = self.port.clone() else {
            let gone =
                self.client.destination.map_or_else(|| self.service().to_string(), ToString::to_string);
            let details = format!("{gone} no longer exists");
            return Err(ProxyError::new(ProxyErrorKind::NotFound, &details));
        };
        let Some((attempt, at)) = self.choose(&port).filter(|_| self.attempts < MAX_ATTEMPTS) else {
            return Err(self.unavailable(&port));
        };
        self.attempts += 1;
        self.target = Some(at);
        if self.client.test.is_some() {
            // A test call opens a connection of its own, and the balancer does not learn its outcome.
            return Ok((Arc::default(), PickedEndpoint { port, target: at }));
        }
        self.attempt = Some(ObservedAttempt::new(attempt));
        let target = &port.balancer().targets[at];
        let key = RequestPoolKey {
            caller: pool_key(self.client.context, self.client.caller()),
            backend_tls: port.backend_tls.as_ref().map(|tls| tls.fingerprint),
        };
        let pool = target.endpoint.pool(key, target.slots);
        Ok((pool, PickedEndpoint { port, target: at }))
    }

    fn connect(&self, PickedEndpoint { port, target }: &PickedEndpoint) -> ConnectFuture {
        let request = ConnectRequest {
            context: Arc::clone(self.client.context),
            service: self.service().clone(),
            from: self.client.from,
            port: Arc::clone(port),
            target: Some(*target),
            exit: None,
            affinity_hash: self.affinity.hash,
            reached: Arc::clone(self.reached.get_or_init(Arc::default)),
            delegated: self.client.delegated.clone(),
            test: self.client.test.clone(),
        };
        match port.backend_tls.clone() {
            Some(tls) => {
                Box::pin(tls_upstream::connect(request, tls, self.protocol == UpstreamProtocol::Http2))
            }
            None => Box::pin(upstream::connect(request)),
        }
    }

    fn isolation_permit(&self) -> Option<IsolationPermit> {
        // Isolation must not use up the connections that requests need.
        let context = self.client.context;
        let open = usize::try_from(context.metrics.active(TrafficDirection::Outbound).get()).unwrap_or(0);
        (open < context.max_outbound / 2).then(|| ISOLATED_CONNECTIONS.try_acquire().ok().map(Into::into))?
    }

    fn enable_pinning(&mut self) {
        self.pinning_hash = Some(stable_hash(self.client.from.to_string().as_bytes()));
    }

    fn pin(&self) -> EndpointPin {
        EndpointPin {
            backend: self.backend_reference.clone(),
            pod: self.last_targets().map(|[_, reached]| reached.pod),
        }
    }

    fn pick_pinned(&mut self, pin: &EndpointPin) -> bool {
        if pin.backend != self.backend_reference {
            return false;
        }
        let mut targets = self.port.iter().flat_map(|port| &port.balancer().targets);
        self.target = targets.position(|target| Some(target.pod) == pin.pod);
        true
    }

    fn response_edit(&self, status: u16) -> Option<HeaderEdit> {
        self.affinity.session.as_ref()?;
        let [_, reached] = self.last_targets()?;
        // A session moves only to a pod that succeeds, and outlasts a failure of the route to its own.
        // A slot does not say which pod has answered.
        let port = self.port.as_ref()?;
        let stays = |own| {
            own == reached.pod
                || Outcome::of_response(status, None) != Outcome::Success
                || port.choices[reached.choice].is_unnamed()
                || port.balancer().pods.is_healthy(own)
        };
        if self.affinity.session_pod().is_some_and(stays) {
            return None;
        }
        self.affinity.set_cookie(reached.pod, |pod| port.cluster_of_pod(pod).is_some())
    }

    #[inline]
    fn observe(&mut self, event: RequestEvent<'_>) {
        // No attempt follows the last one, so its refusal fails the request.
        if matches!(event, RequestEvent::Resent) && self.attempts >= MAX_ATTEMPTS {
            return;
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.observe(event);
        }
        match event {
            RequestEvent::Failed(AttemptFailure::Refused(error)) => {
                self.refused_by.extend(self.target);
                self.refusal = Some(error.clone());
            }
            // A connection that was closing must not cost a user the own pod.
            RequestEvent::Resent if self.affinity.key().is_some() && self.refused_by.len() < 2 => {
                self.attempt = None
            }
            RequestEvent::Resent => self.mark_tried(),
            RequestEvent::Failed(AttemptFailure::Broken | AttemptFailure::Stale)
            | RequestEvent::SidecarError(Outcome::BrokenResponse, _) => self.mark_broken(),
            RequestEvent::Retried(_) => {
                self.mark_tried();
                self.is_retry_due = true;
            }
            RequestEvent::ClientClosed
                if self.attempt.as_ref().is_some_and(ObservedAttempt::is_abandoned) =>
            {
                self.is_abandoned = true;
                self.end_attempt(Outcome::Cancelled);
            }
            _ => {}
        }
    }
}
