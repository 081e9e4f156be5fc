//! The metrics of HTTP requests. Labels come from configured services and from status codes, so the number of series is
//! bounded.

use super::metrics::TrafficDirection;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The upper bounds of the duration histogram's buckets, in seconds.
const DURATION_BUCKETS: [f64; 15] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0];
/// The highest gRPC status code, and the code `UNKNOWN` that higher ones are counted as.
const MAX_GRPC_STATUS: u8 = 16;
const GRPC_UNKNOWN: u8 = 2;

/// How a request ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RequestStatus {
    /// The HTTP status; 0 if the client got no response.
    pub(crate) http: u16,
    /// The gRPC status, if the response had one.
    pub(crate) grpc: Option<u8>,
}

impl RequestStatus {
    /// Whether the server failed: a status of 500 or more, or the gRPC status `UNKNOWN`, `INTERNAL`, `UNAVAILABLE` or
    /// `DATA_LOSS`. An expired deadline is the caller's own limit.
    pub(crate) fn is_failure(self) -> bool {
        self.http >= 500 || matches!(self.grpc, Some(2 | 13 | 14 | 15))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ServiceLabels {
    direction: TrafficDirection,
    service: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StatusLabels {
    direction: TrafficDirection,
    service: String,
    status: u16,
    grpc_status: String,
}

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

/// The request metrics of all services.
#[derive(Debug)]
pub(crate) struct RequestMetrics {
    requests: Family<StatusLabels, Counter>,
    durations: Family<ServiceLabels, Histogram, fn() -> Histogram>,
    retries: Family<ResultLabels, Counter>,
    mirrors: Family<ResultLabels, Counter>,
    services: Mutex<BTreeMap<ServiceKey, Arc<ServiceRequests>>>,
    /// The open connections of local applications to HTTP ports.
    pub(crate) connections: Gauge,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        RequestMetrics {
            requests: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS)),
            retries: Family::default(),
            mirrors: Family::default(),
            services: Mutex::default(),
            connections: Gauge::default(),
        }
    }
}

impl RequestMetrics {
    /// Registers the metrics.
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("requests", "Completed HTTP requests", self.requests.clone());
        let help = "Time from the head of an HTTP request to the end of its response";
        registry.register("request_duration_seconds", help, self.durations.clone());
        let help = "Open connections of local applications to HTTP ports";
        registry.register("http_connections_active", help, self.connections.clone());
        let help = "Retries that a route or a TrafficPolicy asked for: retried, or over_budget";
        registry.register("request_retries", help, self.retries.clone());
        registry.register(
            "mirrored_requests",
            "Copies of requests: answered, or dropped",
            self.mirrors.clone(),
        );
    }

    /// Counts a retry.
    pub(crate) fn record_retry(&self, result: RetryResult) {
        let result = match result {
            RetryResult::Retried => "retried",
            RetryResult::OverBudget => "over_budget",
        };
        self.retries.get_or_create(&ResultLabels { result }).inc();
    }

    /// Counts the copy of a request.
    pub(crate) fn record_mirror(&self, result: MirrorResult) {
        let result = match result {
            MirrorResult::Answered => "answered",
            MirrorResult::Dropped => "dropped",
        };
        self.mirrors.get_or_create(&ResultLabels { result }).inc();
    }

    /// The series of the outbound requests to a service.
    pub(crate) fn outbound(&self, service: &ServiceKey) -> Arc<ServiceRequests> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(series) = services.get(service) {
            return Arc::clone(series);
        }
        let labels = ServiceLabels { direction: TrafficDirection::Outbound, service: service.to_string() };
        let duration = self.durations.get_or_create(&labels).clone();
        let series =
            ServiceRequests { labels, duration, requests: self.requests.clone(), counters: Mutex::default() };
        Arc::clone(services.entry(service.clone()).or_insert(Arc::new(series)))
    }
}

/// The request metrics of one service. It caches its counters, so that a request hashes and allocates nothing.
#[derive(Debug)]
pub(crate) struct ServiceRequests {
    labels: ServiceLabels,
    duration: Histogram,
    requests: Family<StatusLabels, Counter>,
    counters: Mutex<Vec<(RequestStatus, Counter)>>,
}

impl ServiceRequests {
    /// Counts a request that has ended.
    pub(crate) fn record(&self, status: RequestStatus, duration: Duration) {
        let grpc = status.grpc.map(|code| if code > MAX_GRPC_STATUS { GRPC_UNKNOWN } else { code });
        let status = RequestStatus { grpc, ..status };
        self.duration.observe(duration.as_secs_f64());
        // Ignore poisoning: no update under this lock can be left half done.
        let mut counters = self.counters.lock().unwrap_or_else(PoisonError::into_inner);
        let at = counters.iter().position(|(other, _)| *other == status).unwrap_or_else(|| {
            let ServiceLabels { direction, service } = self.labels.clone();
            let grpc_status = grpc.map(|code| code.to_string()).unwrap_or_default();
            let labels = StatusLabels { direction, service, status: status.http, grpc_status };
            counters.push((status, self.requests.get_or_create(&labels).clone()));
            counters.len() - 1
        });
        counters[at].1.inc();
    }
}
