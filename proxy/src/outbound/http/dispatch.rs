//! One outbound request: it joins the endpoint selector and the recorder, which the filters configure.

use super::recorder::OutboundRecorder;
use super::selector::ServiceSelector;
use super::{HttpClient, deleted_service};
use crate::config::snapshot::ConfigSnapshot;
use crate::outbound::inspection::Inspection;
use futures::future::BoxFuture;
use sealane_http::{AttemptTracker, Dispatch, EndedAttempt, RequestEvent};
use std::sync::Arc;

/// The state of one request.
pub(super) struct OutboundDispatch<'a> {
    pub(super) client: &'a HttpClient<'a>,
    /// The configuration when the request began, until the route filter takes it. Without it, no route applies.
    pub(super) snapshot: Option<Arc<ConfigSnapshot>>,
    pub(super) selector: ServiceSelector<'a>,
    pub(super) recorder: OutboundRecorder,
    attempts: AttemptTracker,
    is_last_request: bool,
    /// Whether the destination is another Service than the client's. For a mirror, that is normal.
    is_reassigned: bool,
}

impl<'a> OutboundDispatch<'a> {
    /// Begins a request under the current configuration.
    pub(super) fn new(client: &'a HttpClient<'a>) -> Self {
        let snapshot = client.context.current.load();
        let (mut resolved, mut is_last_request) = (snapshot.resolve(client.destination), false);
        if resolved.is_none()
            && let Some(draining) = deleted_service::resolve(&snapshot, client.destination)
        {
            (resolved, is_last_request) = (Some(draining.resolved), draining.is_last_request);
        }
        let is_http =
            resolved.as_ref().is_some_and(|resolved| Inspection::of(&resolved.port) == Inspection::Http);
        let is_reassigned = resolved.as_ref().is_some_and(|to| to.service != Some(&client.service))
            && snapshot.service_port(client.destination).is_some();
        OutboundDispatch {
            client,
            is_reassigned,
            selector: ServiceSelector::new(client, resolved),
            // The last request of a connection to a port that is no longer HTTP passes as it is.
            snapshot: is_http.then_some(snapshot),
            recorder: OutboundRecorder::begin(),
            attempts: AttemptTracker::default(),
            is_last_request: is_last_request || !is_http,
        }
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
    fn end_attempt(&mut self, attempt: &EndedAttempt) {
        if attempt.is_picked {
            self.selector.end_attempt(attempt.record.outcome());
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
        if let Some(attempt) = self.attempts.observe(event) {
            self.end_attempt(&attempt);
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

    fn allows_repeat(&self) -> bool {
        self.selector.policy.as_ref().is_none_or(|policy| !policy.disables_retries())
    }

    fn probes_closed_client(&self) -> bool {
        true
    }

    fn closes_connection(&self) -> bool {
        // The client of a draining gateway reconnects to another gateway.
        self.is_last_request || self.client.delegated.is_some() && self.client.context.drain.draining()
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.client.context.memory_budget.track_until_revoked(
            self.client.service.to_string().into(),
            true,
            flow,
        )
    }
}

impl Drop for OutboundDispatch<'_> {
    fn drop(&mut self) {
        let last = self.attempts.end();
        self.end_attempt(&last);
        match &self.client.test {
            Some(test) => test.end(self.recorder.rule.take(), self.selector.backend.take(), last.record),
            None => self.recorder.end(self.client, &self.selector, &last.record),
        }
    }
}
