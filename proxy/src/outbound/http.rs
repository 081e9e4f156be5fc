//! Outbound connections to HTTP ports: each request is balanced on its own, by the current configuration.
//!
//! Requests travel over pooled upstream connections, which are the same tunnels that carry opaque TCP. So the called proxy
//! and the gateways need not know HTTP, and may be of any version. The connection log and the connection metrics record
//! these upstream connections, not the client's.

mod affinity;
mod attempt;
pub(crate) mod authorizer;
mod dispatch;
mod failure_summary;
mod filters;
mod former_destination;
mod gateway_rule;
mod mirror;
mod policy;
mod reachability;
mod recorder;
mod route_decision;
mod selector;
pub(super) mod test_client;
mod tls_upstream;
pub(crate) mod transport;
mod upstream;

pub(crate) use dispatch::OutboundDispatch;
pub(crate) use filters::TraceContextFilter;
pub(crate) use gateway_rule::{BackendMetricsCache, GatewayRule};
pub(crate) use upstream::{connect_to_exit, relay_upgraded};

use super::CONNECTION_LIMIT_MESSAGE;
use super::call::{DelegatedCaller, client_hash};
use super::test_observer::TestCallObserver;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::workload_index::SourceWorkload;
use crate::context::ProxyContext;
use crate::identity::DelegatedCertCache;
use crate::telemetry::reject_reason::RejectReason;
use crate::telemetry::requests::ServiceRequests;
use crate::telemetry::session_metrics::GaugeGuard;
use filters::outbound_filters;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::ServiceKey;
use sealane_http::http1::ConnectionEnd;
use sealane_http::{
    ClientProtocol, Limits, PeerBucket, ProxyError, ProxyErrorKind, http1, http2, read_protocol, refuse,
};
use sealane_runtime::acceptor;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::Semaphore;
use transport::ClientTransport;

/// Limits how many clients above the connection limit wait for their error. Others get a reset.
static REFUSALS: Semaphore = Semaphore::const_new(64);

/// What the requests of one client connection share.
#[derive(Clone)]
pub(crate) struct HttpClient<'a> {
    context: &'a Arc<ProxyContext>,
    from: SocketAddr,
    /// What the client dialled. `None` at an ingress, where only a rule gives a request its backend.
    destination: Option<&'a OutboundDestination>,
    service: ServiceKey,
    metrics: Arc<ServiceRequests>,
    delegated: Option<Arc<DelegatedClient>>,
    /// Set for a test call. It gets the events instead of the metrics and the balancer.
    test: Option<Arc<TestCallObserver>>,
}

impl<'a> HttpClient<'a> {
    /// A client for which the proxy uses its own identity.
    pub(crate) fn new(
        context: &'a Arc<ProxyContext>,
        from: SocketAddr,
        destination: Option<&'a OutboundDestination>,
        service: ServiceKey,
    ) -> Self {
        let metrics = context.metrics.requests.edges.service(ConnectionSide::Calling, &service);
        HttpClient { context, from, destination, service, metrics, delegated: None, test: None }
    }

    /// Whether the client is outside the proxy's pod. It then shares the proxy with others, and can reconnect to another replica.
    fn is_remote(&self) -> bool {
        self.delegated.is_some() || self.destination.is_none()
    }

    fn caller(&self) -> Option<&DelegatedCaller> {
        self.delegated.as_ref().map(|delegated| &delegated.caller)
    }

    /// The client's hash for affinity by address.
    fn address_hash(&self) -> u64 {
        client_hash(self.from.ip(), self.caller())
    }

    /// The address by which memory budgets are shared. An outside client can use every address of its IPv6 /64.
    fn source(&self) -> IpAddr {
        if self.destination.is_some() { self.from.ip() } else { acceptor::source(self.from.ip()) }
    }

    /// The proxy's limits, with this client's share of the buffer budget.
    pub(crate) fn limits(&self) -> Limits {
        Limits { peer: self.is_remote().then(|| PeerBucket::of(self.source())), ..self.context.http_limits }
    }
}

/// A pod without a proxy, whose requests a gateway forwards.
pub(crate) struct DelegatedClient {
    /// The caller, with its certificate at the time of the accept. That certificate selects the connection pool.
    pub(crate) caller: DelegatedCaller,
    /// The pod's workload.
    pub(crate) workload: SourceWorkload,
    /// Provides the certificate for each new upstream connection, because a client connection can outlive one.
    pub(crate) certs: Arc<DelegatedCertCache>,
}

/// Serves a connection to an HTTP port. If its first bytes are not HTTP, returns them instead, to be relayed as opaque TCP.
pub(crate) async fn serve(
    context: &Arc<ProxyContext>,
    stream: &mut impl ClientTransport,
    from: SocketAddr,
    destination: &OutboundDestination,
    service: ServiceKey,
    delegated: Option<Arc<DelegatedClient>>,
) -> Option<Vec<u8>> {
    // Make a close send a reset until the connection ends cleanly. This also covers the end of a drain and a killed process.
    stream.reset_on_drop();
    let requests = &context.metrics.requests;
    if usize::try_from(requests.connections.get()).unwrap_or(0) >= context.max_outbound {
        context.metrics.rejected(RejectReason::TooManyConnections);
        let error = ProxyError::new(ProxyErrorKind::ConnectionLimit, CONNECTION_LIMIT_MESSAGE);
        if let Ok(_permit) = REFUSALS.try_acquire()
            && Box::pin(refuse(stream, error)).await
        {
            stream.end_on_drop();
        }
        return None;
    }
    let _active = GaugeGuard::new(requests.connections.clone());
    let (protocol, first_bytes) = read_protocol(stream).await.ok()?;
    let _watch = match protocol {
        ClientProtocol::Opaque => None,
        ClientProtocol::Http1 | ClientProtocol::Http2 => {
            super::endpoint_watch::acquire(context, destination).await
        }
    };
    let client = HttpClient { delegated, ..HttpClient::new(context, from, Some(destination), service) };
    let dispatch = || OutboundDispatch::new(&client).unless_reassigned();
    let limits = client.limits();
    match protocol {
        ClientProtocol::Opaque if first_bytes.is_empty() => stream.end_on_drop(),
        ClientProtocol::Opaque => return Some(first_bytes),
        ClientProtocol::Http1 => {
            match http1::serve(stream, first_bytes, limits, outbound_filters, dispatch).await {
                ConnectionEnd::Close => stream.end_on_drop(),
                ConnectionEnd::Reset => {}
                ConnectionEnd::Upgrade(upstream) => Box::pin(relay_upgraded(stream, upstream)).await,
            }
        }
        ClientProtocol::Http2 => {
            // HTTP/2 marks the end of each response itself, and a reset could destroy a GOAWAY frame.
            stream.end_on_drop();
            if let Err(error) = Box::pin(http2::serve_while_reachable(
                stream,
                first_bytes,
                limits,
                &client,
                outbound_filters,
                dispatch,
            ))
            .await
            {
                tracing::debug!(%from, %error, "the HTTP/2 connection of a local application failed");
            }
        }
    }
    None
}
