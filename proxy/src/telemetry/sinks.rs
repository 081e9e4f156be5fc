//! What gets single requests: the access log, taps and traces.
//!
//! Invariants: while none is on, a request costs three atomic loads here. No sink makes a request wait: a full queue drops. A sink
//! gets the method and the path, at an ingress also the host name and the client's address, and no query, other header or body.

mod access_log;
pub(crate) mod otlp;
mod span;
mod span_conventions;
pub(crate) mod tap;
mod trace_context;

use super::requests::RequestStatus;
use access_log::AccessLog;
use arc_swap::ArcSwap;
use otlp::SpanQueue;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use sealane_balance::outcome::Outcome;
use sealane_core::diagnostics::requests::{RequestEdge, RequestOutcome};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::ServiceKey;
use sealane_http::HeaderEdit;
use sealane_proto::agent::v1::{ProxyWelcome, Telemetry};
use sealane_proto::summary::v1::{Tap, TapEvents};
use sealane_route::matches::RouteRequest;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, SystemTime};
use tap::TapRegistry;
use trace_context::SpanContext;

/// Longer methods and paths are cut.
const MAX_METHOD_BYTES: usize = 32;
const MAX_PATH_BYTES: usize = 256;

/// What is known of a request in flight that some sink may want.
#[derive(Debug, Clone)]
pub(crate) struct RequestDetail {
    began: SystemTime,
    method: String,
    path: String,
    span: Option<SpanContext>,
    /// Whether a traced request has gRPC's content type. The called proxy does not see that header in HTTP/2.
    is_grpc: bool,
    /// The attempts before the last one.
    retried: Vec<RetriedAttempt>,
    /// Why the request failed, if a proxy knows.
    pub(crate) reason: String,
    /// Why policies in audit mode would refuse the request.
    pub(crate) audit: String,
    /// The port that the client dialled. At the called proxy, the application's port.
    pub(crate) port: u16,
    /// The id or the address of the pod that the calling proxy picked last; empty if a gateway picks the pod.
    pub(crate) endpoint: String,
    pub(crate) ingress: Option<IngressDetail>,
}

/// What an ingress knows of an outside request. None of it becomes a metric's label.
#[derive(Debug, Clone)]
pub(crate) struct IngressDetail {
    pub(crate) client: IpAddr,
    pub(crate) scheme: &'static str,
    /// The normalized host name; empty if the request has no valid one.
    pub(crate) host: String,
}

/// An attempt that was followed by another.
#[derive(Debug, Clone)]
struct RetriedAttempt {
    ended: SystemTime,
    status: RequestStatus,
    address: String,
}

impl RequestDetail {
    fn new(method: &[u8], path: &[u8], span: Option<SpanContext>) -> Self {
        let text = |bytes: &[u8], limit: usize| {
            String::from_utf8_lossy(&bytes[..bytes.len().min(limit)]).into_owned()
        };
        // A path parameter may be a session id, and a target that is no path may have a password.
        let path = path.split(|byte| b";#".contains(byte)).next().filter(|path| path.starts_with(b"/"));
        let (method, path) = (text(method, MAX_METHOD_BYTES), text(path.unwrap_or_default(), MAX_PATH_BYTES));
        RequestDetail {
            began: SystemTime::now(),
            method,
            path,
            span,
            retried: Vec::new(),
            is_grpc: false,
            reason: String::new(),
            audit: String::new(),
            port: 0,
            endpoint: String::new(),
            ingress: None,
        }
    }

    /// The method and the path of a request, as sinks get them.
    pub(crate) fn of(request: &impl RouteRequest) -> Self {
        RequestDetail::new(request.method(), request.path(), None)
    }

    /// The address of an ingress's client, or else empty.
    fn client(&self) -> String {
        self.ingress.as_ref().map(|ingress| ingress.client.to_string()).unwrap_or_default()
    }

    /// The host name of a request to an ingress, or else empty.
    fn host(&self) -> &str {
        self.ingress.as_ref().map_or("", |ingress| &ingress.host)
    }

    /// Whether both have the same method and path.
    pub(crate) fn has_same_target(&self, other: &RequestDetail) -> bool {
        self.method == other.method && self.path == other.path
    }

    /// The changes to the trace headers for the next hop, if the request is traced.
    pub(crate) fn trace_header_edits(&self) -> Option<Vec<HeaderEdit>> {
        self.span.as_ref().map(SpanContext::header_edits)
    }

    /// Records that the current attempt has ended, and that another follows.
    pub(crate) fn record_retry(&mut self, status: RequestStatus, address: String) {
        self.reason.clear();
        self.retried.push(RetriedAttempt { ended: SystemTime::now(), status, address });
    }
}

/// A request that has ended.
#[derive(Debug, Clone)]
pub(crate) struct CompletedRequest {
    pub(crate) detail: RequestDetail,
    pub(crate) edge: RequestEdge,
    /// The address of the application, or of the next hop; empty if none was tried.
    pub(crate) address: String,
    pub(crate) status: RequestStatus,
    pub(crate) duration: Duration,
}

impl CompletedRequest {
    /// Whether the request failed, was refused, or got no response. The last case shows an application that hangs.
    fn is_failure(&self) -> bool {
        matches!(self.status.class(), RequestOutcome::Failure | RequestOutcome::Refused)
            || self.status.http == 0
            || !self.detail.reason.is_empty()
    }

    fn peer_cluster(&self) -> &str {
        self.edge.peer_cluster.as_ref().map_or("", |cluster| cluster.as_str())
    }
}

#[derive(Debug, Default)]
struct SinkSettings {
    cluster: String,
    telemetry: Telemetry,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SinkLabels {
    sink: &'static str,
}

fn is_drawn(per_million: u32) -> bool {
    rand::random_range(0..1_000_000) < per_million
}

/// The sinks of one proxy.
#[derive(Debug, Default)]
pub(crate) struct RequestSinks {
    settings: ArcSwap<SinkSettings>,
    /// Copies of the settings that every request reads, which cost less than loading `settings`.
    is_logging: AtomicBool,
    is_tracing: AtomicBool,
    trace_per_million: AtomicU32,
    no_metrics: AtomicBool,
    access_log: AccessLog,
    spans: SpanQueue,
    taps: TapRegistry,
    dropped: Family<SinkLabels, Counter>,
}

impl RequestSinks {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Access log lines, and traced requests, that were dropped because their sink was slow or unreachable";
        registry.register("telemetry_dropped", help, self.dropped.clone());
    }

    /// Applies the settings of the proxy's agent.
    pub(crate) fn configure(&self, welcome: &ProxyWelcome) {
        let telemetry = welcome.telemetry.clone().unwrap_or_default();
        self.no_metrics.store(telemetry.no_request_metrics, Ordering::Relaxed);
        self.is_logging.store(telemetry.log_failures || telemetry.log_successes, Ordering::Relaxed);
        self.is_tracing.store(!telemetry.otlp_endpoint.is_empty(), Ordering::Relaxed);
        self.trace_per_million.store(telemetry.trace_per_million, Ordering::Relaxed);
        self.settings.store(Arc::new(SinkSettings { cluster: welcome.cluster.clone(), telemetry }));
    }

    /// Whether requests are counted.
    pub(crate) fn counts_requests(&self) -> bool {
        !self.no_metrics.load(Ordering::Relaxed)
    }

    /// Whether a called proxy looks for requests in a new connection.
    pub(crate) fn observes_requests(&self) -> bool {
        self.counts_requests() || self.is_logging.load(Ordering::Relaxed) || self.is_tracing()
    }

    pub(crate) fn is_tracing(&self) -> bool {
        self.is_tracing.load(Ordering::Relaxed)
    }

    /// Whether a tap or the access log is on.
    pub(crate) fn is_tapping_or_logging(&self) -> bool {
        self.taps.is_active() || self.is_logging.load(Ordering::Relaxed)
    }

    /// Begins a request; `None` if no sink wants it. Only the calling side starts a trace.
    pub(crate) fn begin(
        &self,
        side: ConnectionSide,
        request: &impl RouteRequest,
    ) -> Option<Box<RequestDetail>> {
        let span = self.is_tracing().then(|| match side {
            ConnectionSide::Calling => {
                SpanContext::outbound(request, || is_drawn(self.trace_per_million.load(Ordering::Relaxed)))
            }
            ConnectionSide::Called => SpanContext::inbound(request),
        });
        let span = span.flatten();
        let is_grpc = span.is_some()
            && request.header("content-type").is_some_and(|value| value.starts_with(b"application/grpc"));
        (span.is_some() || self.is_tapping_or_logging()).then(|| {
            Box::new(RequestDetail { is_grpc, ..RequestDetail::new(request.method(), request.path(), span) })
        })
    }

    /// Hands a request to the sinks that want it.
    pub(crate) fn end(&self, request: CompletedRequest) {
        let SinkSettings { cluster, telemetry } = &**self.settings.load();
        self.taps.record(cluster, &request);
        let is_logged = if request.is_failure() { telemetry.log_failures } else { telemetry.log_successes };
        if is_logged
            && is_drawn(telemetry.log_per_million)
            && !self.access_log.push(access_log::line(&request))
        {
            self.record_dropped("access_log", 1);
        }
        if request.detail.span.is_some() && !self.spans.push(request) {
            self.record_dropped("traces", 1);
        }
    }

    fn record_dropped(&self, sink: &'static str, count: usize) {
        self.dropped.get_or_create(&SinkLabels { sink }).inc_by(count as u64);
    }

    /// Shows taps why the called side failed a connection. Its callers see only that it was refused.
    pub(crate) fn tap_failed_connection(
        &self,
        edge: impl FnOnce() -> RequestEdge,
        address: &str,
        reason: &str,
        outcome: Outcome,
    ) {
        if self.taps.is_active() {
            let detail = RequestDetail { reason: reason.to_owned(), ..RequestDetail::new(b"", b"", None) };
            let (status, duration) = (RequestStatus { outcome, ..RequestStatus::default() }, Duration::ZERO);
            let request =
                CompletedRequest { detail, edge: edge(), address: address.to_owned(), status, duration };
            self.taps.record(&self.settings.load().cluster, &request);
        }
    }

    /// Starts or renews a tap, and takes its events.
    ///
    /// # Errors
    /// Fails if too many taps are active.
    pub(crate) fn poll_tap(&self, service: ServiceKey, filter: Tap) -> Result<TapEvents, tap::TooManyTaps> {
        self.taps.poll(service, filter)
    }
}
