//! The filter that applies the `http` access rules, and denies tunnels that could hide requests from the filters.
//!
//! A tunnel or an upgrade is checked again after each change of the configuration. Other requests finish once they are allowed.

use super::{AccessOutcome, CallerPolicy, Enforcer, UpgradeRequest, denial};
use crate::authz::token::RequestToken;
use futures::future::BoxFuture;
use sealane_http::{FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestFilter};
use sealane_route::access::{DenialCause, PolicyMode, RequestDecision};
use sealane_route::kind::ObjectKind;
use sealane_route::matches::RouteRequest;
use sealane_trust::clock;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

pub(crate) struct AccessFilter<'a, E> {
    enforcer: E,
    policy: Arc<CallerPolicy>,
    /// The verification of the token's signature, while the request waits for it.
    verification: Option<BoxFuture<'a, RequestToken>>,
    /// For a CONNECT: completes when the policies no longer allow it.
    tunnel_denied: Option<BoxFuture<'a, ()>>,
}

impl<'a, E: Enforcer<'a>> AccessFilter<'a, E> {
    pub(super) fn new(enforcer: E, policy: Arc<CallerPolicy>) -> Self {
        AccessFilter { enforcer, policy, verification: None, tunnel_denied: None }
    }

    /// Applies the rules. If one needs a signature that is not cached, it is verified, and the rules are applied again.
    fn poll_decision(
        &mut self,
        request: &impl RouteRequest,
        is_tunnel: bool,
        cx: &mut Context<'_>,
    ) -> Poll<(RequestDecision, Option<RequestToken>)> {
        let rules = match &self.policy.rules {
            _ if !self.policy.connection_denials.is_empty() => {
                let denied = self.policy.connection_denials.clone();
                return Poll::Ready((RequestDecision { denied, ..RequestDecision::default() }, None));
            }
            None => return Poll::Ready((RequestDecision::default(), None)),
            Some(rules) if is_tunnel => return Poll::Ready((rules.decide_opaque(), None)),
            Some(rules) if self.enforcer.answers_preflight() => {
                return Poll::Ready((rules.decide_preflight(), None));
            }
            Some(rules) => rules,
        };
        let (verifier, keys) = (&self.enforcer.context().tokens, &self.enforcer.context().current.key_sets);
        let read = || verifier.read(&request.header("authorization").unwrap_or_default(), clock::now());
        loop {
            let mut token = match &mut self.verification {
                Some(verification) => Some(ready!(verification.as_mut().poll(cx))),
                None => None,
            };
            let decision = rules.decide(request.method(), request.path(), |rule| {
                token.get_or_insert_with(read).check(rule, keys)
            });
            let is_final =
                decision.denied.first().is_some_and(|denial| denial.cause == DenialCause::DenyRule);
            let Some(unverified) = token.take_if(|token| token.needs_verification() && !is_final) else {
                self.verification = None;
                return Poll::Ready((decision, token));
            };
            let mode = match &decision.authorizer {
                Some(call) => call.mode,
                None if decision.denied.is_empty() => PolicyMode::Audit,
                None => PolicyMode::Enforce,
            };
            self.verification =
                Some(Box::pin(verifier.verify(unverified, keys, self.enforcer.token_queue(), mode)));
        }
    }
}

impl<'a, E: Enforcer<'a>, D: AsMut<AccessOutcome>> RequestFilter<D> for AccessFilter<'a, E> {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let (request, upgrade) = (context.request, context.request.header("upgrade"));
        let is_tunnel = asks_for_tunnel(request, upgrade.as_deref());
        let (decision, token) = ready!(self.poll_decision(request, is_tunnel, cx));
        self.enforcer.record_decision(&decision);
        if !decision.denied.is_empty() {
            return Poll::Ready(denial::respond(&decision.denied, E::PROTECTS, request, context.plan));
        }
        if is_tunnel && let Some(limiter) = &self.policy.limiter {
            let details = "a port with a rate limit accepts no CONNECT and no malformed Upgrade";
            let error = ProxyError::new(ProxyErrorKind::Denied, details)
                .caused_by(ObjectKind::TrafficPolicy.as_str(), &limiter.limit.policy);
            return Poll::Ready(FilterAction::reject(error.for_request(request)));
        }
        let outcome: &mut AccessOutcome = context.dispatch.as_mut();
        if !decision.audited.is_empty() {
            self.enforcer.mark_audited(request, &decision.audited, outcome);
        }
        outcome.authorizer = decision.authorizer;
        let as_upgrade = || UpgradeRequest {
            method: request.method().to_vec(),
            path: request.path().to_vec(),
            token,
            authorizer: outcome.authorizer.clone(),
        };
        let is_http2_upgrade = upgrade.is_some() && context.head.protocol() == b"HTTP/2";
        if is_tunnel || is_http2_upgrade || request.method() == b"CONNECT" {
            self.tunnel_denied = Some(self.enforcer.tunnel_denied((!is_tunnel).then(as_upgrade)));
        } else if upgrade.is_some() {
            self.enforcer.set_upgrade(as_upgrade());
        }
        Poll::Ready(FilterAction::Continue)
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.tunnel_denied.as_mut().map_or(Poll::Pending, |denied| denied.as_mut().poll(cx))
    }
}

/// Whether a request asks for a tunnel that could carry further requests, and cannot be forwarded without that wish.
///
/// An offer of `h2c` is removed instead, but some servers find it in a malformed list too. A CONNECT with a path is the
/// WebSocket of HTTP/2.
fn asks_for_tunnel(request: &impl RouteRequest, upgrade: Option<&[u8]>) -> bool {
    let is_protocol =
        |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._+/".contains(byte));
    request.method().eq_ignore_ascii_case(b"CONNECT") && !request.path().starts_with(b"/")
        || upgrade
            .is_some_and(|list| !list.split(|byte| *byte == b',').all(|name| is_protocol(name.trim_ascii())))
}
