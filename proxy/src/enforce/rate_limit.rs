//! The filter that applies the rate limit of a TrafficPolicy.

use super::Enforcer;
use crate::authz::rate_limit::{LimitExceeded, RateLimiter};
use sealane_http::{
    FilterAction, FilterContext, FilterStage, HeaderEdit, ProxyError, ProxyErrorKind, RequestFilter,
};
use sealane_route::kind::ObjectKind;
use sealane_route::matches::RouteRequest;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;

/// The value of `Retry-After`. Every bucket gains a token within a second.
const RETRY_AFTER_SECONDS: &str = "1";

pub(crate) struct RateLimitFilter<E> {
    pub(super) enforcer: E,
    /// `None` if the port has no rate limit.
    pub(super) limiter: Option<Arc<RateLimiter>>,
}

impl<'a, E: Enforcer<'a>, D> RequestFilter<D> for RateLimitFilter<E> {
    const STAGE: FilterStage = E::RATE_LIMIT_STAGE;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        let Some(limiter) = &self.limiter else { return Poll::Ready(FilterAction::Continue) };
        let field = match limiter.try_acquire(self.enforcer.rate_limit_key(), Instant::now().into_std()) {
            Ok(()) => return Poll::Ready(FilterAction::Continue),
            Err(LimitExceeded::Total) => "requestsPerSecond",
            Err(LimitExceeded::PerCaller) => "perCaller",
        };
        self.enforcer.context().metrics.rate_limited.inc();
        context.plan.edit().response_edits.push(HeaderEdit::set("Retry-After", RETRY_AFTER_SECONDS));
        let details = format!("rateLimit.{field} of TrafficPolicy {} is exceeded", limiter.limit.policy);
        let error = ProxyError::new(ProxyErrorKind::RateLimited, &details);
        Poll::Ready(FilterAction::reject(
            error.caused_by(ObjectKind::TrafficPolicy.as_str(), &limiter.limit.policy),
        ))
    }
}
