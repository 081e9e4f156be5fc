//! The filter that lets a request to a backend with affinity wait for that backend's first endpoint lists.

use super::RoutedRequest;
use crate::context::ProxyContext;
use crate::outbound::endpoint_watch;
use futures::future::BoxFuture;
use sealane_http::{FilterAction, FilterContext, FilterStage, RequestFilter};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll, ready};

pub(in crate::ingress::http) struct EndpointsFilter<'a> {
    context: &'a ProxyContext,
    has_asked: bool,
    synced: Option<BoxFuture<'static, ()>>,
}

impl<'a> EndpointsFilter<'a> {
    pub(super) fn new(context: &'a ProxyContext) -> Self {
        EndpointsFilter { context, has_asked: false, synced: None }
    }
}

impl<'r, 'd> RequestFilter<RoutedRequest<'r, 'd>> for EndpointsFilter<'_> {
    const STAGE: FilterStage = FilterStage::Telemetry;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, RoutedRequest<'r, 'd>>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let RoutedRequest { snapshot, rule, .. } = &*context.dispatch;
        if !std::mem::replace(&mut self.has_asked, true)
            && let Ok(rule) = rule
        {
            self.synced = endpoint_watch::renew_backends(self.context, snapshot, rule.matched.rule);
        }
        let Some(synced) = &mut self.synced else { return Poll::Ready(FilterAction::Continue) };
        ready!(synced.as_mut().poll(cx));
        // Only the next poll has the snapshot with the lists.
        self.synced = None;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
