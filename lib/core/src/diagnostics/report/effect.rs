//! What agents and proxies do because of a reported fault, and the words for it.

/// The effect of an [`ObjectReport`](super::ObjectReport).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the texts in `describe` document the variants")]
pub enum ReportEffect {
    /// The report has no effect of its own, or its sender did not name one.
    Unspecified,
    LastValidVersion,
    ObjectUnused,
    PartIgnored,
    PolicyInvalid,
    NotEnforced,
    OnlyAudited,
    NoCallerRestricted,
    NoClientRefused,
    NoPodProtected,
    NoPodSelected,
    DenyMissesService,
    StricterRuleSkipped,
    AdmitsNobody,
    DeniesNobody,
    ExemptsNobody,
    NeedsTrustDomain,
    ScopeNeverMatches,
    TokensRefused,
    TokensRefusedAfterExpiry,
    AuthorizerRequestsRefused,
    EgressUnrestricted,
    ExitFails,
    ExitFailsWhenEnforced,
    OtherExitsOnly,
}

impl ReportEffect {
    /// The effect as a clause, for a report about `field`.
    #[must_use]
    pub fn describe(self, field: &str) -> String {
        let text = match self {
            Self::Unspecified => "the object may not apply as written",
            Self::LastValidVersion => "last valid version applies",
            Self::ObjectUnused => "it is not used",
            Self::PartIgnored => "this is left out",
            Self::PolicyInvalid => "the whole policy is invalid",
            Self::NotEnforced => "some traffic bypasses the policy",
            Self::OnlyAudited => "nothing is refused while the policy is in audit mode",
            Self::NoCallerRestricted => "it restricts no caller",
            Self::NoClientRefused => "the policy refuses no client",
            Self::NoPodProtected => "the policy neither protects a pod nor admits a caller",
            Self::NoPodSelected => "the policy applies to no pod",
            Self::DenyMissesService => "the deny rule does not stop callers of that Service",
            Self::StricterRuleSkipped => "callers that match both rules skip the stricter one",
            Self::AdmitsNobody => return format!("{field} admits no caller by this name"),
            Self::DeniesNobody => return format!("{field} denies no caller by this name"),
            Self::ExemptsNobody => return format!("{field} exempts no caller by this name"),
            Self::NeedsTrustDomain => {
                "the identity matches no caller unless a cluster or a ForeignMesh has this trust domain"
            }
            Self::ScopeNeverMatches => "a token's scopes are compared one by one, so this value matches none",
            Self::TokensRefused => "requests with a token of this issuer get 503",
            Self::TokensRefusedAfterExpiry => {
                "requests with a token of this issuer will get 503 when the keys expire"
            }
            Self::AuthorizerRequestsRefused => "the requests that need this authorizer are refused",
            Self::EgressUnrestricted => "these pods can connect to any destination",
            Self::ExitFails => "connections that need this exit fail",
            Self::ExitFailsWhenEnforced => "connections will fail when the policy is enforced",
            Self::OtherExitsOnly => "connections can use only the other clusters of the rule",
        };
        text.to_owned()
    }
}
