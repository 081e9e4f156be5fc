//! The filter that asks the external authorizer of the access rule that a request has matched.

use crate::authz::audit::AuditOutcome;
use crate::authz::ext_authz::CheckError;
use crate::authz::ext_authz::answer::CheckAnswer;
use crate::authz::ext_authz::request::{CheckPeer, CheckRequest};
use crate::inbound::http::dispatch::InboundDispatch;
use crate::inbound::http::enforcer::PolicyEnforcer;
use crate::inbound::http::protected_headers::ProtectedHeaders;
use crate::outbound::http::authorizer::{AuthorizerClient, AuthorizerError};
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

pub(super) struct AuthorizerFilter<'a> {
    enforcer: &'a PolicyEnforcer,
    protected_headers: Option<ProtectedHeaders>,
    /// The check, while the request waits for it.
    check: Option<BoxFuture<'a, CheckResult>>,
}

impl<'a> AuthorizerFilter<'a> {
    pub(super) fn new(enforcer: &'a PolicyEnforcer, protected_headers: Option<ProtectedHeaders>) -> Self {
        AuthorizerFilter { enforcer, protected_headers, check: None }
    }

    /// Reports a refusal or a failure, and returns what happens to the request. Audit mode changes nothing.
    fn apply(
        &self,
        call: &AuthorizerCall,
        result: CheckResult,
        request: &impl RouteRequest,
        plan: &mut LazyPlan,
    ) -> FilterAction {
        let is_enforced = call.mode == PolicyMode::Enforce;
        let report = |cause| {
            let (denial, outcome) =
                (call.denial(cause), if is_enforced { AuditOutcome::Refused } else { AuditOutcome::Passed });
            self.enforcer.record_violation(std::slice::from_ref(&denial), outcome);
            if !is_enforced {
                self.enforcer.mark_audited(request, std::slice::from_ref(&denial));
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
    enforcer: &'a PolicyEnforcer,
    authorizer: &Arc<Authorizer>,
    request: &dyn RequestFields,
) -> BoxFuture<'a, CheckResult> {
    let (context, application) = (&enforcer.context, enforcer.application);
    let source = CheckPeer { address: (enforcer.from, 0).into(), principal: enforcer.identity() };
    let destination = CheckPeer { address: application, principal: Some(enforcer.own_identity()) };
    let check = CheckRequest { authorizer, request, source, destination, time: clock::now() };
    let namespace = enforcer.service.as_ref().map(|service| &service.namespace);
    match check.encode() {
        Ok(encoded) => Box::pin(
            AuthorizerClient { context, application, namespace }.check(Arc::clone(authorizer), encoded),
        ),
        Err(error) => Box::pin(err(error.into())),
    }
}

impl<'d> RequestFilter<InboundDispatch<'d>> for AuthorizerFilter<'_> {
    const STAGE: FilterStage = FilterStage::Authorizer;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, InboundDispatch<'d>>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let Some(call) = &context.dispatch.authorizer else {
            context.dispatch.protected_headers =
                self.protected_headers.take().map(|names| names.for_request(None));
            return Poll::Ready(FilterAction::Continue);
        };
        let check =
            self.check.get_or_insert_with(|| begin_check(self.enforcer, &call.authorizer, context.head));
        let result = ready!(check.as_mut().poll(cx));
        self.check = None;
        context.dispatch.protected_headers =
            self.protected_headers.take().map(|names| names.for_request(Some(&call.authorizer)));
        Poll::Ready(self.apply(call, result, context.request, context.plan))
    }
}
