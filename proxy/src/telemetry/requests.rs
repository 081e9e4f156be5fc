//! The metrics of HTTP requests, and their aggregates for the agent.
//!
//! Invariant: labels come from the configuration, from verified identities and from status codes, never from a request.

mod edges;
mod ejections;
mod exposition;
mod proxy_errors;
mod status;
mod test_calls;

pub(crate) use edges::{EdgePosition, EdgeRef, PodAttempt, ServiceRequests};
pub(crate) use status::{GRPC_UNIMPLEMENTED, RequestSample, RequestStatus};

use super::metrics::TrafficDirection;
use edges::EdgeTable;
use ejections::EjectionTable;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proxy_errors::ProxyErrorTable;
use sealane_core::diagnostics::requests::RequestSummary;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::ServiceKey;
use sealane_http::ProxyErrorKind;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use test_calls::TestCallBudget;

/// What became of a retry that a route or a TrafficPolicy asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryResult {
    /// The request was sent again.
    Retried,
    /// The retry budget was exhausted.
    OverBudget,
}

/// What became of the copy of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MirrorResult {
    /// The mirror answered it.
    Answered,
    /// The mirror was invalid, unreachable or too slow.
    Dropped,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ServiceLabels {
    service: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RetryLabels {
    service: String,
    result: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    direction: TrafficDirection,
    service: String,
    error: &'static str,
}

/// The request metrics of all services.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics {
    pub(crate) edges: Arc<EdgeTable>,
    pub(crate) proxy_errors: ProxyErrorTable,
    pub(crate) ejected: EjectionTable,
    pub(crate) test_calls: TestCallBudget,
    retries: Family<RetryLabels, Counter>,
    errors: Family<ErrorLabels, Counter>,
    ejections: Family<ServiceLabels, Counter>,
    mirrors: Family<ResultLabels, Counter>,
    /// The open connections of local applications to HTTP ports.
    pub(crate) connections: Gauge,
}

impl RequestMetrics {
    /// Registers the metrics.
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(exposition::EdgeCollector(Arc::clone(&self.edges))));
        let help = "Open connections of local applications to HTTP ports";
        registry.register("http_connections_active", help, self.connections.clone());
        let help = "Retries that a route or a TrafficPolicy asked for: retried, or over_budget";
        registry.register("request_retries", help, self.retries.clone());
        let help =
            "Requests that the proxy answered with its own error, such as timeout, limit or rate_limited";
        registry.register("request_errors", help, self.errors.clone());
        registry.register(
            "request_ejections",
            "Ejections of endpoints after failed requests or unanswered TCP connections",
            self.ejections.clone(),
        );
        registry.register(
            "mirrored_requests",
            "Copies of requests: answered, or dropped",
            self.mirrors.clone(),
        );
    }

    /// Takes the counts since the last report, and adds the current ejections.
    pub(crate) fn take_report(&self) -> RequestSummary {
        let (proxy_errors, ejections) = (self.proxy_errors.take_report(), self.ejected.report(now_ms()));
        RequestSummary { proxy_errors, ejections, ..self.edges.take_report() }
    }

    /// Counts a retry.
    pub(crate) fn record_retry(&self, service: &ServiceKey, result: RetryResult) {
        let result = match result {
            RetryResult::Retried => "retried",
            RetryResult::OverBudget => "over_budget",
        };
        self.retries.get_or_create(&RetryLabels { service: service.to_string(), result }).inc();
    }

    /// Counts an error response of the proxy.
    pub(crate) fn record_error(
        &self,
        direction: TrafficDirection,
        service: &ServiceKey,
        kind: ProxyErrorKind,
    ) {
        let error = proxy_errors::cause_of(kind).as_str();
        self.errors.get_or_create(&ErrorLabels { direction, service: service.to_string(), error }).inc();
    }

    /// Counts the ejection of an endpoint.
    pub(crate) fn record_ejection(&self, service: &ServiceKey) {
        self.ejections.get_or_create(&ServiceLabels { service: service.to_string() }).inc();
    }

    /// Counts the copy of a request.
    pub(crate) fn record_mirror(&self, result: MirrorResult) {
        let result = match result {
            MirrorResult::Answered => "answered",
            MirrorResult::Dropped => "dropped",
        };
        self.mirrors.get_or_create(&ResultLabels { result }).inc();
    }
}

/// A scrape with one series of each metric that is kept by edge. The reference of metrics is generated from it.
///
/// # Errors
/// Fails if it cannot be encoded.
pub fn sample_edge_metrics(service: &ServiceKey) -> Result<String, std::fmt::Error> {
    let (edges, mut registry, mut text) =
        (Arc::<EdgeTable>::default(), Registry::with_prefix("sealane_proxy"), String::new());
    let requests = edges.service(ConnectionSide::Calling, service);
    requests.record(&mut None, EdgeRef::default, &RequestSample::default(), None);
    registry.register_collector(Box::new(exposition::EdgeCollector(edges)));
    prometheus_client::encoding::text::encode(&mut text, &registry).map(|()| text)
}
