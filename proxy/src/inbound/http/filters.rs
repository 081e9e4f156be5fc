//! The filters of an inbound request, in their order.

mod owned_header;

use super::dispatch::InboundDispatch;
use super::enforcer::PolicyEnforcer;
use crate::enforce::policy_filters;
use owned_header::OwnedHeaderFilter;
use sealane_http::RequestFilter;

pub(super) fn inbound_filters(enforcer: &PolicyEnforcer) -> impl for<'a> RequestFilter<InboundDispatch<'a>> {
    let policy = enforcer.begin_request();
    let accepts_only_http = policy.accepts_only_http;
    policy_filters(enforcer, policy).then(OwnedHeaderFilter { accepts_only_http })
}
