//! One inbound HTTP request: its policies, its identity header, and its attempts at the application.

use super::enforcer::PolicyEnforcer;
use super::upstream::AppConnector;
use crate::context::ProxyContext;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use sealane_core::labels::IDENTITY_HEADER;
use sealane_http::{
    AttemptFailure, ConnectFuture, ConnectionPool, Dispatch, IdentityHeader, Limits, PeerBucket, ProxyError,
    ProxyErrorKind, RequestLimiter, RequestPermit, RequestPlan,
};
use sealane_route::matches::RouteRequest;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The most attempts of a request. There is only one endpoint, so a retry helps only if a pooled connection was closing.
const MAX_ATTEMPTS: usize = 3;

/// The most inbound requests in flight. Each holds some memory outside the budgets, and may need an application connection.
const MAX_REQUESTS: usize = 16_384;
/// The most requests in flight from one [`PeerBucket`], across its connections.
const MAX_PEER_REQUESTS: usize = 4096;

static REQUEST_LIMITER: RequestLimiter = RequestLimiter::new(MAX_REQUESTS, MAX_PEER_REQUESTS);

/// The header that the proxy owns on a port without the identity header. Owning any header removes offers of `h2c` and denies
/// CONNECT, and no server may upgrade to `h2c` without this one.
const HTTP2_SETTINGS: HeaderName = HeaderName::from_static("http2-settings");

/// What the requests of one caller connection share.
pub(super) struct InboundClient {
    context: Arc<ProxyContext>,
    pub(super) connector: Arc<AppConnector>,
    pool: Arc<ConnectionPool>,
    pub(super) enforcer: PolicyEnforcer,
    bucket: PeerBucket,
    limiter: &'static RequestLimiter,
    owned_header: IdentityHeader,
    /// Whether the application asked for the identity header.
    pub(super) wants_identity: bool,
    in_flight: AtomicUsize,
}

impl InboundClient {
    pub(super) fn new(
        context: &Arc<ProxyContext>,
        application: SocketAddr,
        enforcer: PolicyEnforcer,
    ) -> Self {
        let wants_identity = context.identity_header_ports.contains(&application.port());
        let owned_header = match wants_identity {
            true => {
                // A SPIFFE ID is printable ASCII, and so always a valid header value.
                let value = enforcer.identity().and_then(|identity| HeaderValue::from_str(identity).ok());
                IdentityHeader { name: HeaderName::from_static(IDENTITY_HEADER), value }
            }
            false => IdentityHeader { name: HTTP2_SETTINGS, value: None },
        };
        InboundClient {
            context: Arc::clone(context),
            connector: Arc::new(AppConnector::new(application, context.mark)),
            pool: Arc::default(),
            bucket: PeerBucket::of(&enforcer.peer),
            enforcer,
            limiter: &REQUEST_LIMITER,
            owned_header,
            wants_identity,
            in_flight: AtomicUsize::new(0),
        }
    }

    /// The proxy's limits, with this caller's share of the buffer budget.
    pub(super) fn limits(&self) -> Limits {
        Limits { peer: Some(self.bucket), ..self.context.http_limits }
    }

    /// Whether no request is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
    }
}

impl Drop for InboundClient {
    fn drop(&mut self) {
        self.pool.retire_http2();
    }
}

/// The state of one request.
pub(super) struct InboundDispatch<'a> {
    client: &'a InboundClient,
    permit: Result<RequestPermit<'static>, ProxyError>,
    attempts: usize,
    /// Whether the request is a CONNECT that only an audit policy objects to.
    may_connect: bool,
    /// Why the application refused the last attempt.
    refusal: Option<ProxyError>,
}

impl<'a> InboundDispatch<'a> {
    pub(super) fn new(client: &'a InboundClient) -> Self {
        client.in_flight.fetch_add(1, Ordering::Relaxed);
        InboundDispatch {
            client,
            permit: client.limiter.try_acquire(client.bucket),
            attempts: 0,
            may_connect: false,
            refusal: None,
        }
    }
}

impl Drop for InboundDispatch<'_> {
    fn drop(&mut self) {
        self.client.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Dispatch for InboundDispatch<'_> {
    type Endpoint = ();

    fn admit(&self) -> Result<(), ProxyError> {
        self.permit.as_ref().map(|_| ()).map_err(ProxyError::clone)
    }

    fn route(&mut self, request: &impl RouteRequest) -> Option<Box<RequestPlan>> {
        let InboundClient { enforcer, wants_identity, .. } = self.client;
        let plan = enforcer.check(request);
        self.may_connect = !wants_identity && request.method() == b"CONNECT" && !enforcer.accepts_only_http();
        plan
    }

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, ()), ProxyError> {
        self.attempts += 1;
        if self.attempts > MAX_ATTEMPTS {
            let exhausted =
                || ProxyError::new(ProxyErrorKind::Unavailable, "the application refused every attempt");
            return Err(self.refusal.take().unwrap_or_else(exhausted));
        }
        Ok((Arc::clone(&self.client.pool), ()))
    }

    fn connect(&self, (): &()) -> ConnectFuture {
        Box::pin(Arc::clone(&self.client.connector).connect())
    }

    fn identity_header(&self) -> Option<&IdentityHeader> {
        (!self.may_connect).then_some(&self.client.owned_header)
    }

    fn repeats_idempotent_http2(&self) -> bool {
        false
    }

    fn closes_connection(&self) -> bool {
        self.client.context.drain.draining() || self.client.connector.is_unreachable()
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.client.context.memory_budget.track_until_revoked(
            Arc::clone(&self.client.enforcer.peer),
            false,
            flow,
        )
    }

    fn on_sent(&mut self, _: Duration) {}

    fn on_failure(&mut self, failure: AttemptFailure) {
        match failure {
            AttemptFailure::Refused(error) => self.refusal = Some(error),
            AttemptFailure::Broken => self.client.connector.record_broken(),
            AttemptFailure::Stale => {}
        }
    }

    fn on_response(&mut self, _: u16) {}

    fn on_grpc_status(&mut self, _: u8) {}

    fn on_local_response(&mut self, _: u16, _: Option<u8>, error: Option<&ProxyError>) {
        error.into_iter().for_each(|error| self.client.enforcer.record_error(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{LOCALHOST, context};

    #[tokio::test]
    async fn request_limit_spans_the_connections_of_a_caller() {
        static LIMITER: RequestLimiter = RequestLimiter::new(10, 1);
        let context = context(Vec::new());
        let connect = || {
            let app = (LOCALHOST, 1).into();
            let enforcer =
                PolicyEnforcer::new(&context, &Default::default(), (LOCALHOST, app), Default::default());
            let mut client = InboundClient::new(&context, app, enforcer);
            client.limiter = &LIMITER;
            client
        };
        let (one, other) = (connect(), connect());
        let request = InboundDispatch::new(&one);
        assert!(request.admit().is_ok());
        assert!(InboundDispatch::new(&other).admit().is_err());
        drop(request);
        assert!(InboundDispatch::new(&other).admit().is_ok());
    }
}
