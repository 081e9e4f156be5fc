//! Runs a test call through the filters, the endpoint selector and the connection code of an application's request.

use super::affinity::RequestAffinity;
use super::dispatch::OutboundDispatch;
use super::filters::outbound_filters;
use super::selector::RequestBackend;
use super::{DelegatedClient, HttpClient};
use crate::config::snapshot::OutboundPort;
use crate::config::snapshot::destination::OutboundDestination;
use crate::context::ProxyContext;
use crate::outbound::test_observer::TestCallObserver;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_http::{
    AttemptFailure, ClientProtocol, Dispatch, EndpointSelector, ProxyError, ProxyErrorKind, RequestEvent,
    UpstreamProtocol, http1, http2, read_protocol,
};
use sealane_route::matcher::RouteMatcher;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, DuplexStream, copy_buf, sink};
use tokio::time::timeout;

/// How long a peer may still refuse a caller after the caller's side of the handshake has finished.
const LATE_REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a test connection waits for the peer to close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The backend of a test call that the route filter cannot route, such as one without a request.
pub(crate) struct PresetBackend {
    pub(crate) rule: Option<(Arc<RouteMatcher>, usize)>,
    pub(crate) service: ServiceKey,
    pub(crate) port: Arc<OutboundPort>,
    pub(crate) affinity: SessionAffinity,
    /// The client's hash, if the TrafficPolicy has affinity by address.
    pub(crate) policy_hash: Option<u64>,
}

/// The proxy's side of a test call. The observer gets the result.
pub(crate) struct TestClient<'a> {
    client: HttpClient<'a>,
    pub(crate) preset: Option<PresetBackend>,
}

impl<'a> TestClient<'a> {
    pub(crate) fn new(
        context: &'a Arc<ProxyContext>,
        destination: &'a OutboundDestination,
        service: ServiceKey,
        delegated: Option<Arc<DelegatedClient>>,
        observer: Arc<TestCallObserver>,
    ) -> Self {
        let (from, test) = ((Ipv4Addr::LOCALHOST, 0).into(), Some(observer));
        let client =
            HttpClient { delegated, test, ..HttpClient::new(context, from, Some(destination), service) };
        TestClient { client, preset: None }
    }

    pub(crate) fn address_hash(&self) -> u64 {
        self.client.address_hash()
    }

    fn dispatch(&self) -> OutboundDispatch<'_> {
        let mut dispatch = OutboundDispatch::new(&self.client);
        if let Some(PresetBackend { rule, service, port, affinity, policy_hash }) = &self.preset {
            let (service, port) = (service.clone(), Arc::clone(port));
            let protocol = UpstreamProtocol::AsClient;
            let backend = RequestBackend { service, port, affinity: *affinity, reference: None, protocol };
            (dispatch.snapshot, dispatch.recorder.rule) = (None, rule.clone());
            dispatch
                .selector
                .set_backend(Some(backend), RequestAffinity { hash: *policy_hash, session: None });
        }
        dispatch
    }

    /// Serves the request that arrives on `stream`.
    pub(crate) async fn serve(&self, mut stream: DuplexStream) {
        let Ok((protocol, first_bytes)) = read_protocol(&mut stream).await else { return };
        let (limits, dispatch) = (self.client.limits(), || self.dispatch());
        // How the in-memory connection ends says nothing about the service.
        if protocol == ClientProtocol::Http2 {
            drop(http2::serve(&mut stream, first_bytes, limits, outbound_filters, dispatch).await);
        } else {
            drop(http1::serve(&mut stream, first_bytes, limits, outbound_filters, dispatch).await);
        }
    }

    /// Opens a connection to an application, and sends nothing. The called proxy connects to its application before it finishes
    /// the handshake.
    pub(crate) async fn connect(&self) {
        let mut dispatch = self.dispatch();
        if let Err(error) = connect_until_accepted(&mut dispatch).await {
            dispatch.record(RequestEvent::Aborted(&error));
        }
    }
}

/// The selector limits the number of attempts.
async fn connect_until_accepted(dispatch: &mut OutboundDispatch<'_>) -> Result<(), ProxyError> {
    loop {
        let (_, endpoint) = dispatch.selector.pick()?;
        let connecting = dispatch.selector.connect(&endpoint);
        let mut stream = connecting.await?;
        // An application that sends first, or closes, counts as reached.
        let Ok(Err(error)) = timeout(LATE_REFUSAL_TIMEOUT, stream.fill_buf()).await else {
            // Close gracefully, so that the peer records no broken connection. It may never close its side.
            let closing = async {
                stream.shutdown().await?;
                copy_buf(&mut stream, &mut sink()).await
            };
            drop(timeout(CLOSE_TIMEOUT, closing).await);
            return Ok(());
        };
        let broken =
            || ProxyError::new(ProxyErrorKind::ConnectionTerminated, &crate::tls::error_text(&error));
        let refusal = stream.refusal().ok_or_else(broken)?;
        dispatch.selector.observe(RequestEvent::Failed(AttemptFailure::Refused(&refusal)));
        dispatch.selector.observe(RequestEvent::Resent);
    }
}
