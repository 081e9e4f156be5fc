//! The filter that shows a request to taps, the access log and tracing, if one of them is on.

use crate::outbound::http::dispatch::OutboundDispatch;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(super) struct TelemetryFilter;

impl<'a> RequestFilter<OutboundDispatch<'a>> for TelemetryFilter {
    const STAGE: FilterStage = FilterStage::Telemetry;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, OutboundDispatch<'a>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        if context.dispatch.client.test.is_none() {
            context.dispatch.begin_detail(context.request);
        }
        Poll::Ready(FilterAction::Continue)
    }
}
