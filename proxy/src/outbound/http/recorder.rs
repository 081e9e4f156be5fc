//! What the metrics and the sinks learn of one outbound request.

use super::HttpClient;
use super::selector::ServiceSelector;
use crate::config::snapshot::UpstreamChoice;
use crate::config::snapshot::UpstreamRoute;
use crate::telemetry::connection_stats::{ConnectFailure, StatsKey};
use crate::telemetry::metrics::TrafficDirection;
use crate::telemetry::requests::{EdgeRef, RequestStatus};
use crate::telemetry::sinks::{CompletedRequest, RequestDetail};
use sealane_balance::outcome::{AttemptRecord, Outcome};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_http::{AttemptFailure, ProxyError, ProxyErrorKind, RequestEvent};
use sealane_route::matcher::RouteMatcher;
use std::sync::Arc;
use std::time::Instant;

pub(super) struct OutboundRecorder {
    began: Instant,
    /// The port's rules, and the position of the one that matched.
    pub(super) rule: Option<(Arc<RouteMatcher>, usize)>,
    /// The target of the last attempt, in the port's balancer.
    target: Option<usize>,
    /// The status of the last attempt, from its end until it is known that another follows.
    ended: Option<RequestStatus>,
    /// Whether the client has got the head of an application's response.
    has_response: bool,
    /// Whether the proxy answered, and not an application.
    is_local: bool,
    pub(super) detail: Option<Box<RequestDetail>>,
}

fn address(choice: Option<&UpstreamChoice>) -> String {
    choice
        .and_then(|choice| choice.dial.as_ref().ok())
        .map(|dial| dial.address.to_string())
        .unwrap_or_default()
}

impl OutboundRecorder {
    pub(super) fn begin() -> Self {
        OutboundRecorder {
            began: Instant::now(),
            rule: None,
            target: None,
            ended: None,
            has_response: false,
            is_local: false,
            detail: None,
        }
    }

    #[inline]
    pub(super) fn record(
        &mut self,
        client: &HttpClient<'_>,
        selector: &ServiceSelector<'_>,
        event: RequestEvent<'_>,
    ) {
        match event {
            RequestEvent::Picked => {
                self.on_retry(selector);
                self.target = selector.target();
            }
            RequestEvent::Retried(_) => self.on_retry(selector),
            RequestEvent::Response(_) => self.has_response = true,
            RequestEvent::SidecarError(_, error) => {
                if let Some(detail) = &mut self.detail {
                    detail.reason = error.details().unwrap_or_default();
                }
            }
            // No response of the proxy follows, because the application's has begun.
            RequestEvent::Aborted(error) if self.has_response && error.kind() == ProxyErrorKind::Timeout => {
                self.on_error(client, error, selector.choice_of(self.target));
            }
            RequestEvent::Failed(AttemptFailure::Unresponsive) => {
                self.on_unresponsive(client, selector.choice_of(self.target));
            }
            RequestEvent::LocalResponse { error, .. } => {
                self.is_local = true;
                if let Some(error) = error {
                    self.on_error(client, error, selector.choice_of(self.target));
                }
            }
            _ => {}
        }
    }

    /// Records an attempt that is to be retried.
    pub(super) fn end_attempt(&mut self, attempt: &AttemptRecord) {
        self.ended = Some(RequestStatus::of(attempt));
    }

    /// Records that the attempt that has ended, if any, is followed by another.
    fn on_retry(&mut self, selector: &ServiceSelector<'_>) {
        let Some(status) = self.ended.take() else { return };
        let choice = selector.choice_of(self.target.take());
        if let Some(detail) = &mut self.detail {
            detail.record_retry(status, address(choice));
        }
    }

    /// Records the error with which the proxy ends the request.
    fn on_error(&mut self, client: &HttpClient<'_>, error: &ProxyError, choice: Option<&UpstreamChoice>) {
        let (direction, cluster) = (TrafficDirection::Outbound, choice.map(|choice| &choice.cluster));
        client
            .context
            .connections
            .request_failed(StatsKey { direction, service: &client.service, cluster }, error);
        if let Some(detail) = &mut self.detail {
            error.details().clone_into(&mut detail.reason);
        }
    }

    fn on_unresponsive(&mut self, client: &HttpClient<'_>, choice: Option<&UpstreamChoice>) {
        let why = "the application did not answer a client's HTTP/2 keepalive ping";
        let failure = ConnectFailure::new(CallFailureReason::Broken, why);
        let failure = choice.into_iter().fold(failure, |failure, choice| failure.in_cluster(&choice.cluster));
        client.context.connections.failed(TrafficDirection::Outbound, &client.service, failure);
        if let Some(detail) = &mut self.detail {
            why.clone_into(&mut detail.reason);
        }
    }

    /// Counts the request with the outcome of its last attempt.
    pub(super) fn end(
        &mut self,
        client: &HttpClient<'_>,
        selector: &ServiceSelector<'_>,
        last: &AttemptRecord,
    ) {
        let sinks = &client.context.metrics.sinks;
        if !sinks.counts_requests() && self.detail.is_none() {
            return;
        }
        let status = RequestStatus::of(last);
        let (backend, choice) = (selector.backend.as_ref(), selector.choice_of(self.target));
        let (dial, duration) = (choice.and_then(|choice| choice.dial.as_ref().ok()), self.began.elapsed());
        let mtls = dial.and_then(|dial| dial.mtls.as_ref());
        let is_foreign = choice.is_some_and(|choice| matches!(choice.via, UpstreamRoute::Foreign(..)));
        let workload = client.delegated.as_ref().map(|delegated| &delegated.workload);
        let labels = EdgeRef {
            backend,
            route: self.rule.as_ref().map_or("", |(matcher, at)| &matcher.routes().rules[*at].route),
            peer_cluster: choice.map(|choice| &choice.cluster),
            peer_workload: mtls.and_then(|mtls| mtls.peer_name(is_foreign)),
            workload: workload.map(|own| (own.namespace.as_str(), own.account.as_str())),
            // A request that tried no endpoint was not sent in plaintext.
            is_encrypted: dial.is_none() || mtls.is_some(),
        };
        if sinks.counts_requests() {
            let application =
                dial.filter(|_| mtls.is_none() && !self.is_local).and_then(|dial| match dial.address.host {
                    sealane_core::model::endpoint::GatewayHost::Ip(address) => {
                        Some((address, status.is_pod_failure()))
                    }
                    sealane_core::model::endpoint::GatewayHost::Dns(_) => None,
                });
            client.metrics.record(&mut None, || labels, (status, duration), application);
        }
        if let Some(mut detail) = self.detail.take() {
            if status.outcome == Outcome::BrokenResponse
                && status.http != last.status
                && detail.reason.is_empty()
            {
                detail.reason = format!("the response broke after its status {}", last.status);
            }
            let (edge, address) = (client.metrics.edge(labels), address(choice));
            sinks.end(CompletedRequest { detail: *detail, edge, address, status, duration });
        }
    }
}
