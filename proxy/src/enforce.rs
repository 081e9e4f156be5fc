//! The request filters that enforce AccessPolicies and rate limits, on a pod's ports and on a Gateway's listeners.
//!
//! All filters of a request apply the policy that was current when it began.

mod access;
mod authorizer;
mod caller_policy;
mod claim_headers;
mod denial;
mod protected_headers;
mod rate_limit;
mod tokens;
mod tunnel;

pub(crate) use caller_policy::CallerPolicy;
pub(crate) use protected_headers::ProtectedHeaders;
pub(crate) use tunnel::{TunnelFilter, UpgradeRequest};

use crate::authz::audit::{AuditOutcome, violation};
use crate::authz::ext_authz::request::CheckPeers;
use crate::context::ProxyContext;
use crate::outbound::http::authorizer::AuthorizerClient;
use access::AccessFilter;
use authorizer::AuthorizerFilter;
use claim_headers::ClaimHeadersFilter;
use futures::future::BoxFuture;
use http::HeaderName;
use rate_limit::RateLimitFilter;
use sealane_http::{FilterList, FilterStage, NoFilters, PeerBucket};
use sealane_route::access::{Authorizer, AuthorizerCall, Denial, RequestDecision};
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use tokens::RequestTokens;
use tunnel::TunnelRequest;

/// What the filters need to know about a request's caller, and where they report. `'a` is the lifetime of its connection.
pub(crate) trait Enforcer<'a>: Clone + Send {
    /// What the policies protect, for messages.
    const PROTECTS: &'static str;
    const RATE_LIMIT_STAGE: FilterStage = FilterStage::RateLimit;

    fn context(&self) -> &'a ProxyContext;

    /// The caller's queue for token verifications.
    fn token_queue(&self) -> PeerBucket;

    /// What `rateLimit.perCaller` counts by.
    fn rate_limit_key(&self) -> &Arc<str>;

    /// Whether the request is a CORS preflight that this proxy answers itself.
    fn answers_preflight(&self) -> bool {
        false
    }

    /// What an authorizer is told about both ends.
    fn check_peers(&self) -> CheckPeers<'_>;

    fn authorizer_client(&self) -> AuthorizerClient<'a>;

    /// Remembers that the current HTTP/1 request offers an upgrade.
    fn set_upgrade(&self, upgrade: UpgradeRequest);

    /// Completes when the policies would no longer accept a tunnel that began with this upgrade, or without one.
    fn tunnel_denied(&self, upgrade: Option<UpgradeRequest>) -> BoxFuture<'a, ()>;

    /// Shows taps and the access log why audit policies would refuse a request.
    fn mark_audited(&self, request: &impl RouteRequest, denials: &[Denial], outcome: &mut AccessOutcome);

    /// Reports a refused or audited request to the agent.
    fn record_violation(&self, denials: &[Denial], outcome: AuditOutcome);

    fn record_decision(&self, decision: &RequestDecision) {
        if let Some((denials, outcome)) = violation(decision) {
            self.record_violation(denials, outcome);
        }
    }
}

/// What the filters have decided about one request.
#[derive(Default)]
pub(crate) struct AccessOutcome {
    /// The authorizer of the access rule that the request matched.
    authorizer: Option<AuthorizerCall>,
    /// The enforced authorizers that have admitted the request.
    admitted_by: Vec<Arc<Authorizer>>,
    tokens: RequestTokens,
    tunnel: TunnelRequest,
    /// The headers that must be removed from what the client sent.
    pub(crate) protected_headers: Option<Arc<[HeaderName]>>,
    /// At an ingress: why audit policies would refuse the request.
    pub(crate) audit: String,
}

impl AsMut<AccessOutcome> for AccessOutcome {
    fn as_mut(&mut self) -> &mut AccessOutcome {
        self
    }
}

type Access<'a, E> = FilterList<NoFilters, AccessFilter<'a, E>>;
type WithAuthorizer<'a, E, L> = FilterList<FilterList<L, AuthorizerFilter<'a, E>>, ClaimHeadersFilter<'a, E>>;
pub(crate) type PolicyFilters<'a, E> =
    FilterList<FilterList<WithAuthorizer<'a, E, Access<'a, E>>, RateLimitFilter<E>>, TunnelFilter<'a, E>>;
pub(crate) type EdgePolicyFilters<'a, E> =
    WithAuthorizer<'a, E, FilterList<Access<'a, E>, RateLimitFilter<E>>>;

/// The filters of a pod's port.
pub(crate) fn policy_filters<'a, E: Enforcer<'a>>(
    enforcer: E,
    policy: Arc<CallerPolicy>,
) -> PolicyFilters<'a, E> {
    let rate_limit = RateLimitFilter { enforcer: enforcer.clone(), limiter: policy.limiter.clone() };
    FilterList::of(AccessFilter::new(enforcer.clone(), Arc::clone(&policy)))
        .then(AuthorizerFilter::new(enforcer.clone(), Arc::clone(&policy)))
        .then(ClaimHeadersFilter::new(enforcer.clone(), policy))
        .then(rate_limit)
        .then(TunnelFilter::new(enforcer))
}

/// The filters of one policy of a Gateway or a route. The rate limit comes before the authorizer, and a [`TunnelFilter`] must follow the
/// last such list.
pub(crate) fn edge_policy_filters<'a, E: Enforcer<'a>>(
    enforcer: E,
    policy: Arc<CallerPolicy>,
) -> EdgePolicyFilters<'a, E> {
    FilterList::of(AccessFilter::new(enforcer.clone(), Arc::clone(&policy)))
        .then(RateLimitFilter { enforcer: enforcer.clone(), limiter: policy.limiter.clone() })
        .then(AuthorizerFilter::new(enforcer.clone(), Arc::clone(&policy)))
        .then(ClaimHeadersFilter::new(enforcer, policy))
}
