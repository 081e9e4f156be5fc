//! Request filters: they see a request's head before it is forwarded, in both HTTP versions.
//!
//! A listener joins its filters in a [`FilterList`]. The list is a plain value that is made for each request, so it
//! needs no allocation. A list that is not in the order of [`FilterStage`] does not compile.

use crate::error::ProxyError;
use crate::plan::{LazyPlan, LocalResponse};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll, ready};

/// The order of filters, on every listener.
#[derive(Debug, Clone, Copy)]
pub enum FilterStage {
    /// Taps, the access log and spans. They come first, so that they also see the requests that a filter answers.
    Telemetry,
    /// Access rules.
    Access,
    /// A Gateway's rate limit. It protects the authorizer too, because anyone can send requests.
    EdgeRateLimit,
    /// The external authorizer of the access rule that matched.
    Authorizer,
    /// A pod's rate limit. A denied request takes no token.
    RateLimit,
    /// Routes.
    Route,
    /// The headers that the proxy writes itself. They come last, so that no route overwrites them.
    ProxyHeaders,
}

/// The decision of a filter.
#[derive(Debug)]
pub enum FilterAction {
    /// Pass the request to the next filter, or forward it after the last.
    Continue,
    /// Send this response, with the plan's response edits. Later filters do not run.
    Respond(LocalResponse),
}

impl FilterAction {
    /// Responds with an error. An HTTP/1 connection stays open if the request's whole body has arrived.
    #[must_use]
    pub fn reject(error: ProxyError) -> Self {
        FilterAction::Respond(LocalResponse::Error(error))
    }
}

/// A request's head, for a filter that does not know the names of the headers that it needs.
pub trait RequestFields: RouteRequest {
    /// `HTTP/1.0`, `HTTP/1.1` or `HTTP/2`.
    fn protocol(&self) -> &[u8];

    /// The name and the value of each header line, without pseudo-headers.
    fn fields(&self) -> Vec<(&[u8], &[u8])>;

    /// Whether the request asks to switch to another protocol.
    fn offers_upgrade(&self) -> bool {
        self.header("upgrade").is_some()
    }

    /// Whether an absolute target or an `:authority` takes precedence over a `Host` header, which may name another host.
    fn overrides_host_header(&self) -> bool {
        false
    }
}

/// What a filter reads and changes.
pub struct FilterContext<'a, R, D> {
    /// The head as the client sent it, without the edits of earlier filters.
    pub request: &'a R,
    /// The same head, with the list of its headers.
    pub head: &'a dyn RequestFields,
    /// The edits and mirrors so far.
    pub plan: &'a mut LazyPlan,
    /// The request's [`Dispatch`](crate::Dispatch). A filter that is generic over it fits every listener.
    pub dispatch: &'a mut D,
}

/// One filter, or a list of filters, for one request.
pub trait RequestFilter<D>: Send {
    /// The stage of the filter, or of the first one in a list.
    const STAGE: FilterStage;
    /// The stage of the last filter in a list.
    const LAST_STAGE: FilterStage = Self::STAGE;

    /// Decides about the request. It is not called again once it is ready.
    ///
    /// To wait, a filter keeps a future in a field and polls it here. Meanwhile nothing is forwarded, and the other streams of
    /// the connection go on. If the client resets the request, the filter is dropped.
    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction>;

    /// Ready when a forwarded HTTP/2 stream is no longer allowed. It is then reset at both ends. An HTTP/1 upgrade needs no such
    /// call, because the proxy gets its whole connection back.
    fn poll_revoked(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// A list of filters: `first`, and then `next`.
pub struct FilterList<A, B> {
    first: A,
    next: B,
    has_passed_first: bool,
}

impl<B> FilterList<NoFilters, B> {
    /// A list of one filter.
    pub fn of(filter: B) -> Self {
        FilterList { first: NoFilters, next: filter, has_passed_first: false }
    }
}

impl<A, B> FilterList<A, B> {
    /// Appends a filter.
    pub fn then<C>(self, next: C) -> FilterList<Self, C> {
        FilterList { first: self, next, has_passed_first: false }
    }
}

impl<D, A: RequestFilter<D>, B: RequestFilter<D>> RequestFilter<D> for FilterList<A, B> {
    const STAGE: FilterStage = A::STAGE;
    const LAST_STAGE: FilterStage = B::LAST_STAGE;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        const { assert!(A::LAST_STAGE as u8 <= B::STAGE as u8, "filters must be in the order of FilterStage") };
        if !self.has_passed_first {
            match ready!(self.first.poll_request(context, cx)) {
                FilterAction::Continue => self.has_passed_first = true,
                respond => return Poll::Ready(respond),
            }
        }
        self.next.poll_request(context, cx)
    }

    fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.first.poll_revoked(cx).is_ready() { Poll::Ready(()) } else { self.next.poll_revoked(cx) }
    }
}

/// The empty list.
pub struct NoFilters;

impl<D> RequestFilter<D> for NoFilters {
    const STAGE: FilterStage = FilterStage::Telemetry;

    fn poll_request(
        &mut self,
        _: &mut FilterContext<'_, impl RouteRequest, D>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        Poll::Ready(FilterAction::Continue)
    }
}
