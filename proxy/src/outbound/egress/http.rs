//! Enforces EgressPolicies on plaintext HTTP: each request is decided by its own `Host`.
//!
//! Invariant: an upstream connection carries only the requests of one client to one host.

use super::EgressConnection;
use super::claim::Claim;
use super::decision::{EgressCall, EgressError, OutsideRoute};
use super::dial::{connect_host, exit_port};
use super::fallback::UsedFallbacks;
use super::sniff::FirstBytes;
use crate::connections::{ConnectionGuard, PolicyCheck};
use crate::context::ProxyContext;
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::poll_on_wake::until;
use crate::listen::plaintext_upstream::PlaintextUpstream;
use crate::outbound::CONNECTION_LIMIT_MESSAGE;
use crate::outbound::http::{connect_to_exit, relay_upgraded};
use crate::telemetry::metrics::{ConnectionPath, ConnectionResult, TrafficDirection};
use crate::tls::error_text;
use futures::future::BoxFuture;
use sealane_http::http1::ConnectionEnd;
use sealane_http::{
    AttemptFailure, ClientProtocol, ConnectFuture, ConnectionPool, Dispatch, EndpointPin, EndpointSelector,
    FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestEvent, RequestFilter,
    UpstreamStream, http1, http2, origin_name,
};
use sealane_route::egress::{ClaimLookup, ClaimSource, HostName, Via};
use sealane_route::matches::RouteRequest;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;

/// With this many hosts, a client connection forgets those that have no request in flight.
const MAX_HOSTS: usize = 16;
/// The most attempts of a request. A retry helps only if a pooled connection was closing.
const MAX_ATTEMPTS: usize = 3;

/// What the requests of one client connection share.
struct EgressClient {
    context: Arc<ProxyContext>,
    from: SocketAddr,
    call: EgressCall,
    hosts: Mutex<Vec<Arc<HostPool>>>,
}

/// The connections of one client to one host.
struct HostPool {
    /// Tells the hosts of pinned connections apart.
    id: u64,
    call: EgressCall,
    exit: Option<Via>,
    pool: Arc<ConnectionPool>,
}

#[derive(Clone)]
struct AllowedRequest {
    host: Arc<HostPool>,
    route: OutsideRoute,
}

/// Serves a connection that begins as HTTP. It is reset if changed policies refuse one of its hosts.
pub(super) async fn serve(connection: EgressConnection<'_>, mut stream: TcpStream, first: FirstBytes) {
    let EgressConnection { context, from, call, mut policy_changes } = connection;
    let client =
        &Arc::new(EgressClient { context: Arc::clone(context), from, call, hosts: Mutex::default() });
    let (limits, filter) = (context.http_limits, EgressFilter::default);
    let dispatch =
        || EgressDispatch { client: Arc::clone(client), allowed: None, attempts: 0, refusal: None };
    let serving = async {
        if first.protocol == ClientProtocol::Http2 {
            // HTTP/2 marks the end of each response itself, and a reset could destroy a GOAWAY frame.
            end_on_drop(&stream);
            if let Err(error) =
                Box::pin(http2::serve(&mut stream, first.bytes, limits, filter, dispatch)).await
            {
                tracing::debug!(%from, %error, "an HTTP/2 connection to an outside host failed");
            }
            return;
        }
        match http1::serve(&mut stream, first.bytes, limits, filter, dispatch).await {
            ConnectionEnd::Close => end_on_drop(&stream),
            ConnectionEnd::Reset => {}
            ConnectionEnd::Upgrade(upstream) => Box::pin(relay_upgraded(&mut stream, upstream)).await,
        }
    };
    if until(serving, policy_changes.wait_denied(&**client)).await.is_err() {
        reset_on_drop(&stream);
    }
}

impl EgressClient {
    fn hosts(&self) -> MutexGuard<'_, Vec<Arc<HostPool>>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn decide(self: Arc<Self>, claimed_name: Option<HostName>) -> Result<AllowedRequest, EgressError> {
        let call = match self.looked_up_call(claimed_name.as_ref()) {
            Some(call) => call,
            None => {
                let mut call = self.call.clone();
                call.set_claim(&self.context, Claim { name: claimed_name, source: ClaimSource::Http }).await;
                call
            }
        };
        let route = call.route(&self.context).await;
        let route = route.inspect_err(|error| call.record_failure(&self.context, self.from, error))?;
        Ok(AllowedRequest { host: self.host_pool(call, route.exit()), route })
    }

    /// The call of an earlier request that has looked up this name, so that only a host's first request waits for that.
    fn looked_up_call(&self, name: Option<&HostName>) -> Option<EgressCall> {
        let is_match = |call: &&EgressCall| {
            call.lookup != ClaimLookup::Skipped
                && call.other_name.is_none()
                && call.claimed_name.as_ref() == name
        };
        self.hosts().iter().map(|host| &host.call).find(is_match).cloned()
    }

    fn host_pool(&self, call: EgressCall, exit: Option<&Via>) -> Arc<HostPool> {
        let mut hosts = self.hosts();
        if let Some(host) =
            hosts.iter().find(|it| it.call.claimed_name == call.claimed_name && it.exit.as_ref() == exit)
        {
            return Arc::clone(host);
        }
        let id = hosts.last().map_or(0, |last| last.id + 1);
        if hosts.len() >= MAX_HOSTS {
            hosts.retain(|host| Arc::strong_count(host) > 1);
        }
        let call = EgressCall { fallbacks: UsedFallbacks::default(), ..call };
        let host = Arc::new(HostPool { id, call, exit: exit.cloned(), pool: Arc::default() });
        hosts.push(Arc::clone(&host));
        host
    }

    async fn connect(
        self: Arc<Self>,
        request: AllowedRequest,
    ) -> Result<Box<dyn UpstreamStream>, ProxyError> {
        let (context, host) = (&self.context, &request.host);
        let attribute = |record: &ConnectionGuard| host.call.record(context, record, host.exit.as_ref());
        let addresses = match request.route {
            OutsideRoute::Direct(addresses) => addresses,
            OutsideRoute::Exit { via, target } => {
                let port = exit_port(context, &via, target.port)
                    .inspect_err(|error| host.call.record_failure(context, self.from, error))?;
                return connect_to_exit(Arc::clone(context), self.from, via.service, port, target, attribute)
                    .await;
            }
        };
        if context.is_full(TrafficDirection::Passthrough) {
            return Err(ProxyError::new(ProxyErrorKind::ConnectionLimit, CONNECTION_LIMIT_MESSAGE));
        }
        let connected = connect_host(context, &host.call, &addresses).await;
        let address =
            connected.as_ref().ok().and_then(|stream| stream.peer_addr().ok()).unwrap_or(addresses[0]);
        let record = context.connections.begin(TrafficDirection::Passthrough, None, self.from);
        record.update(|info| {
            (info.upstream, info.route) = (Some(address.to_string()), Some(ConnectionPath::Direct))
        });
        attribute(&record);
        match connected {
            Ok(stream) => Ok(Box::new(PlaintextUpstream::new(stream, Some(record)))),
            Err(error) => {
                let why = format!("cannot connect to {address}: {}", error_text(&error));
                record.end(ConnectionResult::Failed, &why);
                Err(ProxyError::new(ProxyErrorKind::Unavailable, &why))
            }
        }
    }
}

impl PolicyCheck for &EgressClient {
    async fn is_allowed(&mut self) -> bool {
        let hosts = self.hosts().clone();
        for host in hosts {
            if !host.call.clone().is_still_allowed(&self.context, host.exit.as_ref()).await {
                return false;
            }
        }
        true
    }
}

impl From<EgressError> for ProxyError {
    fn from(error: EgressError) -> Self {
        let kind = if error.is_refusal() { ProxyErrorKind::Denied } else { ProxyErrorKind::Unavailable };
        ProxyError::new(kind, &error.to_string())
    }
}

#[derive(Default)]
struct EgressFilter {
    deciding: Option<BoxFuture<'static, Result<AllowedRequest, EgressError>>>,
}

impl RequestFilter<EgressDispatch> for EgressFilter {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, EgressDispatch>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let client = &context.dispatch.client;
        let deciding = self
            .deciding
            .get_or_insert_with(|| Box::pin(Arc::clone(client).decide(origin_name(context.head))));
        Poll::Ready(match ready!(deciding.as_mut().poll(cx)) {
            Ok(allowed) => {
                context.dispatch.allowed = Some(allowed);
                FilterAction::Continue
            }
            Err(error) => FilterAction::reject(error.into()),
        })
    }
}

/// The state of one request.
struct EgressDispatch {
    client: Arc<EgressClient>,
    /// Set by the filter.
    allowed: Option<AllowedRequest>,
    attempts: usize,
    /// Why the last attempt was refused.
    refusal: Option<ProxyError>,
}

impl Dispatch for EgressDispatch {
    type Selector = Self;

    fn selector(&mut self) -> &mut Self {
        self
    }

    /// Outside traffic is counted in connections, with or without a policy.
    fn record(&mut self, _: RequestEvent<'_>) {}

    fn closes_connection(&self) -> bool {
        false
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.client.context.memory_budget.track_until_revoked("outside hosts".into(), true, flow)
    }
}

impl EndpointSelector for EgressDispatch {
    type Endpoint = AllowedRequest;

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, AllowedRequest), ProxyError> {
        self.attempts += 1;
        let Some(allowed) = self.allowed.as_ref().filter(|_| self.attempts <= MAX_ATTEMPTS) else {
            let exhausted = || ProxyError::new(ProxyErrorKind::Unavailable, "the host refused every attempt");
            return Err(self.refusal.take().unwrap_or_else(exhausted));
        };
        Ok((Arc::clone(&allowed.host.pool), allowed.clone()))
    }

    fn pin(&self) -> EndpointPin {
        EndpointPin { backend: None, pod: self.allowed.as_ref().map(|allowed| allowed.host.id) }
    }

    fn pick_pinned(&mut self, pin: &EndpointPin) -> bool {
        pin.pod == self.pin().pod
    }

    fn connect(&self, request: &AllowedRequest) -> ConnectFuture {
        Box::pin(Arc::clone(&self.client).connect(request.clone()))
    }

    fn observe(&mut self, event: RequestEvent<'_>) {
        if let RequestEvent::Failed(AttemptFailure::Refused(error)) = event {
            self.refusal = Some(error.clone());
        }
    }
}
