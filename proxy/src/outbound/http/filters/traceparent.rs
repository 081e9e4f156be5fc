//! The filter that names the proxy's span in the `traceparent` header of a traced request.

use crate::outbound::http::dispatch::OutboundDispatch;
use sealane_http::{FilterAction, FilterContext, FilterStage, HeaderEdit, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(super) struct TraceparentFilter;

impl<'a> RequestFilter<OutboundDispatch<'a>> for TraceparentFilter {
    const STAGE: FilterStage = FilterStage::ProxyHeaders;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, OutboundDispatch<'a>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let detail = context.dispatch.recorder.detail.as_ref();
        if let Some(traceparent) = detail.and_then(|detail| detail.traceparent()) {
            context.plan.edit().request_edits.push(HeaderEdit::set("traceparent", traceparent));
        }
        Poll::Ready(FilterAction::Continue)
    }
}
