//! Forwards one HTTP/2 request and its response. A reset is passed on with its error code.

mod local_response;
mod response;
mod to_http1;

use super::ClientConnection;
use super::body::{BodyError, BodyForwarder, discard_body};
use super::edit::{RequestView, check_host, edit_request};
use super::go_away::GoAwayReason;
use super::grpc_retry;
use super::reachability::has_channel_state;
use crate::attempt::is_cancellation;
use crate::boxed_future::boxed_future;
use crate::budget::{self, Purpose, Reservation};
use crate::client_pools::{PendingCheckout, head_size};
use crate::codec::ParseError;
use crate::codec::translate::{check_request, content_length, set_scheme};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::{AttemptFailure, RequestEvent};
use crate::filter::{FilterAction, RequestFilter};
use crate::grpc::{grpc_status, is_grpc};
use crate::identity_header::remove_forged;
use crate::limits::PeerBucket;
use crate::plan::LazyPlan;
use crate::pool::http1::PoolClient;
use crate::pool::http2::{CheckoutError, StreamPermit};
use crate::proxy_status::ProxyStatus;
use crate::repair::carrier;
use crate::selector::{EndpointSelector, UpstreamProtocol};
use crate::steps::{self, FilterRun, or_timeout, report};
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, TRAILER};
use http::{Method, Request, Response};
use sealane_balance::retry::{
    Pushback, RetryAction, RetryLimits, RetryState, RetryTrigger, decide_request_retry,
};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
pub(super) use to_http1::is_websocket;
use tokio::time::Instant;

/// Why a request ends without the application's complete response.
enum ExchangeError {
    /// The client reset the stream, or its connection ended.
    Cancelled(Reason),
    /// The application reset the stream, or its connection ended.
    Upstream(h2::Error),
    /// The proxy's memory budget is exhausted.
    OverBudget,
    /// A filter no longer allows the stream.
    Revoked,
    /// The proxy answers with its own error.
    Reply(ProxyError),
    /// The gRPC call reached no application, and its destination has no server.
    Unreachable(ProxyError),
}

impl From<ProxyError> for ExchangeError {
    fn from(error: ProxyError) -> Self {
        ExchangeError::Reply(error)
    }
}

struct Exchange<'a, F, D> {
    client: &'a ClientConnection<'a>,
    /// The request's head, until the response begins. The HTTP/2 library consumes a clone for each attempt.
    head: Request<()>,
    filters: F,
    dispatch: D,
    plan: LazyPlan,
    respond: SendResponse<Bytes>,
    request_body: BodyForwarder,
    is_grpc: bool,
    /// When the `grpc-timeout` of the call expires.
    deadline: Option<Instant>,
    /// Whether the request has had its default repetition.
    is_repeated: bool,
    /// How many attempts an application may have processed.
    deliveries: u32,
    /// Whether a running application has refused an attempt.
    is_refused: bool,
}

/// How an exchange has ended for the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExchangeEnd {
    /// The response has ended.
    Answered,
    /// There is no whole response. The stream must be dropped at once, which resets it.
    Aborted,
}

/// The stream to the application.
struct UpstreamRequest {
    send: SendStream<Bytes>,
    /// Whether the application has stopped reading the request. Its response may still be complete.
    is_stopped: bool,
    permit: StreamPermit,
}

/// Forwards a request, with retries, and then its response.
///
/// This is no `async fn`, because its future would store the arguments a second time.
pub(super) fn forward<'a, D: Dispatch>(
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    client: &'a ClientConnection<'a>,
    filters: impl RequestFilter<D>,
    dispatch: D,
) -> impl Future<Output = ()> {
    let (head, body) = request.into_parts();
    let mut exchange = Exchange {
        client,
        is_grpc: is_grpc(&head.headers),
        head: Request::from_parts(head, ()),
        filters,
        dispatch,
        plan: LazyPlan::default(),
        respond,
        request_body: BodyForwarder::request(body),
        is_repeated: false,
        deliveries: 0,
        is_refused: false,
        deadline: None,
    };
    carrier::prepare_request(&mut exchange.head);
    if client.edge_id.is_some() && is_websocket(&exchange.head) {
        // Routes and access rules see the method that the backend gets.
        *exchange.head.method_mut() = Method::GET;
    }
    // `FuturesUnordered` would copy an unboxed future three times.
    boxed_future(|| async move {
        let end = exchange.run().await;
        if end == ExchangeEnd::Answered && exchange.must_linger() {
            let lingering = Box::pin(exchange.linger());
            lingering.await;
        }
    })
}

fn request_error(error: BodyError) -> ExchangeError {
    match error {
        BodyError::Limit(error) => ExchangeError::Reply(error),
        BodyError::Receive(error) => ExchangeError::Cancelled(reset_reason(&error).unwrap_or(Reason::CANCEL)),
        BodyError::Send => ExchangeError::Cancelled(Reason::CANCEL),
        BodyError::OverBudget => ExchangeError::OverBudget,
    }
}

fn cancelled(reset: Result<Reason, h2::Error>) -> ExchangeError {
    ExchangeError::Cancelled(reset.unwrap_or(Reason::CANCEL))
}

/// The code with which the peer reset the stream, if it did.
pub(super) fn reset_reason(error: &h2::Error) -> Option<Reason> {
    error.reason().filter(|_| error.is_reset() && error.is_remote())
}

/// Fails if the application has ended its connection because of a head above its limit. A retry would end another one.
fn check_head_limit(error: &h2::Error, head_bytes: usize, limit: usize) -> Result<(), ProxyError> {
    if head_bytes <= limit || error.is_reset() || error.reason() == Some(Reason::NO_ERROR) {
        return Ok(());
    }
    let details =
        format!("the application closed the connection after a head above its limit of {limit} bytes");
    Err(ProxyError::new(ProxyErrorKind::HeadTooLarge, &details))
}

/// Reports a failed upstream stream.
pub(super) fn report_broken(dispatch: &mut impl Dispatch, error: &h2::Error) {
    if !reset_reason(error).is_some_and(is_cancellation) {
        report(dispatch, RequestEvent::Failed(AttemptFailure::Broken));
    }
}

/// The proxy's error for an upstream stream that ended without a reset by the application.
pub(super) fn upstream_error(error: &h2::Error) -> ProxyError {
    let kind =
        if error.is_library() { ProxyErrorKind::BadResponse } else { ProxyErrorKind::ConnectionTerminated };
    ProxyError::new(kind, &format!("the stream to the application failed: {error}"))
}

impl<F: RequestFilter<D>, D: Dispatch> Exchange<'_, F, D> {
    /// Handles the request until its response has ended.
    async fn run(&mut self) -> ExchangeEnd {
        let client = self.client;
        match self.run_filters().await {
            Ok(FilterAction::Continue) => {}
            Ok(FilterAction::Respond(response)) => {
                return Box::pin(self.send_local_response(response)).await;
            }
            Err(error) => return self.fail(error),
        }
        let mut _buffered = None;
        if let Some(id) = client.edge_id {
            if let Some(max_bytes) = self.plan.buffer_body_bytes().filter(|_| self.lacks_length()) {
                match Box::pin(self.buffer_body(max_bytes)).await {
                    Ok(reservation) => _buffered = Some(reservation),
                    Err(error) => return self.fail(error),
                }
            }
            if self.dispatch.selector().upstream_protocol() == UpstreamProtocol::Http1
                || is_websocket(&self.head)
            {
                let forwarded = boxed_future(|| self.forward_to_http1(PoolClient::sharing(id))).await;
                return forwarded.map_or_else(|error| self.fail(error), |()| ExchangeEnd::Answered);
            }
            if let Err(error) = self.apply_edge_limits() {
                return self.fail(ProxyError::invalid_request(error).into());
            }
            set_scheme(&mut self.head, self.dispatch.selector().has_tls_backend());
        }
        if let Err(error) = self.apply_plan() {
            return self.fail(error.into());
        }
        let mut response = match self.send_request().await {
            Ok((upstream, response)) => self.begin_response(upstream, response),
            Err(error) => return self.fail(error),
        };
        let Some(open) = &mut response else { return ExchangeEnd::Aborted };
        let forwarded = poll_fn(|cx| self.poll_response(open, cx)).await;
        let end = if forwarded.is_ok() { ExchangeEnd::Answered } else { ExchangeEnd::Aborted };
        let abort = self.end_response(open, forwarded);
        // Box the future, so that the requests that do not need it stay small.
        let Some(aborting) =
            abort.and_then(|abort| Some(Box::pin(response.take()?.abort(abort, client, &mut self.dispatch))))
        else {
            return end;
        };
        aborting.await;
        end
    }

    /// Whether a public client still uploads after its response. curl 7 loses a response that `RST_STREAM(NO_ERROR)` follows at
    /// once. gRPC clients expect that reset.
    fn must_linger(&self) -> bool {
        self.client.edge_id.is_some() && !self.is_grpc && !self.request_body.is_received()
    }

    /// Ends the exchange, and returns a future that discards the rest of the request's body.
    fn linger(self) -> impl Future<Output = ()> {
        let (rest, filters) = (self.request_body.into_unreceived(), self.filters);
        async move {
            discard_body(rest).await;
            // The filters count the stream as a request in flight.
            drop(filters);
        }
    }

    /// Runs the filters. While one waits, the head counts in the buffer budget.
    fn run_filters(&mut self) -> impl Future<Output = Result<FilterAction, ExchangeError>> {
        let (mut run, mut reservation) = (FilterRun::default(), None);
        poll_fn(move |cx| {
            let request = RequestView(&self.head);
            let action = run.poll(&mut self.filters, &request, &mut self.plan, &mut self.dispatch, cx);
            if action.is_pending() && !run.has_response() && reservation.is_none() {
                reservation = Some(self.reserve_head(head_size(&self.head))?);
            }
            self.or_cancelled(action, cx)
        })
    }

    /// Whether the request has a body without a declared length, and is no stream of messages.
    fn lacks_length(&self) -> bool {
        let is_stream = self.is_grpc || is_websocket(&self.head);
        !is_stream && !self.request_body.is_sent() && !self.head.headers().contains_key(CONTENT_LENGTH)
    }

    /// Receives the whole body, and declares its length. The reservation counts it in the buffer budget.
    async fn buffer_body(&mut self, max_bytes: u32) -> Result<Reservation, ExchangeError> {
        let (mut limits, mut reservation) =
            (self.plan.limits(self.client.limits), Reservation::new(self.peer()));
        limits.limit_body(max_bytes.into());
        self.request_body
            .limit(limits.max_body_bytes(), limits.body_timeout())
            .map_err(ProxyError::invalid_request)?;
        let length =
            poll_fn(|cx| self.request_body.poll_whole(&mut reservation, cx)).await.map_err(request_error)?;
        self.head.headers_mut().remove(TRAILER);
        self.head.headers_mut().insert(CONTENT_LENGTH, length.into());
        Ok(reservation)
    }

    /// Checks a public request to an HTTP/2 backend, and limits its body. A gRPC stream may pause for any time.
    fn apply_edge_limits(&mut self) -> Result<(), ParseError> {
        check_request(&self.head)?;
        let limits = self.plan.limits(self.client.limits);
        if content_length(self.head.headers())? > Some(limits.max_body_bytes()) {
            return Err(ParseError::BodyTooLarge(limits.max_body_bytes()));
        }
        self.request_body.limit(limits.max_body_bytes(), limits.body_timeout().filter(|_| !self.is_grpc))
    }

    /// Edits the head as the filters have planned, sets the identity header, and starts the mirrors' copies.
    fn apply_plan(&mut self) -> Result<(), ProxyError> {
        check_host(&self.head)?;
        remove_forged(self.head.headers_mut(), self.dispatch.protected_headers());
        if let Some(plan) = &self.plan.0 {
            edit_request(&mut self.head, plan)?;
            self.is_grpc = is_grpc(self.head.headers());
        }
        if let Some(identity) = self.dispatch.identity_header() {
            identity.replace_in(self.head.headers_mut());
        }
        if let Some(plan) = &mut self.plan.0 {
            self.request_body.set_mirrors(&self.head, std::mem::take(&mut plan.mirrors));
        }
        Ok(())
    }

    /// The request's share of the buffer budget.
    fn peer(&self) -> Option<PeerBucket> {
        self.dispatch.forwarded_peer().or(self.client.limits.peer)
    }

    fn reserve_head(&self, head_bytes: usize) -> Result<Reservation, ProxyError> {
        let mut reservation = Reservation::new(self.peer());
        if !reservation.try_cover(head_bytes, Purpose::Head) {
            return Err(budget::exhausted());
        }
        Ok(reservation)
    }

    /// Sends the request until an application answers with the head of a final response.
    async fn send_request(&mut self) -> Result<(UpstreamRequest, Response<RecvStream>), ExchangeError> {
        let head_bytes = head_size(&self.head);
        let _reservation = self.reserve_head(head_bytes)?;
        self.request_body.enable_replay(self.peer());
        if self.is_grpc {
            self.deadline = grpc_retry::deadline(self.head.headers());
        }
        let mut has_tried = false;
        loop {
            let is_retry = std::mem::replace(&mut has_tried, true);
            poll_fn(|cx| self.poll_ready(cx)).await?;
            let mut permit = match self.checkout(head_bytes).await {
                Ok(Some(permit)) => permit,
                Ok(None) => continue,
                Err(error) if self.retries_checkout(&error) => continue,
                Err(ExchangeError::Reply(error)) => return Err(self.classify_checkout_error(error).await),
                Err(error) => return Err(error),
            };
            if is_retry {
                self.update_grpc_timeout()?;
            }
            self.begin_delivery()?;
            let (mut response, send) = match permit.send(self.head.clone(), self.request_body.is_sent()) {
                Ok(opened) => opened,
                // The connection has ended or got GOAWAY, and nothing was sent.
                Err(error) if error.is_io() || error.is_go_away() => {
                    self.undo_delivery();
                    permit.retire_connection();
                    report(&mut self.dispatch, RequestEvent::Failed(AttemptFailure::Stale));
                    report(&mut self.dispatch, RequestEvent::Resent);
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
                or_timeout(head, &mut self.dispatch, cx)
            });
            let error = match head.await {
                Ok(response) => {
                    let is_over = self.request_body.is_sent();
                    if !self.retries_response(&response) {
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
            check_head_limit(&error, head_bytes, upstream.permit.max_head_bytes())?;
            if !self.retries_failure(&error, &mut upstream.permit) {
                return Err(ExchangeError::Upstream(error));
            }
        }
    }

    /// Counts an attempt that an application may process. Fails if a GOAWAY has told the client to send the request again.
    fn begin_delivery(&mut self) -> Result<(), ExchangeError> {
        if !self.client.go_away.try_deliver(self.respond.stream_id().into()) {
            self.respond.send_reset(Reason::REFUSED_STREAM);
            return Err(ExchangeError::Cancelled(Reason::CANCEL));
        }
        self.deliveries += 1;
        Ok(())
    }

    /// Records that the application has not processed the last attempt.
    fn undo_delivery(&mut self) {
        self.deliveries -= 1;
        if self.deliveries == 0 {
            self.client.go_away.record_unprocessed(self.respond.stream_id().into());
        }
    }

    /// Whether this is an unprocessed call that its client sends again after a GOAWAY.
    fn is_repeated_by_client(&self) -> bool {
        self.deliveries == 0 && self.is_grpc && has_channel_state(self.head.headers())
    }

    /// Tells the client that the request was not processed, because the connection to its server has ended.
    fn refuse(&mut self) {
        if self.is_repeated_by_client() && self.client.edge_id.is_none() {
            self.client.go_away.send(GoAwayReason::ServerGone);
        }
        self.respond.send_reset(Reason::REFUSED_STREAM);
    }

    /// Decides whether a call that got no connection also ends the client's.
    async fn classify_checkout_error(&mut self, error: ProxyError) -> ExchangeError {
        let may_refuse = self.is_repeated_by_client() && !self.is_refused;
        match self.client.destination.filter(|_| may_refuse && error.kind.means_no_server()) {
            Some(to) if to.confirm_unreachable(&self.client.pools).await => ExchangeError::Unreachable(error),
            _ => ExchangeError::Reply(error),
        }
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Gives a retry the time that is left. Past the deadline, cancels the call as a gRPC server does.
    fn update_grpc_timeout(&mut self) -> Result<(), ExchangeError> {
        let Some(left) = self.time_left() else { return Ok(()) };
        if left.is_zero() {
            self.respond.send_reset(Reason::CANCEL);
            return Err(ExchangeError::Cancelled(Reason::CANCEL));
        }
        grpc_retry::set_timeout(self.head.headers_mut(), left);
        Ok(())
    }

    fn decide_retry(&self, trigger: RetryTrigger) -> RetryAction {
        let state = RetryState {
            is_replayable: self.request_body.is_replayable(),
            is_idempotent: self.head.method().is_idempotent(),
            is_repeated: self.is_repeated,
            ..RetryState::default()
        };
        decide_request_retry(trigger, state)
    }

    /// Returns whether another attempt follows, and rewinds the body for it.
    fn retries(&mut self, action: RetryAction, pushback: Option<Pushback>) -> bool {
        self.is_repeated |= action == RetryAction::Repeat;
        let limits = RetryLimits { time_left: self.time_left(), pushback };
        if !steps::retries(&mut self.dispatch, action, limits) {
            return false;
        }
        if self.is_grpc && matches!(action, RetryAction::AskPolicy(_)) {
            grpc_retry::count_attempt(self.head.headers_mut());
        }
        self.request_body.rewind()
    }

    fn retries_checkout(&mut self, error: &ExchangeError) -> bool {
        let ExchangeError::Reply(error) = error else { return false };
        let trigger = steps::fail_checkout(&mut self.dispatch, error);
        self.retries(self.decide_retry(trigger), None)
    }

    fn retries_response(&mut self, response: &Response<RecvStream>) -> bool {
        let (status, headers) = (response.status().as_u16(), response.headers());
        let grpc_status = if self.is_grpc { grpc_status(headers) } else { None };
        if let Some(error) = ProxyStatus::of_http2(headers, status, grpc_status)
            && steps::report_sidecar_error(&mut self.dispatch, error, status, grpc_status)
        {
            return false;
        }
        let pushback = grpc_status.and_then(|_| grpc_retry::pushback(headers));
        self.retries(self.decide_retry(RetryTrigger::Response { status, grpc_status }), pushback)
    }

    fn retries_timeout(&mut self, error: &ExchangeError) -> bool {
        let ExchangeError::Reply(error) = error else { return false };
        report(&mut self.dispatch, RequestEvent::Aborted(error));
        error.kind == ProxyErrorKind::Timeout
            && self.retries(self.decide_retry(RetryTrigger::NoResponse), None)
    }

    /// Ends an attempt whose stream failed before the response. Returns whether another follows.
    fn retries_failure(&mut self, error: &h2::Error, permit: &mut StreamPermit) -> bool {
        permit.record_end();
        if !error.is_reset() {
            permit.retire_connection();
        }
        let is_refused = reset_reason(error) == Some(Reason::REFUSED_STREAM);
        self.is_refused |= is_refused;
        let is_go_away = error.is_go_away() && error.is_remote();
        let trigger = if is_refused || is_go_away {
            self.undo_delivery();
            RetryTrigger::Unprocessed
        } else if error.is_io() && permit.is_reused && self.dispatch.selector().repeats_idempotent_http2() {
            RetryTrigger::ReusedConnectionLost
        } else {
            RetryTrigger::NoResponse
        };
        let action = self.decide_retry(trigger);
        if is_refused {
            let refusal = ProxyError::new(ProxyErrorKind::Unavailable, "the application refused the stream");
            report(&mut self.dispatch, RequestEvent::Failed(AttemptFailure::Refused(&refusal)));
        } else if is_go_away || action == RetryAction::Repeat {
            report(&mut self.dispatch, RequestEvent::Failed(AttemptFailure::Stale));
        } else {
            report_broken(&mut self.dispatch, error);
        }
        self.retries(action, None)
    }

    /// While a step waits: queues the request's body, and fails if the client cancels the request.
    fn or_cancelled<T>(
        &mut self,
        polled: Poll<Result<T, ProxyError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, ExchangeError>> {
        if polled.is_ready() {
            return polled.map_err(ExchangeError::Reply);
        }
        self.request_body.poll_blocked(&self.dispatch, cx).map_err(request_error)?;
        self.respond.poll_reset(cx).map(|reset| Err(cancelled(reset)))
    }

    /// Ready when the next attempt may begin.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        let ready = steps::poll_ready(&mut self.dispatch, cx);
        self.or_cancelled(ready, cx)
    }

    /// Picks an endpoint, and reserves a stream to it; `None` if the endpoint failed.
    async fn checkout(&mut self, head_bytes: usize) -> Result<Option<StreamPermit>, ExchangeError> {
        let picked = steps::pick(&mut self.dispatch)?;
        let mut pending = PendingCheckout::default();
        let checkout = poll_fn(|cx| {
            // A stream that is already reset never reaches the application.
            if let Poll::Ready(reset) = self.respond.poll_reset(cx) {
                return Poll::Ready(Err(cancelled(reset)));
            }
            let checkout = self.client.pools.poll_checkout_for_head(
                head_bytes,
                self.dispatch.selector(),
                &picked,
                &mut pending,
                cx,
            );
            if checkout.is_pending() {
                self.request_body.poll_blocked(&self.dispatch, cx).map_err(request_error)?;
            }
            or_timeout(checkout.map(Ok), &mut self.dispatch, cx)
        });
        match checkout.await? {
            Ok(permit) => return Ok(Some(permit)),
            Err(CheckoutError::Final(error)) => return Err(ExchangeError::Reply(error)),
            Err(CheckoutError::Refused(error)) => {
                report(&mut self.dispatch, RequestEvent::Failed(AttemptFailure::Refused(&error)));
                report(&mut self.dispatch, RequestEvent::Resent);
            }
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
        self.check_revoked(upstream, cx)?;
        if self.poll_request_body(upstream, cx)?.is_ready() {
            report(&mut self.dispatch, RequestEvent::Sent { round_trip: upstream.permit.round_trip() });
        }
        while let Some(interim) = ready!(response.poll_informational(cx)) {
            let interim = interim.map_err(ExchangeError::Upstream)?;
            self.respond.send_informational(interim).map_err(|error| cancelled(Err(error)))?;
        }
        Pin::new(response).poll(cx).map_err(ExchangeError::Upstream)
    }

    /// Fails if a filter has revoked the stream, and resets it at the application. Call it before data is forwarded.
    fn check_revoked(
        &mut self,
        upstream: &mut UpstreamRequest,
        cx: &mut Context<'_>,
    ) -> Result<(), ExchangeError> {
        if self.filters.poll_revoked(cx).is_pending() {
            return Ok(());
        }
        upstream.send.send_reset(Reason::CANCEL);
        Err(ExchangeError::Revoked)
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

    /// Ends a request that got no response.
    fn fail(&mut self, error: ExchangeError) -> ExchangeEnd {
        match error {
            ExchangeError::Cancelled(_) => {}
            ExchangeError::Revoked => self.respond.send_reset(Reason::CANCEL),
            ExchangeError::OverBudget => {
                report(&mut self.dispatch, RequestEvent::Aborted(&budget::exhausted()));
                self.respond.send_reset(Reason::ENHANCE_YOUR_CALM);
            }
            ExchangeError::Reply(error)
                if error.kind == ProxyErrorKind::ConnectionRefused && self.client.edge_id.is_none() =>
            {
                self.refuse();
            }
            ExchangeError::Reply(error) => return self.send_error(error),
            ExchangeError::Unreachable(error) => {
                report(&mut self.dispatch, RequestEvent::grpc_error(&error));
                self.refuse();
            }
            // The request was not processed, but is too large for a retry here. The client may send it again.
            ExchangeError::Upstream(error) if error.is_go_away() && error.is_remote() => {
                self.refuse();
            }
            ExchangeError::Upstream(error) => match reset_reason(&error) {
                Some(reason) => self.respond.send_reset(reason),
                None => return self.send_error(upstream_error(&error)),
            },
        }
        ExchangeEnd::Aborted
    }

    /// Passes a client's reset on with its code. In all other cases, dropping the stream cancels it.
    fn cancel(&mut self, upstream: &mut UpstreamRequest, error: ExchangeError) -> ExchangeError {
        if let ExchangeError::Cancelled(reason) = error {
            upstream.send.send_reset(reason);
            if upstream.permit.is_unresponsive() {
                report(&mut self.dispatch, RequestEvent::Failed(AttemptFailure::Unresponsive));
            }
        }
        error
    }
}
