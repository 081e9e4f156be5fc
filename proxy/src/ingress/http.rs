//! Serves the HTTP requests of an outside client. From its rule on, a request takes the same path as one of a sidecar.

mod filters;
mod headers;
mod normalize;

use super::access::ClientAccess;
use crate::config::snapshot::ConfigSnapshot;
use crate::context::ProxyContext;
use crate::io::poll_on_wake::until;
use crate::io::proxy_signature;
use crate::outbound::http::transport::ClientTransport;
use crate::outbound::http::{
    BackendMetricsCache, HttpClient, OutboundDispatch, TraceContextFilter, relay_upgraded,
};
use crate::telemetry::reject_reason::RejectReason;
use filters::ingress_filters;
use normalize::NormalizeFilter;
use sealane_http::http1::ConnectionEnd;
use sealane_http::{
    EdgeLimits, FilterList, Limits, PeerBucket, ProxyError, ProxyErrorKind, RequestLimiter, serve_edge,
};
use sealane_ingress::config::ClientValidation;
use sealane_ingress::forwarded::ClientOrigin;
use sealane_ingress::settings::IngressSettings;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How long idle connections stay open in a drain. A busy HTTP/1 client gets `Connection: close` in that time, so that its
/// next request does not cross the close.
const DRAIN_IDLE_DELAY: Duration = Duration::from_secs(1);
/// How long the proxy tries to send TLS `close_notify`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client's connection to an HTTP or HTTPS listener.
#[derive(Debug)]
pub(crate) struct IngressClient {
    /// The connection's peer, or the address in its PROXY header.
    pub(crate) peer: SocketAddr,
    /// The listener's port.
    pub(crate) port: u16,
    pub(crate) tls: Option<ClientTls>,
}

/// The result of a client's TLS handshake.
#[derive(Debug)]
pub(crate) struct ClientTls {
    /// In lower case; empty if the client sent none.
    pub(crate) server_name: String,
    /// The name of the listener that the server name selected.
    pub(crate) listener: String,
    /// How the handshake checked the client's certificate.
    pub(crate) validation: Option<Arc<ClientValidation>>,
    /// Whether ALPN selected HTTP/2.
    pub(crate) is_http2: bool,
}

impl ClientTls {
    /// Whether the listener's client validation has changed since the handshake.
    fn is_outdated(&self, snapshot: &ConfigSnapshot) -> bool {
        let current =
            snapshot.ingress.as_ref().and_then(|ingress| ingress.client_validations.get(&self.listener));
        current != self.validation.as_ref()
    }
}

/// What the filters of one connection share.
struct ConnectionState<'a> {
    context: &'a ProxyContext,
    client: IngressClient,
    peer: ClientOrigin,
    /// The [`source_bucket`] of the peer's address.
    peer_bucket: PeerBucket,
    access: ClientAccess,
    request_limiter: Arc<RequestLimiter>,
    metrics: BackendMetricsCache,
    /// Closes the connection gracefully, because no listener would accept its handshake any more.
    outdated: Notify,
}

impl ConnectionState<'_> {
    /// Fails if the client's certificate would now be checked in another way.
    fn check_handshake(&self, snapshot: &ConfigSnapshot) -> Result<(), ProxyError> {
        if self.client.tls.as_ref().is_some_and(|tls| tls.is_outdated(snapshot)) {
            let details = "the listener's client certificate validation has changed since the handshake";
            return Err(ProxyError::new(ProxyErrorKind::Misdirected, details));
        }
        Ok(())
    }
}

/// The bucket in which the requests of a client count against the limits of requests in flight.
fn source_bucket(address: IpAddr) -> PeerBucket {
    PeerBucket::of(sealane_runtime::acceptor::source(address))
}

fn edge_limits(settings: &IngressSettings, is_http_proxy: bool, base: Limits) -> Limits {
    let IngressSettings {
        head_timeout_seconds,
        body_timeout_seconds,
        max_body_bytes,
        stream_window_bytes,
        ..
    } = *settings;
    Limits {
        max_head_bytes: settings.max_head_bytes as usize,
        max_streams: settings.max_streams,
        edge: Some(EdgeLimits {
            head_timeout_seconds,
            body_timeout_seconds,
            idle_timeout_seconds: settings.idle_timeout_seconds_for(is_http_proxy),
            max_body_bytes,
            stream_window_bytes,
        }),
        ..base
    }
}

/// Serves a connection until it ends. It keeps its first limits, but each request uses the current routes and policies.
pub(crate) async fn serve(
    context: &Arc<ProxyContext>,
    stream: &mut impl ClientTransport,
    client: IngressClient,
) {
    // Make a close send a reset until the connection ends cleanly, so that a truncated response does not look complete.
    stream.reset_on_drop();
    let Some(ingress) = context.current.load().ingress.clone() else { return };
    let caller = HttpClient::new(context, client.peer, None, ingress.service.clone());
    let limits = edge_limits(
        &ingress.settings,
        ingress.trust.forwarded_headers.contains(client.peer.ip()),
        caller.limits(),
    );
    let request_limiter = Arc::clone(&ingress.request_limiter);
    // A long connection must not keep old routes in memory.
    drop(ingress);
    let is_http2 = client.tls.as_ref().is_some_and(|tls| tls.is_http2);
    let peer = ClientOrigin::of_peer(client.peer.ip(), client.tls.is_some());
    let state = ConnectionState {
        context,
        peer_bucket: source_bucket(peer.address),
        peer,
        access: ClientAccess::new(context, client.port),
        request_limiter,
        metrics: BackendMetricsCache::default(),
        outdated: Notify::new(),
        client,
    };
    let drained = async {
        context.connections.drain.wait_draining().await;
        sleep(DRAIN_IDLE_DELAY).await;
    };
    let shutdown = async { until(drained, state.outdated.notified()).await.unwrap_or_default() };
    let filters =
        || FilterList::of(NormalizeFilter::new(&state, ingress_filters(&state))).then(TraceContextFilter);
    let dispatch = || {
        let is_outdated =
            state.client.tls.as_ref().is_some_and(|tls| tls.is_outdated(&context.current.load()));
        OutboundDispatch::new(&caller).closing_if(is_outdated)
    };
    let inspect = |first_bytes: &[u8]| {
        if proxy_signature::has_signature(first_bytes) {
            let refusals = &state.context.metrics.data_path.refusals;
            refusals.record_rejection(RejectReason::UnexpectedProxyHeader, state.client.peer.ip());
        }
    };
    match serve_edge(stream, is_http2, limits, shutdown, inspect, filters, dispatch).await {
        ConnectionEnd::Close => {
            stream.end_on_drop();
            // The connection closes in any case, so errors and the timeout change nothing.
            let _ = timeout(CLOSE_TIMEOUT, stream.shutdown()).await;
        }
        ConnectionEnd::Reset => {}
        ConnectionEnd::Upgrade(upstream) => {
            // After a denial, dropping both streams resets them.
            let _ =
                Box::pin(until(relay_upgraded(stream, upstream), state.access.wait_upgrade_denied())).await;
        }
    }
}
