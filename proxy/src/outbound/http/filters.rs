//! The filters of an outbound request, in their order.

mod route;
mod telemetry;
mod trace_context;

use super::dispatch::OutboundDispatch;
use route::RouteFilter;
use sealane_http::{FilterList, RequestFilter};
use telemetry::TelemetryFilter;
pub(crate) use trace_context::TraceContextFilter;

pub(super) fn outbound_filters() -> impl for<'a> RequestFilter<OutboundDispatch<'a>> {
    FilterList::of(TelemetryFilter).then(RouteFilter).then(TraceContextFilter)
}
