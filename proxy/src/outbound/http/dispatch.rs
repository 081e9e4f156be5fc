//! One outbound request: it joins the endpoint selector and the recorder, which the filters configure.

use super::recorder::OutboundRecorder;
use super::selector::ServiceSelector;
use super::{HttpClient, former_destination};
use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::destination::ResolvedDestination;
use crate::outbound::inspection::Inspection;
use crate::telemetry::sinks::RequestDetail;
use futures::future::BoxFuture;
use http::HeaderName;
use sealane_balance::outcome::{AttemptEnd, Outcome};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_http::{AttemptTracker, Dispatch, EndedAttempt, PeerBucket, RequestEvent};
use sealane_route::matches::RouteRequest;
use sealane_runtime::acceptor;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

/// The state of one request.
pub(crate) struct OutboundDispatch<'a> {
    pub(super) client: &'a HttpClient<'a>,
    /// The configuration when the request began, until the route filter takes it. Without it, no route applies.
    pub(super) snapshot: Option<Arc<ConfigSnapshot>>,
    pub(super) selector: ServiceSelector<'a>,
    pub(super) recorder: OutboundRecorder,
    /// The headers that are removed from what the client sent.
    pub(crate) protected_headers: Cow<'static, [HeaderName]>,
    attempts: AttemptTracker,
    is_last_request: bool,
    /// Whether the destination is another Service than the client's. For a mirror, that is normal.
    is_reassigned: bool,
}

impl<'a> OutboundDispatch<'a> {
    /// Begins a request under the current configuration.
    pub(crate) fn new(client: &'a HttpClient<'a>) -> Self {
        let Some(destination) = client.destination else { return Self::with_destination(client, None) };
        let snapshot = client.context.current.load();
        let (mut resolved, mut is_last_request) = (snapshot.resolve(destination), false);
        if resolved.is_none()
            && let Some(draining) = former_destination::resolve(&snapshot, destination)
        {
            (resolved, is_last_request) = (Some(draining.resolved), draining.is_last_request);
        }
        let is_http =
            resolved.as_ref().is_some_and(|resolved| Inspection::of(&resolved.port) == Inspection::Http);
        let is_reassigned = resolved.as_ref().is_some_and(|to| to.service != Some(&client.service))
            && snapshot.service_port(destination).is_some();
        let mut dispatch = Self::with_destination(client, resolved);
        // The last request of a connection to a port that is no longer HTTP passes as it is.
        dispatch.snapshot = is_http.then_some(snapshot);
        (dispatch.is_last_request, dispatch.is_reassigned) = (is_last_request || !is_http, is_reassigned);
        dispatch
    }

    #[inline]
    fn with_destination(client: &'a HttpClient<'a>, resolved: Option<ResolvedDestination<'_>>) -> Self {
        OutboundDispatch {
            client,
            snapshot: None,
            selector: ServiceSelector::new(client, resolved),
            recorder: OutboundRecorder::begin(),
            protected_headers: Cow::default(),
            attempts: AttemptTracker::default(),
            is_last_request: false,
            is_reassigned: false,
        }
    }

    /// Shows the request to taps, the access log and tracing. Returns its detail if one of them is on.
    pub(crate) fn begin_detail(&mut self, request: &impl RouteRequest) -> Option<&mut RequestDetail> {
        self.recorder.detail = self.client.context.metrics.sinks.begin(ConnectionSide::Calling, request);
        self.detail()
    }

    pub(crate) fn detail(&mut self) -> Option<&mut RequestDetail> {
        self.recorder.detail.as_deref_mut()
    }

    /// Sets the address for affinity and the memory budgets. Behind a trusted proxy it is not the connection's.
    pub(crate) fn set_client_address(&mut self, address: IpAddr) {
        self.selector.client_address = address;
    }

    /// Closes the client's connection after this request if `is_last` is true.
    pub(crate) fn closing_if(mut self, is_last: bool) -> Self {
        self.is_last_request |= is_last;
        self
    }

    /// Fails the request, and closes its connection, if the dialled cluster IP now belongs to another Service.
    pub(super) fn unless_reassigned(mut self) -> Self {
        if self.is_reassigned {
            (self.selector, self.snapshot) = (ServiceSelector::new(self.client, None), None);
            self.is_last_request = true;
        }
        self
    }

    /// Gives the selector the outcome of an attempt. It gets exactly one for each pick, before the next pick.
    fn end_attempt(&mut self, attempt: &mut EndedAttempt) {
        if !attempt.is_picked {
            return;
        }
        match attempt.record.outcome() {
            Outcome::BrokenResponse if self.selector.discard_attempt_if_drained() => {
                attempt.record.end = Some(AttemptEnd::Interrupted(Outcome::Cancelled));
                // The gRPC status of a broken stream is this proxy's own.
                attempt.record.grpc_status = None;
            }
            outcome => self.selector.end_attempt(outcome),
        }
    }
}

impl<'a> Dispatch for OutboundDispatch<'a> {
    type Selector = ServiceSelector<'a>;

    fn selector(&mut self) -> &mut Self::Selector {
        &mut self.selector
    }

    #[inline]
    fn record(&mut self, event: RequestEvent<'_>) {
        if let Some(mut attempt) = self.attempts.observe(event) {
            self.end_attempt(&mut attempt);
            if self.client.test.is_none() {
                self.recorder.end_attempt(self.client, &self.selector, &attempt.record);
            }
        }
        if let (RequestEvent::ClientClosed, Some(policy)) = (event, &mut self.selector.policy) {
            policy.on_client_closed();
        }
        match &self.client.test {
            Some(test) => test.record(event),
            None => self.recorder.record(self.client, &self.selector, event),
        }
    }

    fn protected_headers(&self) -> &[HeaderName] {
        &self.protected_headers
    }

    fn allows_repeat(&self) -> bool {
        self.selector.policy.as_ref().is_none_or(|policy| !policy.disables_retries())
    }

    fn probes_closed_client(&self) -> bool {
        true
    }

    fn closes_connection(&self) -> bool {
        self.is_last_request || self.client.is_remote() && self.client.context.connections.drain.draining()
    }

    fn forwarded_peer(&self) -> Option<PeerBucket> {
        let address = self.selector.client_address;
        (address != self.client.from.ip()).then(|| PeerBucket::of(acceptor::source(address)))
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        let HttpClient { context, destination, service, .. } = self.client;
        // The clients of an ingress have separate shares, so that one cannot use up the budget of all.
        let owner = if destination.is_some() {
            service.to_string()
        } else {
            acceptor::source(self.selector.client_address).to_string()
        };
        context.memory_budget.track_until_revoked(owner.into(), true, flow)
    }
}

impl Drop for OutboundDispatch<'_> {
    fn drop(&mut self) {
        let mut last = self.attempts.end();
        self.end_attempt(&mut last);
        match &self.client.test {
            Some(test) => test.end(self.recorder.rule.take(), self.selector.backend.take(), last.record),
            None => self.recorder.end(self.client, &self.selector, &last.record),
        }
    }
}
