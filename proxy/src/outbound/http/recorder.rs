//! What the metrics and the sinks learn of one outbound request.

use super::HttpClient;
use super::selector::ServiceSelector;
use crate::config::snapshot::UpstreamChoice;
use crate::config::snapshot::UpstreamRoute;
use crate::telemetry::connection_stats::StatsKey;
use crate::telemetry::metrics::TrafficDirection;
use crate::telemetry::requests::{EdgeRef, RequestStatus};
use crate::telemetry::sinks::{CompletedRequest, RequestDetail};
use sealane_core::diagnostics::requests::RequestOutcome;
use sealane_http::{AttemptFailure, ProxyError, RequestEvent, RetryCause};
use sealane_route::matcher::RouteMatcher;
use std::sync::Arc;
use std::time::Instant;

pub(super) struct OutboundRecorder {
    began: Instant,
    /// The port's rules, and the position of the one that matched.
    pub(super) rule: Option<(Arc<RouteMatcher>, usize)>,
    /// The target of the last attempt, in the port's balancer.
    target: Option<usize>,
    status: RequestStatus,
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
            status: RequestStatus::default(),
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
                if self.target.is_some() {
                    self.on_retry(RequestStatus::default(), selector);
                }
                self.target = selector.target();
            }
            RequestEvent::Retried(RetryCause::Response(http, grpc)) => {
                self.on_retry(RequestStatus { http, grpc }, selector)
            }
            RequestEvent::Retried(RetryCause::NoResponse) => {
                self.on_retry(RequestStatus::default(), selector)
            }
            RequestEvent::Failed(AttemptFailure::Broken) => self.on_broken(),
            RequestEvent::Sent { .. } | RequestEvent::Failed(_) => {}
            RequestEvent::Response(status) => self.status.http = status,
            RequestEvent::GrpcStatus(status) => self.status.grpc = Some(status),
            RequestEvent::LocalResponse { status, grpc_status, error } => {
                let status = RequestStatus { http: status, grpc: grpc_status };
                self.on_local_response(client, status, error, selector.choice_of(self.target));
            }
        }
    }

    /// Records that the last attempt is followed by another.
    fn on_retry(&mut self, status: RequestStatus, selector: &ServiceSelector<'_>) {
        let choice = selector.choice_of(self.target.take());
        if let Some(detail) = &mut self.detail {
            detail.record_retry(status, address(choice));
        }
    }

    /// Records that the upstream broke. A response that had begun as a success counts as 502.
    fn on_broken(&mut self) {
        if self.status.outcome() != RequestOutcome::Success {
            return;
        }
        if let Some(detail) = &mut self.detail {
            detail.reason = format!("the response broke after its status {}", self.status.http);
        }
        self.status = RequestStatus { http: 502, grpc: None };
    }

    /// Records a response of the proxy.
    fn on_local_response(
        &mut self,
        client: &HttpClient<'_>,
        status: RequestStatus,
        error: Option<&ProxyError>,
        choice: Option<&UpstreamChoice>,
    ) {
        (self.status, self.is_local) = (status, true);
        let Some(error) = error else { return };
        let (direction, cluster) = (TrafficDirection::Outbound, choice.map(|choice| &choice.cluster));
        client
            .context
            .connections
            .request_failed(StatsKey { direction, service: &client.service, cluster }, error);
        if let Some(detail) = &mut self.detail {
            error.details().clone_into(&mut detail.reason);
        }
    }

    /// Counts the request.
    pub(super) fn end(&mut self, client: &HttpClient<'_>, selector: &ServiceSelector<'_>) {
        let sinks = &client.context.metrics.sinks;
        if !sinks.counts_requests() && self.detail.is_none() {
            return;
        }
        let (backend, choice) = (selector.backend.as_ref(), selector.choice_of(self.target));
        let (dial, duration) = (choice.and_then(|choice| choice.dial.as_ref().ok()), self.began.elapsed());
        let mtls = dial.and_then(|dial| dial.mtls.as_ref());
        // Behind a gateway, any of the service's identities may answer.
        let peer = mtls.filter(|mtls| mtls.accepted.len() == 1).and_then(|mtls| mtls.accepted.first());
        let is_foreign = choice.is_some_and(|choice| matches!(choice.via, UpstreamRoute::Foreign(..)));
        let workload = client.delegated.as_ref().map(|delegated| &delegated.workload);
        let labels = EdgeRef {
            backend,
            route: self.rule.as_ref().map_or("", |(matcher, at)| &matcher.routes().rules[*at].route),
            peer_cluster: choice.map(|choice| &choice.cluster),
            peer_workload: peer.and_then(|id| id.telemetry_name(is_foreign)),
            workload: workload.map(|own| (own.namespace.as_str(), own.account.as_str())),
            // A request that tried no endpoint was not sent in plaintext.
            is_encrypted: dial.is_none() || mtls.is_some(),
        };
        if sinks.counts_requests() {
            let application =
                dial.filter(|_| mtls.is_none() && !self.is_local).and_then(|dial| match dial.address.host {
                    sealane_core::model::endpoint::GatewayHost::Ip(address) => {
                        Some((address, self.status.is_failure()))
                    }
                    sealane_core::model::endpoint::GatewayHost::Dns(_) => None,
                });
            client.metrics.record(&mut None, || labels, (self.status, duration), application);
        }
        if let Some(detail) = self.detail.take() {
            let (edge, address) = (client.metrics.edge(labels), address(choice));
            sinks.end(CompletedRequest { detail: *detail, edge, address, status: self.status, duration });
        }
    }
}
