//! The filter that asks the external authorizer of the access rule that a request has matched.

use super::{AccessOutcome, Enforcer, ProtectedHeaders};
use crate::authz::audit::AuditOutcome;
use crate::authz::ext_authz::CheckError;
use crate::authz::ext_authz::answer::CheckAnswer;
use crate::authz::ext_authz::request::CheckRequest;
use crate::outbound::http::authorizer::AuthorizerError;
use futures::future::{BoxFuture, err};
use http::StatusCode;
use sealane_http::{
    AuthorizerRefusal, FilterAction, FilterContext, FilterStage, LazyPlan, LocalResponse, ProxyError,
    ProxyErrorKind, RequestFields, RequestFilter,
};
use sealane_route::access::{Authorizer, AuthorizerCall, DenialCause, PolicyMode};
use sealane_route::matches::RouteRequest;
use sealane_trust::clock;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

type CheckResult = Result<CheckAnswer, AuthorizerError>;

pub(crate) struct AuthorizerFilter<'a, E> {
    enforcer: E,
    protected_headers: Option<ProtectedHeaders>,
    /// The check, while the request waits for it.
    check: Option<BoxFuture<'a, CheckResult>>,
}

impl<'a, E: Enforcer<'a>> AuthorizerFilter<'a, E> {
    pub(super) fn new(enforcer: E, protected_headers: Option<ProtectedHeaders>) -> Self {
        AuthorizerFilter { enforcer, protected_headers, check: None }
    }

    /// Reports a refusal or a failure, and returns what happens to the request. Audit mode changes nothing.
    fn apply(
        &self,
        call: &AuthorizerCall,
        result: CheckResult,
        request: &impl RouteRequest,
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
            Ok(CheckAnswer::Admit(edits)) => {
                if is_enforced && !edits.is_empty() {
                    plan.edit().request_edits.extend(edits);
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
        let Some(call) = &outcome.authorizer else {
            outcome.protected_headers = self.protected_headers.take().map(|names| names.for_request(None));
            return Poll::Ready(FilterAction::Continue);
        };
        let check =
            self.check.get_or_insert_with(|| begin_check(&self.enforcer, &call.authorizer, context.head));
        let result = ready!(check.as_mut().poll(cx));
        self.check = None;
        outcome.protected_headers =
            self.protected_headers.take().map(|names| names.for_request(Some(&call.authorizer)));
        Poll::Ready(self.apply(&call.clone(), result, context.request, context.plan, outcome))
    }
}
