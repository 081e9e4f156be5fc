//! The filter that turns the claims of an admitted request's tokens into headers.

use super::tokens::TokenVerification;
use super::{AccessOutcome, CallerPolicy, Enforcer};
use sealane_http::{FilterAction, FilterContext, FilterStage, HeaderEdit, RequestFilter};
use sealane_route::access::{RequestDecision, RequestRules};
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

pub(crate) struct ClaimHeadersFilter<'a, E> {
    enforcer: E,
    policy: Arc<CallerPolicy>,
    verification: TokenVerification<'a>,
}

impl<E> ClaimHeadersFilter<'_, E> {
    pub(super) fn new(enforcer: E, policy: Arc<CallerPolicy>) -> Self {
        ClaimHeadersFilter { enforcer, policy, verification: TokenVerification::default() }
    }
}

impl<'a, E: Enforcer<'a>, D: AsMut<AccessOutcome>> RequestFilter<D> for ClaimHeadersFilter<'a, E> {
    const STAGE: FilterStage = FilterStage::Authorizer;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let rules = self.policy.rules.as_ref().map_or(&[][..], RequestRules::header_tokens);
        if rules.is_empty() {
            return Poll::Ready(FilterAction::Continue);
        }
        let (tokens, mut satisfied) = (&mut context.dispatch.as_mut().tokens, Vec::new());
        ready!(self.verification.poll(
            &self.enforcer,
            tokens,
            self.policy.visible(context.head),
            cx,
            |check| {
                satisfied = rules.iter().filter(|rule| check(rule).is_ok()).collect();
                RequestDecision::default()
            }
        ));
        let values =
            satisfied.into_iter().filter_map(|rule| Some(tokens.get(rule)?.header_values(rule))).flatten();
        for (name, value) in values {
            context.plan.edit().request_edits.push(HeaderEdit::set(name.to_owned(), value));
        }
        Poll::Ready(FilterAction::Continue)
    }
}
