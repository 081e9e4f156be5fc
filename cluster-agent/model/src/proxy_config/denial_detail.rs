//! The rule and the cause that a proxy reports with denied calls.

use sealane_route::access::{DenialCause, TokenError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Why a policy refused a call. It is empty for a violation of `mtls`, and in the reports of older proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DenialDetail {
    /// The index in `spec.rules`, if one rule is the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<u32>,
    /// The cause, if this version knows it.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "to_code",
        deserialize_with = "from_code"
    )]
    pub cause: Option<DenialCause>,
}

#[allow(clippy::ref_option, clippy::trivially_copy_pass_by_ref, reason = "serde fixes the signature")]
fn to_code<S: Serializer>(cause: &Option<DenialCause>, serializer: S) -> Result<S::Ok, S::Error> {
    cause.map(DenialCause::code).serialize(serializer)
}

fn from_code<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<DenialCause>, D::Error> {
    String::deserialize(deserializer).map(|code| DenialCause::from_code(&code))
}

impl DenialDetail {
    /// Whether the call only lacked an allow rule or mTLS. Any other refusal has a cause to show.
    #[must_use]
    pub fn is_unmatched(self) -> bool {
        self.rule.is_none() && matches!(self.cause, None | Some(DenialCause::NoRule))
    }

    /// Whether a plaintext caller might pass if it had an identity. Without one, it matches every denied identity.
    #[must_use]
    pub fn depends_on_identity(self) -> bool {
        self.is_unmatched() || self.cause == Some(DenialCause::DenyRule)
    }

    /// What the policy's owner can do. `None` if that depends on the caller, or if the client must change its request.
    #[must_use]
    pub fn advice(self) -> Option<&'static str> {
        Some(match self.cause? {
            DenialCause::DenyRule => {
                "no allow rule overrides a deny rule: narrow it, or give it an exception"
            }
            DenialCause::InvalidPolicy => "the conditions Accepted and Enforced say what to correct",
            DenialCause::Token(TokenError::NoKeys) => "check that the agent can fetch the issuer's keys",
            DenialCause::AuthorizerFailed => {
                "check that the authorizer has ready pods, and answers within its timeout"
            }
            DenialCause::NoRule
            | DenialCause::NotHttp
            | DenialCause::Token(_)
            | DenialCause::AuthorizerDenied => return None,
        })
    }
}

/// As in `rules[1]: the token has expired`.
impl fmt::Display for DenialDetail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rule {
            Some(rule) => write!(f, "rules[{rule}]: ")?,
            None => f.write_str("rules: ")?,
        }
        match self.cause {
            Some(cause) => write!(f, "{cause}"),
            None => f.write_str("this agent does not know the cause"),
        }
    }
}
