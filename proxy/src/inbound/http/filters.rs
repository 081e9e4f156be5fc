//! The filters of an inbound request, in their order. All apply the policy that was current when the request began.

mod access;
mod authorizer;
mod denial;
mod owned_header;
mod rate_limit;

use super::dispatch::InboundDispatch;
use super::enforcer::PolicyEnforcer;
use access::AccessFilter;
use authorizer::AuthorizerFilter;
use owned_header::OwnedHeaderFilter;
use rate_limit::RateLimitFilter;
use sealane_http::{FilterList, RequestFilter};

pub(super) fn inbound_filters(enforcer: &PolicyEnforcer) -> impl for<'a> RequestFilter<InboundDispatch<'a>> {
    let policy = enforcer.begin_request();
    let (limiter, accepts_only_http) = (policy.limiter.clone(), policy.accepts_only_http);
    let authorizer = AuthorizerFilter::new(enforcer, policy.protected_headers.clone());
    FilterList::of(AccessFilter::new(enforcer, policy))
        .then(authorizer)
        .then(RateLimitFilter { enforcer, limiter })
        .then(OwnedHeaderFilter { accepts_only_http })
}
