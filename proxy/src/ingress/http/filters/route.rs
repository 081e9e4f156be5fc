//! The filter that applies the request's rule.

use super::RoutedRequest;
use crate::outbound::http::BackendMetricsCache;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter, ResponseCompression};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(in crate::ingress::http) struct RouteFilter<'a> {
    pub(super) metrics: &'a BackendMetricsCache,
}

impl<'r, 'd> RequestFilter<RoutedRequest<'r, 'd>> for RouteFilter<'_> {
    const STAGE: FilterStage = FilterStage::Route;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, RoutedRequest<'r, 'd>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let FilterContext { request, plan, dispatch: RoutedRequest { snapshot, rule, outbound, .. }, .. } =
            context;
        let rule = match rule {
            Ok(rule) => rule,
            Err(error) => return Poll::Ready(FilterAction::reject(error.clone())),
        };
        let policies = &rule.matched.rule.policies;
        if let Some(max_bytes) = policies.iter().find_map(|policy| policy.buffer_body_bytes) {
            plan.edit().buffer_body_bytes = Some(max_bytes);
        }
        let of_gateway = || snapshot.ingress.as_ref()?.settings.compression.as_ref();
        let compression = policies.iter().find_map(|policy| policy.compression.as_ref()).or_else(of_gateway);
        if let Some(settings) = compression.filter(|settings| !settings.algorithms.is_empty()) {
            let coding = request.header("accept-encoding").and_then(|accepted| settings.negotiate(&accepted));
            plan.edit().compression =
                Some(Box::new(ResponseCompression { settings: settings.clone(), coding }));
        }
        Poll::Ready(rule.apply(*request, plan, outbound, self.metrics))
    }
}
