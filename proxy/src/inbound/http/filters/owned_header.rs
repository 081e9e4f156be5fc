//! The filter that decides whether the proxy owns a header of the request, such as the identity header.
//!
//! It does for every request but one: a CONNECT that only an audit policy objects to, which an owned header would deny.

use crate::inbound::http::dispatch::InboundDispatch;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(super) struct OwnedHeaderFilter {
    pub(super) accepts_only_http: bool,
}

impl<'a> RequestFilter<InboundDispatch<'a>> for OwnedHeaderFilter {
    const STAGE: FilterStage = FilterStage::ProxyHeaders;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, InboundDispatch<'a>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let must_parse = self.accepts_only_http || context.dispatch.client.wants_identity;
        context.dispatch.owns_header = must_parse || context.request.method() != b"CONNECT";
        Poll::Ready(FilterAction::Continue)
    }
}
