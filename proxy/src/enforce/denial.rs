//! The response to a request that an access policy refuses.

use sealane_http::{FilterAction, HeaderEdit, LazyPlan, ProxyError, ProxyErrorKind};
use sealane_route::access::{Denial, DenialCause, TokenError};
use sealane_route::matches::RouteRequest;

/// Responds with the cause of the first denial, and names its policy and its rule. Without denials, the request continues.
pub(super) fn respond(
    denials: &[Denial],
    protected: &str,
    request: &impl RouteRequest,
    plan: &mut LazyPlan,
) -> FilterAction {
    let Some(first) = denials.first() else { return FilterAction::Continue };
    // The challenges are those of RFC 6750.
    let (kind, challenge) = match first.cause {
        DenialCause::Token(TokenError::NoKeys) | DenialCause::AuthorizerFailed => {
            (ProxyErrorKind::AuthorizationUnavailable, None)
        }
        DenialCause::Token(TokenError::Claim) => {
            (ProxyErrorKind::Denied, Some(r#"Bearer error="insufficient_scope""#))
        }
        DenialCause::Token(TokenError::Missing) => {
            (ProxyErrorKind::Unauthenticated, Some(r#"Bearer realm="sealane""#))
        }
        DenialCause::Token(_) => (ProxyErrorKind::Unauthenticated, Some(r#"Bearer error="invalid_token""#)),
        DenialCause::NoRule
        | DenialCause::DenyRule
        | DenialCause::InvalidPolicy
        | DenialCause::NotHttp
        | DenialCause::AuthorizerDenied => (ProxyErrorKind::Denied, None),
    };
    if let Some(challenge) = challenge {
        plan.edit().response_edits.push(HeaderEdit::set("WWW-Authenticate", challenge));
    }
    let details = match first.cause {
        DenialCause::NoRule => {
            format!(
                "no rule of the {protected}'s AccessPolicies allows this request: {}",
                Denial::join(denials)
            )
        }
        cause => format!("AccessPolicy {first}: {cause}"),
    };
    FilterAction::reject(ProxyError::new(kind, &details).denied_by(first).for_request(request))
}
