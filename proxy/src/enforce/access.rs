//! The filter that applies the `http` access rules, and denies tunnels that could hide requests from the filters.

use super::tokens::TokenVerification;
use super::tunnel::TunnelRequest;
use super::{AccessOutcome, CallerPolicy, Enforcer, denial};
use sealane_http::{FilterAction, FilterContext, FilterStage, ProxyError, ProxyErrorKind, RequestFilter};
use sealane_route::access::RequestDecision;
use sealane_route::kind::ObjectKind;
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

pub(crate) struct AccessFilter<'a, E> {
    enforcer: E,
    policy: Arc<CallerPolicy>,
    verification: TokenVerification<'a>,
}

impl<E> AccessFilter<'_, E> {
    pub(super) fn new(enforcer: E, policy: Arc<CallerPolicy>) -> Self {
        AccessFilter { enforcer, policy, verification: TokenVerification::default() }
    }
}

impl<'a, E: Enforcer<'a>, D: AsMut<AccessOutcome>> RequestFilter<D> for AccessFilter<'a, E> {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let (request, outcome): (_, &mut AccessOutcome) = (context.request, context.dispatch.as_mut());
        if matches!(outcome.tunnel, TunnelRequest::None) {
            outcome.tunnel = TunnelRequest::of(request);
        }
        let is_tunnel = matches!(outcome.tunnel, TunnelRequest::Opaque);
        let decision = match &self.policy.rules {
            _ if !self.policy.connection_denials.is_empty() => RequestDecision {
                denied: self.policy.connection_denials.clone(),
                ..RequestDecision::default()
            },
            None => RequestDecision::default(),
            Some(rules) if is_tunnel => rules.decide_opaque(),
            Some(rules) if self.enforcer.answers_preflight() => rules.decide_preflight(),
            Some(rules) => {
                let visible = self.policy.visible(context.head);
                outcome.tunnel.remember_headers(rules, &visible);
                ready!(self.verification.poll(&self.enforcer, &mut outcome.tokens, visible, cx, |check| {
                    rules.decide(&visible, check)
                }))
            }
        };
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
        if !decision.audited.is_empty() {
            self.enforcer.mark_audited(request, &decision.audited, outcome);
        }
        outcome.authorizer = decision.authorizer;
        Poll::Ready(FilterAction::Continue)
    }
}
