//! Counts the HTTP requests in a caller's stream, without changing a byte of it.

use super::audited_requests::AuditedRequests;
use super::port_policy::service_of_port;
use crate::authz::audit::describe;
use crate::authz::pod_access::PodAccess;
use crate::connections::{ConnectionGuard, ConnectionUsage, HangExemption, UsageHandle};
use crate::context::ProxyContext;
use crate::io::tcp_stream::{PeerStream, poll_read_filled};
use crate::telemetry::metrics::ProxyMetrics;
use crate::telemetry::requests::{
    EdgePosition, EdgeRef, PodAttempt, RequestSample, RequestStatus, ServiceRequests,
};
use crate::telemetry::sinks::{CompletedRequest, RequestDetail};
use sealane_balance::outcome::{AttemptEnd, HALF_CLOSE_PERIOD, Outcome};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_http::Limits;
use sealane_http::observer::{HttpObserver, ObservedResponse, RequestRecorder};
use sealane_route::access::{AccessDecision, CallerIdentity};
use sealane_route::matches::RouteRequest;
use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};

/// Records the requests of one caller connection.
struct InboundRecorder {
    metrics: Arc<ProxyMetrics>,
    requests: Arc<ServiceRequests>,
    position: Option<EdgePosition>,
    /// The caller's cluster and identity; `None` for a plaintext caller.
    caller: Option<(ClusterName, SpiffeId)>,
    is_foreign: bool,
    is_test_call: bool,
    application: SocketAddr,
    access: Option<Arc<PodAccess>>,
    /// `None` if the proxy applies no filters to the port's requests.
    audited: Option<Arc<AuditedRequests>>,
    /// The end that closed the connection first.
    closed_by: Option<ConnectionSide>,
    /// When the caller last sent bytes.
    last_received: Instant,
    hang_exemption: HangExemption,
    usage: UsageHandle,
}

impl Drop for InboundRecorder {
    /// What follows is not HTTP, as after an upgrade.
    fn drop(&mut self) {
        self.usage.set(ConnectionUsage::Opaque);
    }
}

/// A request in flight.
struct InboundRequest {
    began: Instant,
    time_to_head: Option<Duration>,
    detail: Option<Box<RequestDetail>>,
}

impl InboundRecorder {
    /// Why audit policies would refuse this request, or else its whole connection.
    fn audit(&self, request: &RequestDetail, began: Instant) -> Option<String> {
        self.audited.as_ref().and_then(|audited| audited.take(request, began)).or_else(|| {
            let (table, port) = (self.access.as_ref()?.table(), self.application.port());
            let decision = match &self.caller {
                _ if table.is_empty() => return None,
                Some((_, id)) if self.is_foreign => table.decide(&CallerIdentity::foreign(id), port),
                Some((cluster, id)) => table.decide(&CallerIdentity::new(id, cluster), port),
                None => table.decide_plaintext(port),
            };
            if let AccessDecision::Audited(denials) = decision { Some(describe(&denials)) } else { None }
        })
    }
}

impl RequestRecorder for InboundRecorder {
    type Request = InboundRequest;

    fn begin(&mut self, request: &impl RouteRequest) -> InboundRequest {
        self.usage.set(ConnectionUsage::Requests);
        let began = self.last_received;
        InboundRequest {
            began,
            time_to_head: None,
            detail: self.metrics.sinks.begin(ConnectionSide::Called, request),
        }
    }

    fn begin_response(&mut self, request: &mut InboundRequest) {
        request.time_to_head.get_or_insert_with(|| request.began.elapsed());
    }

    fn end(&mut self, request: InboundRequest, mut response: ObservedResponse) {
        let InboundRequest { began, time_to_head, detail } = request;
        if self.closed_by == Some(ConnectionSide::Called) {
            response.record.end.get_or_insert(AttemptEnd::Interrupted(Outcome::BrokenResponse));
        }
        let (status, duration) = (RequestStatus::of(&response.record), began.elapsed());
        let labels = || EdgeRef {
            peer_cluster: self.caller.as_ref().map(|(cluster, _)| cluster),
            peer_workload: self.caller.as_ref().and_then(|(_, id)| id.telemetry_name(self.is_foreign)),
            is_encrypted: self.caller.is_some(),
            ..EdgeRef::default()
        };
        // Plaintext requests are seen only on some ports, so their counts would mislead.
        if self.metrics.sinks.counts_requests() && self.caller.is_some() {
            let sample = RequestSample { status, duration, time_to_head, retries: 0 };
            let pod = PodAttempt { backend: &self.requests.service, address: self.application.ip(), sample };
            if !self.is_test_call || !self.metrics.requests.test_calls.try_acquire(Instant::now()) {
                self.requests.record(&mut self.position, labels, &sample, Some(pod));
            }
            if status.outcome == Outcome::Cancelled {
                self.hang_exemption.apply();
            }
        }
        if let Some(mut detail) = detail {
            detail.reason = response.proxy_error.unwrap_or_default();
            detail.audit = self.audit(&detail, began).unwrap_or_default();
            detail.port = self.application.port();
            let (edge, address) = (self.requests.edge(labels()), self.application.to_string());
            self.metrics.sinks.end(CompletedRequest { detail: *detail, edge, address, status, duration });
        }
    }
}

/// Shows taps why a plaintext connection to `application` was refused.
pub(super) fn tap_refused_plaintext(context: &ProxyContext, application: SocketAddr, reason: &str) {
    let Some(service) = service_of_port(&context.current.load(), application.port()) else { return };
    let edge =
        || context.metrics.requests.edges.service(ConnectionSide::Called, &service).edge(EdgeRef::default());
    context.metrics.sinks.tap_failed_connection(
        edge,
        &application.to_string(),
        reason,
        Outcome::RefusedByMesh,
    );
}

/// A caller's stream, whose bytes an observer reads too.
pub(super) struct ObservedStream<'a, S> {
    stream: &'a mut S,
    /// `None` once the stream is known not to be HTTP.
    observer: Option<Box<HttpObserver<InboundRecorder>>>,
    /// How many of the stream's buffered bytes the observer has read.
    observed: usize,
}

impl<'a, S> ObservedStream<'a, S> {
    /// Wraps the stream of a connection to `application`. A port that no Service leads to is not observed.
    pub(super) fn new(
        stream: &'a mut S,
        connection: &ConnectionGuard,
        application: SocketAddr,
        plaintext_service: Option<&ServiceKey>,
        audited: Option<Arc<AuditedRequests>>,
    ) -> Self {
        let (metrics, mut observer) = (connection.metrics(), None);
        connection.update(|info| {
            let service = info.service.as_ref().or(plaintext_service);
            observer = service.filter(|_| metrics.sinks.observes_requests()).map(|service| {
                let requests = metrics.requests.edges.service(ConnectionSide::Called, service);
                let caller = info.cluster.clone().zip(info.peer.clone());
                let recorder = InboundRecorder {
                    metrics: Arc::clone(metrics),
                    requests,
                    position: None,
                    caller,
                    is_foreign: info.is_foreign,
                    is_test_call: info.is_test_call,
                    application,
                    access: info.access.clone(),
                    audited,
                    closed_by: None,
                    last_received: Instant::now(),
                    hang_exemption: connection.hang_exemption(),
                    usage: connection.usage_handle(),
                };
                Box::new(HttpObserver::new(recorder, Limits::default()))
            });
        });
        ObservedStream { stream, observer, observed: 0 }
    }
}

/// Records which end closed first. A request without a complete response is the pod's failure only if the application did.
fn record_close(observer: &mut Option<Box<HttpObserver<InboundRecorder>>>, by: ConnectionSide) {
    if let Some(observer) = observer {
        observer.recorder_mut().closed_by.get_or_insert(by);
    }
}

impl<S: PeerStream> AsyncBufRead for ObservedStream<'_, S> {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let ObservedStream { stream, observer: slot, observed } = self.get_mut();
        let read = ready!(Pin::new(&mut **stream).poll_fill_buf(cx));
        if !matches!(read, Ok([_, ..])) {
            record_close(slot, ConnectionSide::Calling);
            // Count abandoned requests now, as the calling proxy does. A hung application never closes the connection.
            slot.take_if(|observer| {
                !observer.is_in_http1_response()
                    && observer.recorder_mut().last_received.elapsed() >= HALF_CLOSE_PERIOD
            });
        }
        let bytes = read?;
        if let Some((observer, new @ [_, ..])) = slot.as_mut().zip(bytes.get(*observed..)) {
            observer.recorder_mut().last_received = Instant::now();
            observer.on_client_bytes(new);
            *observed = bytes.len();
            slot.take_if(|observer| observer.is_done());
        }
        Poll::Ready(Ok(bytes))
    }

    fn consume(mut self: Pin<&mut Self>, length: usize) {
        self.observed = self.observed.saturating_sub(length);
        Pin::new(&mut *self.stream).consume(length);
    }
}

impl<S: PeerStream> AsyncRead for ObservedStream<'_, S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        poll_read_filled(self, cx, into)
    }
}

impl<S: PeerStream> AsyncWrite for ObservedStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut *self.stream).poll_write(cx, bytes));
        let length = written.inspect_err(|_| record_close(&mut self.observer, ConnectionSide::Calling))?;
        if let Some(observer) = &mut self.observer {
            observer.on_server_bytes(&bytes[..length]);
            self.observer.take_if(|observer| observer.is_done());
        }
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut *self.stream).poll_flush(cx));
        Poll::Ready(flushed.inspect_err(|_| record_close(&mut self.observer, ConnectionSide::Calling)))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        record_close(&mut self.observer, ConnectionSide::Called);
        Pin::new(&mut *self.stream).poll_shutdown(cx)
    }
}

impl<S: PeerStream> PeerStream for ObservedStream<'_, S> {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.stream.descriptor()
    }

    fn is_accepted(&self) -> bool {
        self.stream.is_accepted()
    }

    fn allows_early_data(&self) -> bool {
        self.stream.allows_early_data()
    }

    fn poll_idle(&mut self, is_blocked: bool, cx: &mut Context<'_>) -> Poll<io::Error> {
        let error = ready!(self.stream.poll_idle(is_blocked, cx));
        record_close(&mut self.observer, ConnectionSide::Calling);
        Poll::Ready(error)
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_sent(cx)
    }

    fn ping(&mut self) -> bool {
        self.stream.ping()
    }

    fn abort(&mut self) {
        record_close(&mut self.observer, ConnectionSide::Called);
        self.stream.abort();
    }
}
