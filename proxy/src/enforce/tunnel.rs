//! The filter that keeps an admitted tunnel or upgrade under its policies: it is checked again after each change of the configuration.
//! Other requests finish once they are allowed.

use super::tokens::RequestTokens;
use super::{AccessOutcome, Enforcer};
use crate::authz::key_sets::KeyStore;
use futures::future::BoxFuture;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter};
use sealane_route::access::{Authorizer, RequestRules};
use sealane_route::matches::{DescribedRequest, RouteRequest};
use std::sync::Arc;
use std::task::{Context, Poll};

/// What a request asks for besides a response.
#[derive(Default)]
pub(super) enum TunnelRequest {
    #[default]
    None,
    /// A tunnel that could carry further requests.
    Opaque,
    /// An upgrade that carries none, with the headers that rules have conditions on. An absent one is empty.
    Upgrade(Vec<(String, String)>),
}

impl TunnelRequest {
    /// An offer of `h2c` is removed, but some servers find it in a malformed list too. A CONNECT with a path is the WebSocket of HTTP/2.
    pub(super) fn of(request: &impl RouteRequest) -> Self {
        let is_protocol =
            |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._+/".contains(byte));
        let is_connect = request.method().eq_ignore_ascii_case(b"CONNECT");
        match request.header("upgrade") {
            _ if is_connect && !request.path().starts_with(b"/") => TunnelRequest::Opaque,
            Some(list) if !list.split(|byte| *byte == b',').all(|name| is_protocol(name.trim_ascii())) => {
                TunnelRequest::Opaque
            }
            None if !is_connect => TunnelRequest::None,
            _ => TunnelRequest::Upgrade(Vec::new()),
        }
    }

    /// Keeps what these rules need to decide about an upgrade again.
    pub(super) fn remember_headers(&mut self, rules: &RequestRules, request: &impl RouteRequest) {
        let TunnelRequest::Upgrade(headers) = self else { return };
        for name in rules.header_names() {
            if headers.iter().all(|(known, _)| known != name) {
                let value = request.header(name).unwrap_or_default();
                headers.push((name.to_owned(), String::from_utf8_lossy(&value).into_owned()));
            }
        }
    }
}

/// An admitted upgrade, such as a WebSocket.
pub(crate) struct UpgradeRequest {
    request: DescribedRequest,
    tokens: RequestTokens,
    authorizers: Vec<Arc<Authorizer>>,
}

impl UpgradeRequest {
    /// An authorizer is not asked again. The upgrade ends if it would now need another one, or if a rule reads another header.
    pub(super) fn is_allowed_by(&self, rules: &RequestRules, keys: &KeyStore) -> bool {
        let check = |rule: &_| self.tokens.recheck(rule, keys);
        rules.header_names().all(|name| self.request.headers.iter().any(|(known, _)| known == name))
            && rules.decide_after_authorizers(&self.authorizers, &self.request, check).denied.is_empty()
    }
}

pub(crate) struct TunnelFilter<'a, E> {
    enforcer: E,
    /// For a CONNECT: completes when the policies no longer allow it.
    denied: Option<BoxFuture<'a, ()>>,
}

impl<E> TunnelFilter<'_, E> {
    pub(crate) fn new(enforcer: E) -> Self {
        TunnelFilter { enforcer, denied: None }
    }
}

impl<'a, E: Enforcer<'a>, D: AsMut<AccessOutcome>> RequestFilter<D> for TunnelFilter<'a, E> {
    const STAGE: FilterStage = FilterStage::RateLimit;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let (outcome, sent): (&mut AccessOutcome, _) = (context.dispatch.as_mut(), context.request);
        match std::mem::take(&mut outcome.tunnel) {
            TunnelRequest::None => {}
            TunnelRequest::Opaque => self.denied = Some(self.enforcer.tunnel_denied(None)),
            TunnelRequest::Upgrade(headers) => {
                let [method, target] =
                    [sent.method(), sent.path()].map(|text| String::from_utf8_lossy(text).into_owned());
                let upgrade = UpgradeRequest {
                    request: DescribedRequest { method, target, headers },
                    tokens: outcome.tokens.take(),
                    authorizers: std::mem::take(&mut outcome.admitted_by),
                };
                if context.head.protocol() == b"HTTP/2" || sent.method() == b"CONNECT" {
                    self.denied = Some(self.enforcer.tunnel_denied(Some(upgrade)));
                } else {
                    self.enforcer.set_upgrade(upgrade);
                }
            }
        }
        Poll::Ready(FilterAction::Continue)
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.denied.as_mut().map_or(Poll::Pending, |denied| denied.as_mut().poll(cx))
    }
}
