//! One outbound request: it joins the endpoint selector and the recorder, which the filters configure.

use super::HttpClient;
use super::recorder::OutboundRecorder;
use super::selector::ServiceSelector;
use crate::config::snapshot::ConfigSnapshot;
use crate::outbound::inspection::Inspection;
use futures::future::BoxFuture;
use sealane_http::{Dispatch, RequestEvent};
use std::sync::Arc;

/// The state of one request.
pub(super) struct OutboundDispatch<'a> {
    pub(super) client: &'a HttpClient<'a>,
    /// The configuration when the request began, until the route filter takes it. Without it, no route applies.
    pub(super) snapshot: Option<Arc<ConfigSnapshot>>,
    pub(super) selector: ServiceSelector<'a>,
    pub(super) recorder: OutboundRecorder,
    is_http: bool,
}

impl<'a> OutboundDispatch<'a> {
    /// Begins a request under the current configuration.
    pub(super) fn new(client: &'a HttpClient<'a>) -> Self {
        let snapshot = client.context.current.load();
        let resolved = snapshot.resolve(client.destination);
        let is_http =
            resolved.as_ref().is_some_and(|resolved| Inspection::of(&resolved.port) == Inspection::Http);
        OutboundDispatch {
            client,
            selector: ServiceSelector::new(client, resolved),
            // The last request of a connection to a port that is no longer HTTP passes as it is.
            snapshot: is_http.then_some(snapshot),
            recorder: OutboundRecorder::begin(),
            is_http,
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
        self.recorder.record(self.client, &self.selector, event);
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
}

impl Drop for OutboundDispatch<'_> {
    fn drop(&mut self) {
        self.selector.end_attempt();
        self.recorder.end(self.client, &self.selector);
    }
}
