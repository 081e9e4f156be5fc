//! The filter that asks the external authorizer of the access rule that a request has matched, and checks the tokens that it supplies.

use super::protected_headers::VisibleRequest;
use super::tokens::TokenVerification;
use super::{AccessOutcome, CallerPolicy, Enforcer, denial};
use crate::authz::audit::AuditOutcome;
use crate::authz::ext_authz::CheckError;
use crate::authz::ext_authz::answer::{Admission, CheckAnswer};
use crate::authz::ext_authz::request::CheckRequest;
use crate::outbound::http::authorizer::AuthorizerError;
use futures::future::{BoxFuture, err};
use http::StatusCode;
use sealane_http::codec::is_same_name;
use sealane_http::{
    AuthorizerRefusal, FilterAction, FilterContext, FilterStage, HeaderEdit, LazyPlan, LocalResponse,
    ProxyError, ProxyErrorKind, RequestFields, RequestFilter,
};
use sealane_route::access::{Authorizer, AuthorizerCall, DenialCause, PolicyMode};
use sealane_route::matches::{RouteRequest, without_query_parameters};
use sealane_trust::clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

type CheckResult = Result<CheckAnswer, AuthorizerError>;

pub(crate) struct AuthorizerFilter<'a, E> {
    enforcer: E,
    policy: Arc<CallerPolicy>,
    /// The check, while the request waits for it.
    check: Option<BoxFuture<'a, CheckResult>>,
    /// Present once the authorizer has admitted a request whose token may come from it.
    verification: Option<TokenVerification<'a>>,
}

impl<'a, E: Enforcer<'a>> AuthorizerFilter<'a, E> {
    pub(super) fn new(enforcer: E, policy: Arc<CallerPolicy>) -> Self {
        AuthorizerFilter { enforcer, policy, check: None, verification: None }
    }

    /// Reports a refusal or a failure, and returns what happens to the request. Audit mode changes nothing.
    fn apply(
        &self,
        call: &AuthorizerCall,
        result: CheckResult,
        (request, head): (&impl RouteRequest, &dyn RequestFields),
        plan: &mut LazyPlan,
        access: &mut AccessOutcome,
    ) -> FilterAction {
        let is_enforced = call.mode == PolicyMode::Enforce;
        let mut report = |cause| {
            let (denial, outcome) =
                (call.denial(cause), if is_enforced { AuditOutcome::Refused } else { AuditOutcome::Passed });
            self.enforcer.record_violation(std::slice::from_ref(&denial), outcome);
            if !is_enforced {
                self.enforcer.mark_audited(request, std::slice::from_ref(&denial), access);
            }
            denial
        };
        let response = match result {
            Ok(CheckAnswer::Admit(admission)) => {
                if is_enforced {
                    plan_admission(&admission, request, head, plan);
                    access.tokens.add_authorizer_headers(admission.request_headers);
                    access.admitted_by.push(Arc::clone(&call.authorizer));
                }
                return FilterAction::Continue;
            }
            Ok(CheckAnswer::Refuse { status, headers, body }) => {
                let asks_for_login = status == StatusCode::UNAUTHORIZED || status.is_redirection();
                let kind =
                    if asks_for_login { ProxyErrorKind::Unauthenticated } else { ProxyErrorKind::Denied };
                let denial = report(DenialCause::AuthorizerDenied);
                let error = ProxyError::new(kind, &format!("AccessPolicy {denial}: {}", denial.cause))
                    .denied_by(&denial)
                    .with_authorizer(&call.authorizer)
                    .for_request(request);
                LocalResponse::Refusal(Box::new(AuthorizerRefusal { error, status, headers, body }))
            }
            Err(error) => {
                let kind = match error {
                    AuthorizerError::Check(CheckError::AmbiguousRequest) => ProxyErrorKind::BadRequest,
                    _ => ProxyErrorKind::AuthorizationUnavailable,
                };
                let denial = report(DenialCause::AuthorizerFailed);
                let details = format!("AccessPolicy {denial}: {}: {error}", denial.cause);
                LocalResponse::Error(
                    ProxyError::new(kind, &details).denied_by(&denial).with_authorizer(&call.authorizer),
                )
            }
        };
        if is_enforced { FilterAction::Respond(response) } else { FilterAction::Continue }
    }
}

fn plan_admission(
    admission: &Admission,
    request: &impl RouteRequest,
    head: &dyn RequestFields,
    plan: &mut LazyPlan,
) {
    if *admission == Admission::default() {
        return;
    }
    let (Admission { request_headers, client_headers, removed_headers, removed_parameters }, plan) =
        (admission, plan.edit());
    let add = |(name, value): &(String, Vec<u8>)| HeaderEdit::add(name.clone(), value.clone());
    let replaced = request_headers.iter().map(|(name, _)| name).chain(removed_headers);
    let is_replaced = |name: &&[u8]| replaced.clone().any(|own| is_same_name(name, own.as_bytes()));
    let spellings = head.fields().into_iter().map(|(name, _)| name).filter(is_replaced);
    let spellings = spellings.map(|name| String::from_utf8_lossy(name).to_ascii_lowercase());
    let removed = BTreeSet::from_iter(spellings.chain(replaced.clone().cloned()));
    plan.request_edits.extend(removed.into_iter().map(HeaderEdit::remove));
    plan.request_edits.extend(request_headers.iter().map(add));
    plan.response_edits.extend(client_headers.iter().map(add));
    if !removed_parameters.is_empty() {
        let target = plan.target.as_deref().unwrap_or(request.target());
        plan.target = Some(without_query_parameters(target, removed_parameters));
        plan.removed_parameters.extend_from_slice(removed_parameters);
    }
}

fn begin_check<'a>(
    enforcer: &impl Enforcer<'a>,
    authorizer: &Arc<Authorizer>,
    request: &dyn RequestFields,
) -> BoxFuture<'a, CheckResult> {
    let check = CheckRequest { authorizer, request, peers: enforcer.check_peers(), time: clock::now() };
    match check.encode() {
        Ok(encoded) => Box::pin(enforcer.authorizer_client().check(Arc::clone(authorizer), encoded)),
        Err(error) => Box::pin(err(error.into())),
    }
}

impl<'a, E: Enforcer<'a>, D: AsMut<AccessOutcome>> RequestFilter<D> for AuthorizerFilter<'a, E> {
    const STAGE: FilterStage = FilterStage::Authorizer;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let outcome: &mut AccessOutcome = context.dispatch.as_mut();
        let protected = self.policy.protected_headers.as_ref();
        if self.verification.is_none() {
            let asked = outcome.authorizer.as_ref().map(|call| &*call.authorizer);
            outcome.protected_headers = protected.map(|names| names.for_request(asked));
            let Some(call) = outcome.authorizer.clone() else { return Poll::Ready(FilterAction::Continue) };
            let check = self.check.get_or_insert_with(|| {
                // A later authorizer sees what the earlier ones have set, instead of the client's values.
                let is_first = outcome.admitted_by.is_empty();
                let hidden =
                    protected.map_or(&[][..], |own| if is_first { own.of_claims() } else { &own.names });
                let request =
                    VisibleRequest { head: context.head, hidden, replaced: &outcome.tokens.from_authorizers };
                begin_check(&self.enforcer, &call.authorizer, &request)
            });
            let result = ready!(check.as_mut().poll(cx));
            self.check = None;
            let action = self.apply(&call, result, (context.request, context.head), context.plan, outcome);
            if matches!(action, FilterAction::Respond(_)) || call.mode == PolicyMode::Audit {
                return Poll::Ready(action);
            }
        }
        let Some(rules) = self.policy.rules.as_ref().filter(|rules| rules.reads_authorizer_tokens()) else {
            return Poll::Ready(FilterAction::Continue);
        };
        let (visible, AccessOutcome { tokens, admitted_by, .. }) =
            (self.policy.visible(context.head), outcome);
        let decision = ready!(self.verification.get_or_insert_default().poll(
            &self.enforcer,
            tokens,
            visible,
            cx,
            |check| { rules.decide_after_authorizers(admitted_by, &visible, check) }
        ));
        if !decision.denied.is_empty() {
            self.enforcer.record_decision(&decision);
        }
        Poll::Ready(denial::respond(&decision.denied, E::PROTECTS, context.request, context.plan))
    }
}
