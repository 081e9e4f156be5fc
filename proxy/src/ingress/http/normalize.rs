//! Normalizes an outside request and finds its rule, before the [filters](super::filters) see it.
//!
//! Invariant: the rule and its policies come from one snapshot. After a wait, the same rule is found again.

use super::ConnectionState;
use super::filters::RoutedRequest;
use super::headers::{SanitizedRequest, StrippedRequest, protected_headers};
use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::ingress::IngressSnapshot;
use crate::outbound::http::{GatewayRule, OutboundDispatch};
use crate::telemetry::sinks::IngressDetail;
use sealane_http::{
    FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestFields, RequestFilter,
};
use sealane_ingress::config::ListenerProtocol;
use sealane_ingress::forwarded::ClientOrigin;
use sealane_ingress::request::{InvalidRequest, NormalizedRequest};
use sealane_ingress::router::{Decision, Handshake, RequestAddress};
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Runs a list of filters on the normalized request.
pub(super) struct NormalizeFilter<'a, L> {
    connection: &'a ConnectionState<'a>,
    filters: L,
    /// Kept only while a filter waits that needs the same one afterwards.
    snapshot: Option<Arc<ConfigSnapshot>>,
    has_begun: bool,
}

fn normalize<'a, R: RouteRequest>(
    request: &'a R,
    head: &dyn RequestFields,
    snapshot: &ConfigSnapshot,
) -> Result<NormalizedRequest<'a, R>, InvalidRequest> {
    let merge_slashes = snapshot.ingress.as_ref().is_none_or(|ingress| ingress.settings.merge_slashes);
    let normalized = NormalizedRequest::new(request, merge_slashes)?;
    let lacks_host = normalized.host().is_empty() && head.protocol() != b"HTTP/1.0";
    if lacks_host { Err(InvalidRequest::Host) } else { Ok(normalized) }
}

impl<'a, L> NormalizeFilter<'a, L> {
    pub(super) fn new(connection: &'a ConnectionState<'a>, filters: L) -> Self {
        NormalizeFilter { connection, filters, snapshot: None, has_begun: false }
    }

    fn begin_detail(
        &self,
        dispatch: &mut OutboundDispatch<'_>,
        request: &impl RouteRequest,
        origin: &ClientOrigin,
        host: &str,
    ) {
        if let Some(detail) = dispatch.begin_detail(request) {
            detail.port = self.connection.client.port;
            detail.ingress = Some(IngressDetail {
                client: origin.address,
                scheme: origin.scheme(),
                host: host.to_owned(),
            });
        }
    }

    /// The other listeners that a misdirected request may use. If an edit has outdated its connection, that is closed instead.
    fn other_handshake<'s>(
        &'s self,
        ingress: &'s IngressSnapshot,
        needs_no_retry: bool,
    ) -> Option<Handshake<'s>> {
        let client = &self.connection.client;
        let current = client.tls.as_ref().and_then(|tls| {
            let passed = tls.validation.as_deref();
            let listener =
                &ingress.handshake_listener(client.port, &tls.server_name, client.peer.ip())?.listener;
            let is_same_check =
                listener.protocol == ListenerProtocol::Https && listener.client_validation.as_ref() == passed;
            is_same_check.then_some(if needs_no_retry {
                Handshake::WithValidation(passed)
            } else {
                Handshake::Listener(&listener.name)
            })
        });
        if current.is_none() {
            self.connection.outdated.notify_one();
        }
        current
    }

    /// The error's details name no host, because they become a key of the proxy's reports.
    fn find_rule<'s>(
        &self,
        snapshot: &'s ConfigSnapshot,
        request: &SanitizedRequest<'_, impl RouteRequest>,
    ) -> Result<GatewayRule<'s>, ProxyError> {
        let ConnectionState { client, peer, .. } = self.connection;
        let handshake =
            client.tls.as_ref().map_or(Handshake::Plaintext, |tls| Handshake::Listener(&tls.listener));
        let to = RequestAddress { port: client.port, handshake, host: request.normalized.host() };
        let decision = snapshot.ingress.as_ref().map(|ingress| match ingress.router.decide(to, request) {
            misdirected @ Decision::Misdirected(_) => {
                // Neither a load balancer nor a browser's WebSocket tries another connection after a 421.
                let needs_no_retry = request.is_from_proxy || request.header("upgrade").is_some();
                let other = self.other_handshake(ingress, needs_no_retry);
                other.map_or(misdirected, |handshake| {
                    ingress.router.decide(RequestAddress { handshake, ..to }, request)
                })
            }
            decision => decision,
        });
        let (kind, details) = match decision {
            Some(Decision::Rule { table, matched, .. }) => {
                let dialled = request.origin.dialled(peer, client.port);
                return Ok(GatewayRule { snapshot, table, matched, dialled, client: request.origin.address });
            }
            Some(Decision::Misdirected(owner)) => (
                ProxyErrorKind::Misdirected,
                format!(
                    "the host name belongs to the listener {}, but the connection does not",
                    owner.listener.name
                ),
            ),
            Some(Decision::NoRule(owner)) => {
                (ProxyErrorKind::NoRoute, format!("no rule of the listener {} matches", owner.listener.name))
            }
            Some(Decision::NoListener) | None => {
                (ProxyErrorKind::NoRoute, format!("no listener on port {} has the host name", client.port))
            }
        };
        Err(ProxyError::new(kind, &details).for_request(request))
    }
}

impl<'d, L: for<'r> RequestFilter<RoutedRequest<'r, 'd>>> RequestFilter<OutboundDispatch<'d>>
    for NormalizeFilter<'_, L>
{
    const STAGE: FilterStage = FilterStage::Telemetry;
    const LAST_STAGE: FilterStage = FilterStage::Route;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, OutboundDispatch<'d>>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let (connection, is_first_poll) = (self.connection, !std::mem::replace(&mut self.has_begun, true));
        let snapshot = self.snapshot.take().unwrap_or_else(|| connection.context.current.load());
        let trusts = |peer| {
            snapshot.ingress.as_ref().is_some_and(|ingress| ingress.trust.forwarded_headers.contains(peer))
        };
        let forwarded = connection.peer.forwarded_client(context.request, trusts);
        let (origin, is_from_proxy) = (forwarded.as_ref().unwrap_or(&connection.peer), forwarded.is_some());
        context.dispatch.set_client_address(origin.address);
        let protected = protected_headers(is_from_proxy, &connection.context.metrics.sinks);
        let normalized = match normalize(context.request, context.head, &snapshot) {
            Ok(normalized) => normalized,
            Err(invalid) => {
                self.begin_detail(
                    context.dispatch,
                    &StrippedRequest { request: context.request, protected },
                    origin,
                    "",
                );
                let error = ProxyError::new(ProxyErrorKind::BadRequest, &invalid.to_string());
                return Poll::Ready(FilterAction::reject(error.for_request(context.request)));
            }
        };
        if is_first_poll {
            self.begin_detail(
                context.dispatch,
                &StrippedRequest { request: &normalized, protected },
                origin,
                normalized.host(),
            );
        }
        let request = SanitizedRequest { normalized, head: context.head, origin, is_from_proxy, protected };
        let mut routed = RoutedRequest {
            rule: self.find_rule(&snapshot, &request),
            snapshot: &snapshot,
            origin,
            host: request.normalized.host(),
            sanitized: &request,
            outbound: context.dispatch,
            needs_same_snapshot: false,
        };
        let mut context =
            FilterContext { request: &request, head: &request, plan: context.plan, dispatch: &mut routed };
        let action = self.filters.poll_request(&mut context, cx);
        self.snapshot = (action.is_pending() && routed.needs_same_snapshot).then(|| Arc::clone(&snapshot));
        action
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.filters.poll_revoked(cx)
    }
}
