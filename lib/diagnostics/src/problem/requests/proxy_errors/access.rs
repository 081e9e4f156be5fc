//! Why an access policy refused requests, as the refusing proxy reports it. The status does not tell: a token rule and an
//! authorizer both answer 401.

use sealane_core::diagnostics::requests::{ProxyErrorCause, ProxyErrorCount};
use sealane_core::name::ServiceKey;
use sealane_route::access::{DenialCause, TokenError};

/// The reasons that need different remedies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AccessReason<'a> {
    NoRule,
    DenyRule,
    InvalidPolicy,
    NotHttp,
    MissingToken,
    InvalidToken,
    MissingClaim,
    NoKeys,
    AuthorizerDenied(&'a ServiceKey),
    AuthorizerFailed(&'a ServiceKey),
}

impl<'a> AccessReason<'a> {
    /// `None` if the proxy reports no reason, or one that this server does not know.
    pub(super) fn of(error: &'a ProxyErrorCount) -> Option<Self> {
        // A malformed request never reached the authorizer.
        let denial = error.denial.as_ref().filter(|_| error.cause != ProxyErrorCause::BadRequest)?;
        Some(match DenialCause::from_code(&denial.code)? {
            DenialCause::NoRule => Self::NoRule,
            DenialCause::DenyRule => Self::DenyRule,
            DenialCause::InvalidPolicy => Self::InvalidPolicy,
            DenialCause::NotHttp => Self::NotHttp,
            DenialCause::Token(TokenError::Missing) => Self::MissingToken,
            DenialCause::Token(TokenError::Claim) => Self::MissingClaim,
            DenialCause::Token(TokenError::NoKeys) => Self::NoKeys,
            DenialCause::Token(_) => Self::InvalidToken,
            DenialCause::AuthorizerDenied => Self::AuthorizerDenied(denial.authorizer.as_ref()?),
            DenialCause::AuthorizerFailed => Self::AuthorizerFailed(denial.authorizer.as_ref()?),
        })
    }

    pub(super) fn authorizer(self) -> Option<&'a ServiceKey> {
        match self {
            Self::AuthorizerDenied(service) | Self::AuthorizerFailed(service) => Some(service),
            _ => None,
        }
    }

    pub(super) fn message(self, policy: &str, requests: &str) -> String {
        match self {
            Self::NoRule | Self::DenyRule | Self::InvalidPolicy | Self::NotHttp | Self::MissingClaim => {
                format!("{policy} denies {requests}")
            }
            Self::MissingToken | Self::InvalidToken => format!("{policy} finds no valid token in {requests}"),
            Self::NoKeys => format!("{policy} cannot check {requests}"),
            Self::AuthorizerDenied(service) => {
                format!("the authorizer {service} of {policy} refuses {requests}")
            }
            Self::AuthorizerFailed(service) => {
                format!("{policy} cannot check {requests} with its authorizer {service}")
            }
        }
    }

    /// `policies` is the command that shows the policy's rules.
    pub(super) fn next_step(self, policies: &str) -> String {
        match self {
            Self::NoRule => format!(
                "if these requests should pass, add or correct an allow rule. Its `ports` are the pod's (`targetPort`), not the Service's. {policies} shows the rules"
            ),
            Self::DenyRule => format!(
                "if these requests should pass, narrow the deny rule: no allow rule overrides it. {policies} shows the rules"
            ),
            Self::InvalidPolicy => "correct the policy. `sealane policies` shows its conditions".to_owned(),
            Self::NotHttp => "send tunnels and other protocols to a port without `http` rules".to_owned(),
            Self::MissingToken => "check that the callers send or forward the `Authorization` header, and that no route removes it".to_owned(),
            Self::InvalidToken => "check the expiry of the callers' tokens, and compare them with the policy's issuer, audiences and keys".to_owned(),
            Self::MissingClaim => "compare the callers' tokens with the rule's `claims`".to_owned(),
            Self::NoKeys => "check that the agent can fetch the issuer's keys. `sealane policies` shows the policy's conditions".to_owned(),
            Self::AuthorizerDenied(service) => format!(
                "if these requests should pass, read the log of {service} for its reason. Check that the callers send the headers that it needs, and that the rule's `authorizer.requestHeaders` lists them"
            ),
            Self::AuthorizerFailed(service) => format!(
                "check the pods of {service}, and the service, port, protocol and timeout in the rule's `authorizer`"
            ),
        }
    }
}
