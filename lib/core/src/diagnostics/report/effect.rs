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
    OtherHostReachesBackend,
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
    ObjectIgnored,
    ParentIgnored,
    OnlyRateLimitApplies,
    RuleDropped,
    RuleGetsNoRequest,
    NoRequestFromParent,
    BackendRequestsFail,
    BackendHasNoWeight,
    MirrorGetsNoCopies,
    RuleNeverRetries,
    PolicyNeverRetries,
    GrpcCodesNotRetried,
    EntrySelectsNoEndpoint,
    EntryDrainsNoCluster,
    CallerCanExhaustRateLimit,
    NoRequestLimited,
    NoFaultInjected,
    RequestsAborted,
    RequestsDelayed,
    SettingIgnored,
    NotSentToOtherClusters,
    ImporterLacksObjects,
    SomeCallersIgnore,
    RequestsGoToOtherRule,
    ConnectionsGoToOtherRule,
    RequestsGet500,
    RequestsGetUnavailable,
    ConnectionsClosed,
    /// Its subject is the whole clause: the message of the route's condition, which names the ports.
    ParsedAsHttp,
}

impl ReportEffect {
    /// The effect as a clause, for a report with this field or [`effect_subject`](super::ObjectReport::effect_subject).
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "one arm for each effect")]
    pub fn describe(self, subject: &str) -> String {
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
            Self::AdmitsNobody => return format!("{subject} admits no caller by this name"),
            Self::DeniesNobody => return format!("{subject} denies no caller by this name"),
            Self::ExemptsNobody => return format!("{subject} exempts no caller by this name"),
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
            Self::ObjectIgnored => "proxies behave as if this object did not exist",
            Self::ParentIgnored => "the route does not apply to that parent",
            Self::OnlyRateLimitApplies => "only its rateLimit applies",
            Self::RuleDropped => {
                "the rule is dropped: its traffic matches another rule, or is refused (404 for HTTP)"
            }
            Self::RuleGetsNoRequest => "that rule gets no request",
            Self::NoRequestFromParent => "it gets no request from this parent",
            Self::BackendRequestsFail => "requests for that backend fail",
            Self::BackendHasNoWeight => "nothing fails while the weight of this backend is 0",
            Self::MirrorGetsNoCopies => {
                "the mirror gets no copies, and the requests themselves are not affected"
            }
            Self::RuleNeverRetries => "the rule's retries never happen",
            Self::PolicyNeverRetries => "the retries of routes and of grpcCodes never happen",
            Self::GrpcCodesNotRetried => "these statuses are not retried",
            Self::EntrySelectsNoEndpoint => {
                "this entry selects no endpoint, so its traffic goes to the other entries. Clusters that no entry names come last"
            }
            Self::EntryDrainsNoCluster => "this entry drains no cluster",
            Self::CallerCanExhaustRateLimit => "one caller can use up the whole limit",
            Self::NoRequestLimited => {
                "it limits no request, because a rate limit holds only for the pods of the policy's own cluster"
            }
            Self::NoFaultInjected => "no fault is injected for these names",
            Self::RequestsAborted => {
                "the caller's proxy answers these requests itself, and they reach no pod"
            }
            Self::RequestsDelayed => "these requests wait in the caller's proxy before they are sent",
            Self::SettingIgnored => "proxies relay the connections without this setting",
            Self::NotSentToOtherClusters => "other clusters do not get this object",
            Self::ImporterLacksObjects => "callers there do not get these objects",
            Self::SomeCallersIgnore => "some callers ignore the object, or a part of it",
            Self::OtherHostReachesBackend => {
                "a client that sends the other host name reaches the same backends"
            }
            Self::RequestsGoToOtherRule => {
                return format!("these requests go where that rule of {subject} sends them");
            }
            Self::ConnectionsGoToOtherRule => {
                return format!("these connections go where that rule of {subject} sends them");
            }
            Self::RequestsGet500 => return format!("{subject} get 500 from the caller's proxy"),
            Self::RequestsGetUnavailable => {
                return format!("{subject} get UNAVAILABLE from the caller's proxy");
            }
            Self::ConnectionsClosed => return format!("{subject} are closed by the caller's proxy"),
            Self::ParsedAsHttp => subject,
        };
        text.to_owned()
    }
}
