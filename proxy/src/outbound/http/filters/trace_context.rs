//! The filter that names the proxy's span in the trace headers of a traced request.

use crate::outbound::http::dispatch::OutboundDispatch;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(crate) struct TraceContextFilter;

impl<'a> RequestFilter<OutboundDispatch<'a>> for TraceContextFilter {
    const STAGE: FilterStage = FilterStage::ProxyHeaders;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, OutboundDispatch<'a>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let detail = context.dispatch.recorder.detail.as_ref();
        if let Some(edits) = detail.and_then(|detail| detail.trace_header_edits()) {
            context.plan.edit().request_edits.extend(edits);
        }
        Poll::Ready(FilterAction::Continue)
    }
}
