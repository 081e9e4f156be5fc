//! The steps of an admitted request, in their order. HTTP/1 and HTTP/2 both take them, and add only the I/O.
//!
//! 1. [`FilterRun::poll`] runs the filters. The proxy then responds itself, or applies the plan and the identity header.
//! 2. [`poll_ready`] waits until an attempt may begin.
//! 3. [`pick`] selects its endpoint, and the request is sent.
//! 4. [`retries`] carries out the [retry decision](sealane_balance::retry). A retry continues with step 2.
//! 5. The response is forwarded. [`report`] tells the selector and the recorder about it, as about every other event.

use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::RequestEvent;
use crate::filter::{FilterAction, FilterContext, RequestFields, RequestFilter};
use crate::plan::{LazyPlan, LocalResponse};
use crate::pool::ConnectionPool;
use crate::proxy_status::ProxyStatus;
use crate::selector::EndpointSelector;
use sealane_balance::outcome::Outcome;
use sealane_balance::retry::{RetryAction, RetryLimits, RetryTrigger};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// How long the filters of a request may wait in all. The request then gets 503. A filter should have a shorter timeout of its
/// own, whose error can name the cause.
pub(crate) const FILTER_TIMEOUT: Duration = Duration::from_secs(30);

/// The progress of one request through its filters.
#[derive(Default)]
pub(crate) struct FilterRun {
    /// Present only once a filter has had to wait.
    timeout: Option<Pin<Box<Sleep>>>,
    /// A filter's response, while it waits for an injected delay.
    response: Option<LocalResponse>,
}

impl FilterRun {
    /// Ready when the request may be forwarded, or a filter's response may be sent.
    pub(crate) fn poll<D: Dispatch>(
        &mut self,
        filters: &mut impl RequestFilter<D>,
        request: &impl RequestFields,
        plan: &mut LazyPlan,
        dispatch: &mut D,
        cx: &mut Context<'_>,
    ) -> Poll<Result<FilterAction, ProxyError>> {
        let response = match self.response.take() {
            Some(response) => response,
            None => match filters
                .poll_request(&mut FilterContext { request, head: request, plan, dispatch }, cx)
            {
                Poll::Ready(FilterAction::Continue) => return Poll::Ready(Ok(FilterAction::Continue)),
                Poll::Ready(FilterAction::Respond(response)) => response,
                Poll::Pending => return self.poll_timeout(cx).map(Err),
            },
        };
        if poll_ready(dispatch, cx)?.is_ready() {
            return Poll::Ready(Ok(FilterAction::Respond(response)));
        }
        self.response = Some(response);
        Poll::Pending
    }

    /// Whether a filter has responded, so that the request will never be forwarded.
    pub(crate) fn has_response(&self) -> bool {
        self.response.is_some()
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ProxyError> {
        ready!(self.timeout.get_or_insert_with(|| Box::pin(sleep(FILTER_TIMEOUT))).as_mut().poll(cx));
        let details = format!("the request filters did not decide within {FILTER_TIMEOUT:?}");
        Poll::Ready(ProxyError::new(ProxyErrorKind::Unavailable, &details))
    }
}

/// Ready when the next attempt may begin, or the request has timed out.
pub(crate) fn poll_ready(dispatch: &mut impl Dispatch, cx: &mut Context<'_>) -> Poll<Result<(), ProxyError>> {
    or_timeout(dispatch.selector().poll_ready(cx), dispatch, cx)
}

/// Turns a pending result into the error of an expired timeout.
pub(crate) fn or_timeout<T, E: From<ProxyError>>(
    polled: Poll<Result<T, E>>,
    dispatch: &mut impl Dispatch,
    cx: &mut Context<'_>,
) -> Poll<Result<T, E>> {
    if polled.is_ready() {
        polled
    } else {
        dispatch.selector().poll_timeout(cx).map(|error| Err(error.into()))
    }
}

/// Begins an attempt. Returns its endpoint with the endpoint's pool.
pub(crate) fn pick<D: Dispatch>(
    dispatch: &mut D,
) -> Result<(Arc<ConnectionPool>, <D::Selector as EndpointSelector>::Endpoint), ProxyError> {
    dispatch.selector().pick().inspect(|_| report(dispatch, RequestEvent::Picked))
}

/// Reports that a request got no connection. A limit or a denial is never retried.
pub(crate) fn fail_checkout(dispatch: &mut impl Dispatch, error: &ProxyError) -> RetryTrigger {
    report(dispatch, RequestEvent::Aborted(error));
    match error.kind.outcome() {
        Outcome::NotDelivered | Outcome::Timeout => RetryTrigger::NoConnection,
        _ => RetryTrigger::Aborted,
    }
}

/// Whether another attempt follows. If so, the caller must rewind the request.
pub(crate) fn retries(dispatch: &mut impl Dispatch, action: RetryAction, limits: RetryLimits) -> bool {
    match action {
        RetryAction::Repeat if !dispatch.allows_repeat() => false,
        RetryAction::Resend | RetryAction::Repeat => {
            report(dispatch, RequestEvent::Resent);
            true
        }
        RetryAction::AskPolicy(cause) if dispatch.selector().try_retry(cause, limits) => {
            report(dispatch, RequestEvent::Retried(cause));
            true
        }
        RetryAction::AskPolicy(_) | RetryAction::Finish => false,
    }
}

/// Reports a response that the called sidecar wrote. Returns whether it is an authorizer's refusal, which is never retried.
pub(crate) fn report_sidecar_error(
    dispatch: &mut impl Dispatch,
    error: ProxyStatus<'_>,
    status: u16,
    grpc_status: Option<u8>,
) -> bool {
    if let Some(outcome) = error.outcome(status, grpc_status) {
        report(dispatch, RequestEvent::SidecarError(outcome, error));
    }
    if error.is_authorizer_refusal() {
        report(dispatch, RequestEvent::RefusedByAuthorizer);
    }
    error.is_authorizer_refusal()
}

/// Passes an event to the endpoint selector, and then to the recorder.
#[inline]
pub(crate) fn report(dispatch: &mut impl Dispatch, event: RequestEvent<'_>) {
    dispatch.selector().observe(event);
    dispatch.record(event);
}
