//! One inbound HTTP request: its admission, its identity header, and the recording of its errors.

use super::enforcer::PolicyEnforcer;
use super::selector::AppSelector;
use super::upstream::AppConnector;
use crate::context::ProxyContext;
use crate::enforce::AccessOutcome;
use crate::inbound::app_dialer::AppDialer;
use crate::supervisor::ProbeProtocol;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use sealane_core::labels::IDENTITY_HEADER;
use sealane_http::{
    AttemptFailure, ConnectionPool, Dispatch, IdentityHeader, Limits, PeerBucket, ProxyError, RequestEvent,
    RequestLimiter, RequestPermit,
};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

/// The most inbound requests in flight. Each holds some memory outside the budgets, and may need an application connection.
const MAX_REQUESTS: usize = 16_384;
/// The most requests in flight from one [`PeerBucket`], across its connections.
const MAX_PEER_REQUESTS: usize = 4096;

static REQUEST_LIMITER: LazyLock<RequestLimiter> =
    LazyLock::new(|| RequestLimiter::new(MAX_REQUESTS, MAX_PEER_REQUESTS));
/// Probes have their own limit, so that other callers cannot make them fail.
static PROBE_LIMITER: LazyLock<RequestLimiter> =
    LazyLock::new(|| RequestLimiter::new(MAX_PEER_REQUESTS, MAX_PEER_REQUESTS));

/// The first bytes of a TLS connection: a handshake record, and the major version.
const TLS_HANDSHAKE_PREFIX: &[u8] = b"\x16\x03";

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
        caller: IpAddr,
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
            connector: Arc::new(AppConnector::new(application, AppDialer::for_caller(context, caller))),
            pool: Arc::default(),
            bucket: PeerBucket::of(&enforcer.peer),
            limiter: if enforcer.probe.is_some() { &PROBE_LIMITER } else { &REQUEST_LIMITER },
            enforcer,
            owned_header,
            wants_identity,
            in_flight: AtomicUsize::new(0),
        }
    }

    /// The proxy's limits, with this caller's share of the buffer budget.
    pub(super) fn limits(&self) -> Limits {
        Limits { peer: Some(self.bucket), ..self.context.http_limits }
    }

    /// Whether a connection that does not begin as HTTP may pass unchanged.
    pub(super) fn allows_opaque(&self, first_bytes: &[u8]) -> bool {
        if let Some(protocol) = self.enforcer.probe {
            // An HTTPS probe must pass. Any other bytes could be a malformed request that the application accepts.
            return protocol == ProbeProtocol::PlaintextOrTls
                && first_bytes.starts_with(TLS_HANDSHAKE_PREFIX);
        }
        !self.wants_identity && self.enforcer.allows_opaque()
    }

    /// Whether no request is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
    }
}

/// The state of one request.
pub(super) struct InboundDispatch<'a> {
    pub(super) client: &'a InboundClient,
    permit: Result<RequestPermit<'static>, ProxyError>,
    selector: AppSelector<'a>,
    pub(super) owns_header: bool,
    access: AccessOutcome,
}

impl AsMut<AccessOutcome> for InboundDispatch<'_> {
    fn as_mut(&mut self) -> &mut AccessOutcome {
        &mut self.access
    }
}

impl<'a> InboundDispatch<'a> {
    pub(super) fn new(client: &'a InboundClient) -> Self {
        client.in_flight.fetch_add(1, Ordering::Relaxed);
        InboundDispatch {
            client,
            permit: client.limiter.try_acquire(client.bucket),
            selector: AppSelector::new(&client.connector, &client.pool),
            owns_header: true,
            access: AccessOutcome::default(),
        }
    }
}

impl Drop for InboundDispatch<'_> {
    fn drop(&mut self) {
        self.client.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<'a> Dispatch for InboundDispatch<'a> {
    type Selector = AppSelector<'a>;

    fn admit(&self) -> Result<(), ProxyError> {
        self.permit.as_ref().map(|_| ()).map_err(ProxyError::clone)
    }

    fn selector(&mut self) -> &mut Self::Selector {
        &mut self.selector
    }

    /// Records only errors. The observer of the caller's stream counts the requests, as on any other port.
    fn record(&mut self, event: RequestEvent<'_>) {
        match event {
            RequestEvent::Failed(AttemptFailure::Broken) => self.client.connector.record_broken(),
            RequestEvent::LocalResponse { error: Some(error), .. } => {
                self.client.enforcer.record_error(error)
            }
            _ => {}
        }
    }

    fn identity_header(&self) -> Option<&IdentityHeader> {
        self.owns_header.then_some(&self.client.owned_header)
    }

    fn protected_headers(&self) -> &[HeaderName] {
        self.access.protected_headers.as_deref().unwrap_or_default()
    }

    fn closes_connection(&self) -> bool {
        self.client.context.connections.drain.draining() || self.client.connector.is_unreachable()
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.client.context.memory_budget.track_until_revoked(
            Arc::clone(&self.client.enforcer.peer),
            false,
            flow,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{LOCALHOST, context};

    #[tokio::test]
    async fn request_limit_spans_the_connections_of_a_caller() {
        static LIMITER: LazyLock<RequestLimiter> = LazyLock::new(|| RequestLimiter::new(10, 1));
        let context = context(Vec::new());
        let connect = || {
            let app = (LOCALHOST, 1).into();
            let enforcer =
                PolicyEnforcer::new(&context, &Default::default(), LOCALHOST, app, Default::default());
            let mut client = InboundClient::new(&context, app.ip(), app, enforcer);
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
