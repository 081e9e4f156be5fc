//! The filter that enforces the policies of the Gateway, and then those of the request's route and rule. Each must admit the request.

use super::RoutedRequest;
use crate::enforce::{AccessOutcome, CallerPolicy, EdgePolicyFilters, TunnelFilter, edge_policy_filters};
use crate::ingress::access::{IngressEnforcer, PolicySelection, RuleId};
use crate::ingress::http::ConnectionState;
use sealane_http::{FilterAction, FilterContext, FilterStage, LazyPlan, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

pub(in crate::ingress::http) struct PolicyFilter<'a> {
    connection: &'a ConnectionState<'a>,
    /// `None` until the first poll, and if there is nothing to check.
    check: Option<Box<PolicyCheck<'a>>>,
}

struct PolicyCheck<'a> {
    enforcer: IngressEnforcer<'a>,
    current: EdgePolicyFilters<'a, IngressEnforcer<'a>>,
    remaining: std::vec::IntoIter<Arc<CallerPolicy>>,
    tunnel: TunnelFilter<'a, IngressEnforcer<'a>>,
    outcome: AccessOutcome,
}

impl<'a> PolicyFilter<'a> {
    pub(super) fn new(connection: &'a ConnectionState<'a>) -> Self {
        PolicyFilter { connection, check: None }
    }

    fn begin(
        &self,
        request: &impl RouteRequest,
        routed: &mut RoutedRequest<'_, '_>,
        plan: &mut LazyPlan,
    ) -> PolicyCheck<'a> {
        let ConnectionState { access, context, .. } = self.connection;
        let selection =
            access.select_for_request(routed.snapshot, routed.origin.address.to_canonical(), routed.host);
        let (mut rules, mut traffic_policies) = (Vec::new(), Vec::new());
        if let Ok(rule) = &routed.rule {
            let protected = selection.protected_headers(&rule.matched.rule.route);
            protected.iter().for_each(|protected| {
                routed.outbound.protected_headers.to_mut().extend_from_slice(&protected.names)
            });
            rules.push(RuleId::new(rule.table, rule.matched));
            for applying in selection.protected_rules.applying(rule.table, rule.matched, request) {
                rules.push(RuleId::new(&applying.table, applying.matched()));
                traffic_policies.extend(&applying.matched().rule.policies);
            }
        }
        traffic_policies.sort_by_key(|policy| &policy.name);
        traffic_policies.dedup_by_key(|policy| &policy.name);
        plan.edit().max_body_bytes = traffic_policies.iter().filter_map(|policy| policy.max_body_bytes).min();
        let rate_limits =
            traffic_policies.into_iter().filter_map(|policy| PolicySelection::rate_limit(context, policy));
        let remaining = Vec::from_iter(rate_limits.chain(selection.route_policies(&rules))).into_iter();
        let enforcer = IngressEnforcer {
            connection: access,
            selection,
            rules: rules.into(),
            is_https: routed.origin.is_https,
            answers_preflight: routed.rule.as_ref().is_ok_and(|rule| rule.answers_preflight(request)),
        };
        PolicyCheck {
            current: edge_policy_filters(enforcer.clone(), Arc::clone(&enforcer.selection.gateway)),
            remaining,
            tunnel: TunnelFilter::new(enforcer.clone()),
            enforcer,
            outcome: AccessOutcome::default(),
        }
    }
}

impl PolicyCheck<'_> {
    fn poll(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, RoutedRequest<'_, '_>>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let FilterContext { request, head, plan, dispatch: routed } = context;
        let mut context = FilterContext { request: *request, head: *head, plan, dispatch: &mut self.outcome };
        loop {
            if let refusal @ FilterAction::Respond(_) = ready!(self.current.poll_request(&mut context, cx)) {
                return Poll::Ready(refusal);
            }
            if let Some(names) = context.dispatch.protected_headers.take() {
                routed.outbound.protected_headers.to_mut().extend_from_slice(&names);
            }
            let Some(next) = self.remaining.next() else { return self.tunnel.poll_request(&mut context, cx) };
            self.current = edge_policy_filters(self.enforcer.clone(), next);
        }
    }
}

impl<'r, 'd> RequestFilter<RoutedRequest<'r, 'd>> for PolicyFilter<'_> {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, RoutedRequest<'r, 'd>>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let (request, routed) = (context.request, &mut *context.dispatch);
        routed.needs_same_snapshot = true;
        let check = match &mut self.check {
            Some(check) => check,
            None => {
                // The edits of policies follow these, and so can replace them.
                routed.outbound.protected_headers = routed.sanitized.write_edits(context.plan.edit()).into();
                // An upgrade always gets a check, because a later policy must be able to end it.
                if self.connection.access.is_unrestricted(routed.snapshot) && !context.head.offers_upgrade() {
                    return Poll::Ready(FilterAction::Continue);
                }
                let check = Box::new(self.begin(request, routed, context.plan));
                self.check.insert(check)
            }
        };
        let action = ready!(check.poll(context, cx));
        let RoutedRequest { rule, outbound, .. } = &mut *context.dispatch;
        if let Some(detail) = outbound.detail() {
            detail.audit = std::mem::take(&mut check.outcome.audit);
        }
        Poll::Ready(match (action, rule) {
            (FilterAction::Respond(response), Ok(rule)) => {
                rule.refuse(response, request, context.plan, outbound)
            }
            (action, _) => action,
        })
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.check.as_mut().map_or(Poll::Pending, |check| {
            RequestFilter::<AccessOutcome>::poll_revoked(&mut check.tunnel, cx)
        })
    }
}
