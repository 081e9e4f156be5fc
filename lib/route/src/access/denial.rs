//! Why a policy refuses a connection or a request, or would refuse it in audit mode.

use super::token::TokenError;
use std::fmt;

/// One policy's reason to refuse a call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    /// The policy's namespace and name.
    pub policy: String,
    /// The index in `spec.rules`, if one rule is the cause.
    pub rule: Option<usize>,
    /// The cause.
    pub cause: DenialCause,
}

/// The cause of a [`Denial`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum DenialCause {
    /// The policy has allow rules, and none matches.
    #[error("no rule allows the call")]
    NoRule,
    /// A deny rule matches, and none of its exceptions does.
    #[error("a deny rule matches")]
    DenyRule,
    /// The policy may hold a deny rule that cannot be enforced.
    #[error("the policy is invalid or unsupported, so it refuses every caller")]
    InvalidPolicy,
    /// A tunnel or another protocol could hide requests from a deny rule.
    #[error("the port accepts only HTTP requests")]
    NotHttp,
    /// The request would be admitted with another token.
    #[error(transparent)]
    Token(TokenError),
    /// The authorizer refused the request.
    #[error("the authorizer refused the request")]
    AuthorizerDenied,
    /// The authorizer gave no valid answer in time.
    #[error("the authorizer failed")]
    AuthorizerFailed,
}

/// The names of the causes in a proxy's reports.
const CODES: [(DenialCause, &str); 20] = [
    (DenialCause::NoRule, "no_rule"),
    (DenialCause::DenyRule, "deny_rule"),
    (DenialCause::InvalidPolicy, "invalid_policy"),
    (DenialCause::NotHttp, "not_http"),
    (DenialCause::Token(TokenError::Missing), "token_missing"),
    (DenialCause::Token(TokenError::Ambiguous), "token_ambiguous"),
    (DenialCause::Token(TokenError::TooLarge), "token_too_large"),
    (DenialCause::Token(TokenError::Malformed), "token_malformed"),
    (DenialCause::Token(TokenError::Algorithm), "token_algorithm"),
    (DenialCause::Token(TokenError::Issuer), "token_issuer"),
    (DenialCause::Token(TokenError::UnknownKey), "token_unknown_key"),
    (DenialCause::Token(TokenError::Signature), "token_signature"),
    (DenialCause::Token(TokenError::NoKeys), "token_no_keys"),
    (DenialCause::Token(TokenError::NoExpiry), "token_no_expiry"),
    (DenialCause::Token(TokenError::NotYetValid), "token_not_yet_valid"),
    (DenialCause::Token(TokenError::Expired), "token_expired"),
    (DenialCause::Token(TokenError::Audience), "token_audience"),
    (DenialCause::Token(TokenError::Claim), "token_claim"),
    (DenialCause::AuthorizerDenied, "authorizer_denied"),
    (DenialCause::AuthorizerFailed, "authorizer_failed"),
];

impl DenialCause {
    /// The cause's name in a proxy's reports.
    #[must_use]
    pub fn code(self) -> &'static str {
        CODES.iter().find(|(cause, _)| *cause == self).map_or("", |(_, code)| code)
    }

    /// The cause with this name; `None` for the report of an older or a newer proxy.
    #[must_use]
    pub fn from_code(code: &str) -> Option<Self> {
        CODES.iter().find(|(_, own)| *own == code).map(|(cause, _)| *cause)
    }
}

impl Denial {
    /// Lists the policies and rules of several denials.
    #[must_use]
    pub fn join(denials: &[Denial]) -> String {
        denials.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}

/// Names the policy and the rule, as in `shop/cart rules[0]`.
impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.policy)?;
        self.rule.map_or(Ok(()), |rule| write!(f, " rules[{rule}]"))
    }
}
