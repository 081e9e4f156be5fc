//! Forwards one HTTP/2 request and its response. A reset is passed on with its error code.

use super::body::{BodyError, BodyForwarder, grpc_status};
use super::cancellations::CancellationScore;
use super::edit::{RequestView, edit_request};
use crate::budget::{self, Purpose, Reservation};
use crate::dispatch::{AttemptFailure, Dispatch, RetryCause};
use crate::error::{ProxyError, ProxyErrorKind};
use crate::limits::Limits;
use crate::plan::{HeaderEdit, LocalResponse, RequestPlan, edit_header_map};
use crate::pool::CheckoutError;
use crate::pool::http2::StreamPermit;
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Why a request ends without the application's complete response.
enum ExchangeError {
    /// The client reset the stream, or its connection ended.
    Cancelled(Reason),
    /// The application reset the stream, or its connection ended.
    Upstream(h2::Error),
    /// The proxy's memory budget is exhausted.
    OverBudget,
    /// The proxy answers with its own error.
    Reply(ProxyError),
}

struct Exchange<'a, D> {
    limits: &'a Limits,
    cancellations: &'a CancellationScore,
    /// The request's head, until the response begins. The HTTP/2 library consumes a clone for each attempt.
    head: Request<()>,
    dispatch: D,
    plan: Option<Box<RequestPlan>>,
    respond: SendResponse<Bytes>,
    request_body: BodyForwarder,
    is_grpc: bool,
}

/// The stream to the application.
struct UpstreamRequest {
    send: SendStream<Bytes>,
    /// Whether the application has stopped reading the request. Its response may still be complete.
    is_stopped: bool,
    permit: StreamPermit,
}

/// A response whose head was sent to the client.
struct OpenResponse {
    body: BodyForwarder,
    send: SendStream<Bytes>,
    upstream: UpstreamRequest,
}

/// Forwards a request, with retries, and then its response.
///
/// This is no `async fn`, because its future would store the arguments a second time.
pub(super) fn forward<'a>(
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    limits: &'a Limits,
    cancellations: &'a CancellationScore,
    mut dispatch: impl Dispatch,
) -> impl Future<Output = ()> {
    let (mut head, body) = request.into_parts();
    let mut plan = dispatch.route(&RequestView(&head));
    if let Some(Err(error)) = plan.as_ref().map(|plan| edit_request(&mut head, plan)) {
        plan = Some(RequestPlan::reject(error));
    }
    if let Some(identity) = dispatch.identity_header() {
        identity.replace_in(&mut head.headers);
    }
    let is_grpc =
        head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    let (head, mut request_body) = (Request::from_parts(head, ()), BodyForwarder::request(body, limits.peer));
    if let Some(plan) = &mut plan {
        request_body.set_mirrors(&head, std::mem::take(&mut plan.mirrors));
    }
    let mut exchange =
        Exchange { limits, cancellations, head, dispatch, plan, respond, request_body, is_grpc };
    async move {
        if exchange.plan.as_ref().is_some_and(|plan| plan.response.is_some()) {
            return match poll_fn(|cx| exchange.poll_ready(cx)).await {
                Ok(()) => exchange.send_planned_response(),
                Err(error) => exchange.fail(error),
            };
        }
        let mut response = match exchange.send_request().await {
            Ok((upstream, response)) => exchange.begin_response(upstream, response),
            Err(error) => return exchange.fail(error),
        };
        if let Some(response) = &mut response {
            let forwarded = poll_fn(|cx| exchange.poll_response(response, cx)).await;
            exchange.end_response(response, forwarded);
        }
    }
}

/// About the memory of a head. Each header has an overhead of 32 bytes, as in SETTINGS_MAX_HEADER_LIST_SIZE.
fn head_size(head: &Request<()>) -> usize {
    let headers = head.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
    headers.sum::<usize>() + head.uri().path_and_query().map_or(0, |target| target.as_str().len())
}

fn request_error(error: BodyError) -> ExchangeError {
    match error {
        BodyError::Receive(error) => ExchangeError::Cancelled(reset_reason(&error).unwrap_or(Reason::CANCEL)),
        BodyError::Send => ExchangeError::Cancelled(Reason::CANCEL),
        BodyError::OverBudget => ExchangeError::OverBudget,
    }
}

fn cancelled(reset: Result<Reason, h2::Error>) -> ExchangeError {
    ExchangeError::Cancelled(reset.unwrap_or(Reason::CANCEL))
}

/// The code with which the peer reset the stream, if it did.
fn reset_reason(error: &h2::Error) -> Option<Reason> {
    error.reason().filter(|_| error.is_reset() && error.is_remote())
}

/// The proxy's error for an upstream stream that ended without a reset by the application.
fn upstream_error(error: &h2::Error) -> ProxyError {
    let kind =
        if error.is_library() { ProxyErrorKind::BadResponse } else { ProxyErrorKind::ConnectionTerminated };
    ProxyError::new(kind, &format!("the stream to the application failed: {error}"))
}

impl<D: Dispatch> Exchange<'_, D> {
    /// Sends the request until an application answers with the head of a final response.
    async fn send_request(&mut self) -> Result<(UpstreamRequest, Response<RecvStream>), ExchangeError> {
        let mut reservation = Reservation::new(self.limits.peer);
        if !reservation.try_cover(head_size(&self.head), Purpose::Head) {
            return Err(ExchangeError::Reply(budget::exhausted()));
        }
        let mut is_repeated = false;
        loop {
            poll_fn(|cx| self.poll_ready(cx)).await?;
            let mut permit = match self.checkout().await {
                Ok(Some(permit)) => permit,
                Ok(None) => continue,
                Err(error) if self.retries_timeout(&error) => continue,
                Err(error) => return Err(error),
            };
            let is_reused = permit.is_reused;
            let (mut response, send) = match permit.send(self.head.clone(), self.request_body.is_sent()) {
                Ok(opened) => opened,
                // The connection has ended or got GOAWAY, and nothing was sent.
                Err(error) if error.is_io() || error.is_go_away() => {
                    permit.retire_connection();
                    continue;
                }
                Err(error) => {
                    let details = format!("the request cannot be forwarded: {error}");
                    return Err(ExchangeError::Reply(ProxyError::new(ProxyErrorKind::BadRequest, &details)));
                }
            };
            let mut upstream = UpstreamRequest { send, is_stopped: false, permit };
            let head = poll_fn(|cx| {
                let head = self.poll_response_head(&mut upstream, &mut response, cx);
                self.or_timeout(head, cx)
            });
            let error = match head.await {
                Ok(response) => {
                    let (is_over, grpc_status) =
                        (self.request_body.is_sent(), grpc_status(response.headers()));
                    if !self.retries(RetryCause::Response(response.status().as_u16(), grpc_status)) {
                        return Ok((upstream, response));
                    }
                    if is_over && response.body().is_end_stream() {
                        upstream.permit.record_end();
                    }
                    continue;
                }
                Err(ExchangeError::Upstream(error)) => error,
                Err(error) if self.retries_timeout(&error) => continue,
                Err(error) => return Err(self.cancel(&mut upstream, error)),
            };
            upstream.permit.record_end();
            let is_refused = reset_reason(&error) == Some(Reason::REFUSED_STREAM);
            let is_unprocessed = is_refused || error.is_go_away() && error.is_remote();
            let may_repeat = error.is_io()
                && is_reused
                && self.head.method().is_idempotent()
                && !is_repeated
                && self.dispatch.repeats_idempotent_http2();
            if !error.is_reset() {
                upstream.permit.retire_connection();
            }
            if !(is_unprocessed || may_repeat) || !self.request_body.rewind() {
                if self.head.method().is_idempotent() && self.retries(RetryCause::NoResponse) {
                    continue;
                }
                return Err(ExchangeError::Upstream(error));
            }
            if is_refused {
                let refusal =
                    ProxyError::new(ProxyErrorKind::Unavailable, "the application refused the stream");
                self.dispatch.on_failure(AttemptFailure::Refused(refusal));
            } else if may_repeat {
                self.dispatch.on_failure(AttemptFailure::Stale);
            }
            is_repeated |= may_repeat;
        }
    }

    /// Whether a route retries the request. If so, rewinds its body.
    fn retries(&mut self, cause: RetryCause) -> bool {
        self.request_body.is_replayable() && self.dispatch.retry(cause) && self.request_body.rewind()
    }

    fn retries_timeout(&mut self, error: &ExchangeError) -> bool {
        matches!(error, ExchangeError::Reply(error) if error.kind == ProxyErrorKind::Timeout)
            && self.head.method().is_idempotent()
            && self.retries(RetryCause::NoResponse)
    }

    /// Turns a pending result into the error of an expired timeout.
    fn or_timeout<T>(
        &mut self,
        polled: Poll<Result<T, ExchangeError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, ExchangeError>> {
        if polled.is_ready() {
            polled
        } else {
            self.dispatch.poll_timeout(cx).map(|e| Err(ExchangeError::Reply(e)))
        }
    }

    /// Ready when the dispatch allows the next attempt.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        if let Poll::Ready(ready) = self.dispatch.poll_ready(cx) {
            return Poll::Ready(ready.map_err(ExchangeError::Reply));
        }
        self.request_body.poll_blocked(&self.dispatch, cx).map_err(request_error)?;
        let reset = self.respond.poll_reset(cx).map(|reset| Err(cancelled(reset)));
        self.or_timeout(reset, cx)
    }

    /// Picks an endpoint, and reserves a stream to it; `None` if the endpoint failed.
    async fn checkout(&mut self) -> Result<Option<StreamPermit>, ExchangeError> {
        let (pool, endpoint) = self.dispatch.pick().map_err(ExchangeError::Reply)?;
        let mut pending = None;
        let checkout = poll_fn(|cx| {
            // A stream that is already reset never reaches the application.
            if let Poll::Ready(reset) = self.respond.poll_reset(cx) {
                return Poll::Ready(Err(cancelled(reset)));
            }
            let (owner, connect) = (self.cancellations.owner(), || self.dispatch.connect(&endpoint));
            let checkout = pool.poll_checkout_http2(&mut pending, owner, self.limits, connect, cx);
            if checkout.is_pending() {
                self.request_body.poll_blocked(&self.dispatch, cx).map_err(request_error)?;
            }
            self.or_timeout(checkout.map(Ok), cx)
        });
        match checkout.await? {
            Ok(permit) => return Ok(Some(permit)),
            Err(CheckoutError::Final(error)) => return Err(ExchangeError::Reply(error)),
            Err(CheckoutError::Refused(error)) => self.dispatch.on_failure(AttemptFailure::Refused(error)),
        }
        Ok(None)
    }

    fn poll_response_head(
        &mut self,
        upstream: &mut UpstreamRequest,
        response: &mut ResponseFuture,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<RecvStream>, ExchangeError>> {
        if let Poll::Ready(reset) = self.respond.poll_reset(cx) {
            return Poll::Ready(Err(cancelled(reset)));
        }
        if self.poll_request_body(upstream, cx)?.is_ready() {
            self.dispatch.on_sent(upstream.permit.round_trip());
        }
        while let Some(interim) = ready!(response.poll_informational(cx)) {
            let interim = interim.map_err(ExchangeError::Upstream)?;
            self.respond.send_informational(interim).map_err(|error| cancelled(Err(error)))?;
        }
        Pin::new(response).poll(cx).map_err(ExchangeError::Upstream)
    }

    /// Ready when the request's body is sent, or the application wants no more of it.
    fn poll_request_body(
        &mut self,
        upstream: &mut UpstreamRequest,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ExchangeError>> {
        if self.request_body.is_sent() {
            return Poll::Ready(Ok(()));
        }
        if upstream.is_stopped {
            return Poll::Ready(self.request_body.poll_blocked(&self.dispatch, cx).map_err(request_error));
        }
        match self.request_body.poll(&mut upstream.send, &self.dispatch, cx) {
            Poll::Ready(Ok(())) => return Poll::Ready(Ok(())),
            Poll::Ready(Err(BodyError::Send)) => {}
            Poll::Ready(Err(error)) => return Poll::Ready(Err(request_error(error))),
            Poll::Pending => drop(ready!(upstream.send.poll_reset(cx))),
        }
        upstream.is_stopped = true;
        Poll::Ready(Ok(()))
    }

    /// Sends the response's head; `None` if the client is gone.
    fn begin_response(
        &mut self,
        upstream: UpstreamRequest,
        response: Response<RecvStream>,
    ) -> Option<OpenResponse> {
        self.head = Request::default();
        self.request_body.disable_replay();
        let (mut head, body) = response.into_parts();
        if let Some(plan) = self.plan.take() {
            edit_header_map(&mut head.headers, &plan.response_edits);
        }
        self.dispatch.on_response(head.status.as_u16());
        self.record_grpc_status(grpc_status(&head.headers));
        let body = BodyForwarder::response(body);
        let send = self.respond.send_response(Response::from_parts(head, ()), body.is_sent()).ok()?;
        Some(OpenResponse { body, send, upstream })
    }

    /// Ready when the response is complete, and the request is too or cannot be.
    fn poll_response(
        &mut self,
        response: &mut OpenResponse,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ExchangeError>> {
        let OpenResponse { body, send, upstream } = response;
        let response_error = |error| match error {
            BodyError::Receive(error) => ExchangeError::Upstream(error),
            BodyError::Send => ExchangeError::Cancelled(Reason::CANCEL),
            BodyError::OverBudget => ExchangeError::OverBudget,
        };
        let is_complete =
            body.is_sent() || body.poll(send, &self.dispatch, cx).map_err(response_error)?.is_ready();
        // If the client is still sending at the end, dropping the stream resets it with NO_ERROR, after the response.
        if self.poll_request_body(upstream, cx)?.is_ready() && is_complete {
            return Poll::Ready(Ok(()));
        }
        let reset = send.poll_reset(cx).map(|reset| Err(cancelled(reset)));
        self.or_timeout(reset, cx)
    }

    fn end_response(&mut self, response: &mut OpenResponse, forwarded: Result<(), ExchangeError>) {
        let OpenResponse { body, send, upstream } = response;
        self.record_grpc_status(body.grpc_status());
        match forwarded.map_err(|error| self.cancel(upstream, error)) {
            Ok(()) => {
                upstream.permit.record_end();
                self.cancellations.record_completed();
            }
            Err(ExchangeError::Cancelled(_)) => {}
            Err(ExchangeError::Reply(error)) => self.abort_response(send, &error, Reason::CANCEL),
            Err(ExchangeError::OverBudget) => send.send_reset(Reason::ENHANCE_YOUR_CALM),
            Err(ExchangeError::Upstream(error)) => {
                upstream.permit.record_end();
                self.record_broken(&error);
                match reset_reason(&error) {
                    Some(reason) => send.send_reset(reason),
                    None => self.abort_response(send, &upstream_error(&error), Reason::INTERNAL_ERROR),
                }
            }
        }
    }

    /// Ends a response that has begun: a gRPC call with the error's status, and any other with a reset.
    fn abort_response(&mut self, send: &mut SendStream<Bytes>, error: &ProxyError, reason: Reason) {
        if !self.is_grpc {
            return send.send_reset(reason);
        }
        self.dispatch.on_local_response(200, Some(error.grpc_status()), Some(error));
        // This fails only if the client is gone.
        let _ = send.send_trailers(error.to_grpc_trailers());
    }

    /// A server cancels a stream when the caller's deadline expires. That is no failure of the server.
    fn record_broken(&mut self, error: &h2::Error) {
        if !matches!(reset_reason(error), Some(Reason::CANCEL | Reason::NO_ERROR)) {
            self.dispatch.on_failure(AttemptFailure::Broken);
        }
    }

    fn record_grpc_status(&mut self, status: Option<u8>) {
        if let Some(status) = status.filter(|_| self.is_grpc) {
            self.dispatch.on_grpc_status(status);
        }
    }

    /// Ends a request that got no response.
    fn fail(&mut self, error: ExchangeError) {
        let error = match error {
            ExchangeError::Cancelled(_) => return,
            ExchangeError::OverBudget => return self.respond.send_reset(Reason::ENHANCE_YOUR_CALM),
            ExchangeError::Reply(error) if error.kind == ProxyErrorKind::ConnectionRefused => {
                return self.respond.send_reset(Reason::REFUSED_STREAM);
            }
            ExchangeError::Reply(error) => error,
            // The request was not processed, but is too large for a retry here. The client may send it again.
            ExchangeError::Upstream(error) if error.is_go_away() && error.is_remote() => {
                return self.respond.send_reset(Reason::REFUSED_STREAM);
            }
            ExchangeError::Upstream(error) => {
                self.record_broken(&error);
                match reset_reason(&error) {
                    Some(reason) => return self.respond.send_reset(reason),
                    None => upstream_error(&error),
                }
            }
        };
        self.send_local_response(&LocalResponse::Error(error), &[]);
    }

    fn send_planned_response(&mut self) {
        if let Some(RequestPlan { response: Some(response), response_edits, .. }) =
            self.plan.take().as_deref()
        {
            self.send_local_response(response, response_edits);
        }
    }

    fn send_local_response(&mut self, response: &LocalResponse, edits: &[HeaderEdit]) {
        let error = response.error();
        let (mut response, grpc_status) = response.to_http2(self.is_grpc);
        edit_header_map(response.headers_mut(), edits);
        self.dispatch.on_local_response(response.status().as_u16(), grpc_status, error);
        // This fails only if the client is gone.
        let _ = self.respond.send_response(response, true);
    }

    /// Passes a client's reset on with its code. In all other cases, dropping the stream cancels it.
    fn cancel(&self, upstream: &mut UpstreamRequest, error: ExchangeError) -> ExchangeError {
        if let ExchangeError::Cancelled(reason) = error {
            upstream.send.send_reset(reason);
            self.cancellations.record_cancelled();
        }
        error
    }
}
