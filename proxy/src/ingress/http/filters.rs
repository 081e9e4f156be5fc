//! The filters of an outside request, in their order. They see it [normalized](super::normalize), as its backend would.

mod admission;
mod endpoints;
mod policies;
mod route;

use super::ConnectionState;
use super::headers::Sanitize;
use crate::config::snapshot::ConfigSnapshot;
use crate::outbound::http::{GatewayRule, OutboundDispatch};
use admission::AdmissionFilter;
use endpoints::EndpointsFilter;
use policies::PolicyFilter;
use route::RouteFilter;
use sealane_http::{FilterList, NoFilters, ProxyError};
use sealane_ingress::forwarded::ClientOrigin;
use std::sync::Arc;

/// What the filters know about a request besides its head.
pub(super) struct RoutedRequest<'r, 'd> {
    pub(super) snapshot: &'r Arc<ConfigSnapshot>,
    /// The rule that it matches. Without one it still passes the Gateway's policies, so that a 404 tells a refused client nothing.
    pub(super) rule: Result<GatewayRule<'r>, ProxyError>,
    pub(super) origin: &'r ClientOrigin,
    /// In lower case, without a port or a final dot.
    pub(super) host: &'r str,
    pub(super) sanitized: &'r dyn Sanitize,
    pub(super) outbound: &'r mut OutboundDispatch<'d>,
    /// Set by a filter that waits, and must find the same rule afterwards.
    pub(super) needs_same_snapshot: bool,
}

type Admitted<'a> = FilterList<FilterList<NoFilters, AdmissionFilter<'a>>, EndpointsFilter<'a>>;
pub(super) type IngressFilters<'a> = FilterList<FilterList<Admitted<'a>, PolicyFilter<'a>>, RouteFilter<'a>>;

pub(super) fn ingress_filters<'a>(connection: &'a ConnectionState<'a>) -> IngressFilters<'a> {
    FilterList::of(AdmissionFilter::new(connection))
        .then(EndpointsFilter::new(connection.context))
        .then(PolicyFilter::new(connection))
        .then(RouteFilter { metrics: &connection.metrics })
}
