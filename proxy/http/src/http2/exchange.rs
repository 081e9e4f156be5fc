//! Forwards one HTTP/2 request and its response. A reset is passed on with its error code.

use super::body::{BodyError, BodyForwarder};
use crate::dispatch::{AttemptFailure, Dispatch};
use crate::error::{ProxyError, ProxyErrorKind};
use crate::limits::Limits;
use crate::pool::CheckoutError;
use crate::pool::http2::StreamPermit;
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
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
    dispatch: D,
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

/// Forwards a request, with retries, and then its response.
pub(super) async fn forward(
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    limits: &Limits,
    dispatch: impl Dispatch,
) {
    let (head, body) = request.into_parts();
    let is_grpc =
        head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    let mut exchange =
        Exchange { limits, dispatch, respond, request_body: BodyForwarder::new(body, true), is_grpc };
    match exchange.send_request(head).await {
        Ok((upstream, response)) => exchange.forward_response(upstream, response).await,
        Err(error) => exchange.fail(error),
    }
}

fn grpc_status(headers: &HeaderMap) -> Option<u8> {
    headers.get("grpc-status")?.to_str().ok()?.parse().ok()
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
    async fn send_request(
        &mut self,
        head: Parts,
    ) -> Result<(UpstreamRequest, Response<RecvStream>), ExchangeError> {
        let mut is_repeated = false;
        loop {
            let Some(permit) = self.checkout().await? else { continue };
            let is_reused = permit.is_reused;
            let request = Request::from_parts(head.clone(), ());
            let (mut response, send) = match permit.send(request, self.request_body.is_sent()) {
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
            let error = match poll_fn(|cx| self.poll_response_head(&mut upstream, &mut response, cx)).await {
                Ok(response) => return Ok((upstream, response)),
                Err(ExchangeError::Upstream(error)) => error,
                Err(error) => return Err(upstream.cancel(error)),
            };
            let is_refused = reset_reason(&error) == Some(Reason::REFUSED_STREAM);
            let is_unprocessed = is_refused || error.is_go_away() && error.is_remote();
            let may_repeat = error.is_io() && is_reused && head.method.is_idempotent() && !is_repeated;
            if !error.is_reset() {
                upstream.permit.retire_connection();
            }
            if !(is_unprocessed || may_repeat) || !self.request_body.rewind() {
                return Err(ExchangeError::Upstream(error));
            }
            if is_refused {
                let refusal =
                    ProxyError::new(ProxyErrorKind::Unavailable, "the application refused the stream");
                self.dispatch.on_failure(AttemptFailure::Refused(refusal));
            }
            is_repeated |= may_repeat;
        }
    }

    /// Picks an endpoint, and reserves a stream to it; `None` if the endpoint failed.
    async fn checkout(&mut self) -> Result<Option<StreamPermit>, ExchangeError> {
        let (pool, endpoint) = self.dispatch.pick().map_err(ExchangeError::Reply)?;
        let dispatch = &mut self.dispatch;
        let checkout = tokio::select! {
            biased;
            // A stream that is already reset never reaches the application.
            reset = poll_fn(|cx| self.respond.poll_reset(cx)) => return Err(cancelled(reset)),
            checkout = pool.checkout_http2(self.limits, move || dispatch.connect(&endpoint)) => checkout,
        };
        match checkout {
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
        if upstream.is_stopped || self.request_body.is_sent() {
            return Poll::Ready(Ok(()));
        }
        match self.request_body.poll(&mut upstream.send, &self.dispatch, cx) {
            Poll::Ready(Ok(())) => return Poll::Ready(Ok(())),
            Poll::Ready(Err(BodyError::Receive(error))) => {
                return Poll::Ready(Err(ExchangeError::Cancelled(
                    reset_reason(&error).unwrap_or(Reason::CANCEL),
                )));
            }
            Poll::Ready(Err(BodyError::OverBudget)) => return Poll::Ready(Err(ExchangeError::OverBudget)),
            Poll::Ready(Err(BodyError::Send)) => {}
            Poll::Pending => drop(ready!(upstream.send.poll_reset(cx))),
        }
        upstream.is_stopped = true;
        Poll::Ready(Ok(()))
    }

    async fn forward_response(&mut self, mut upstream: UpstreamRequest, response: Response<RecvStream>) {
        self.request_body.disable_replay();
        let (head, body) = response.into_parts();
        self.dispatch.on_response(head.status.as_u16());
        self.record_grpc_status(Some(&head.headers));
        let mut body = BodyForwarder::new(body, false);
        let Ok(mut send) = self.respond.send_response(Response::from_parts(head, ()), body.is_sent()) else {
            return;
        };
        let forwarded = poll_fn(|cx| {
            let is_complete = body.is_sent()
                || match body.poll(&mut send, &self.dispatch, cx) {
                    Poll::Pending => false,
                    Poll::Ready(Ok(())) => true,
                    Poll::Ready(Err(BodyError::Receive(error))) => {
                        return Poll::Ready(Err(ExchangeError::Upstream(error)));
                    }
                    Poll::Ready(Err(BodyError::Send)) => {
                        return Poll::Ready(Err(ExchangeError::Cancelled(Reason::CANCEL)));
                    }
                    Poll::Ready(Err(BodyError::OverBudget)) => {
                        return Poll::Ready(Err(ExchangeError::OverBudget));
                    }
                };
            // If the client is still sending at the end, dropping the stream resets it with NO_ERROR, after the response.
            if self.poll_request_body(&mut upstream, cx)?.is_ready() && is_complete {
                return Poll::Ready(Ok(()));
            }
            send.poll_reset(cx).map(|reset| Err(cancelled(reset)))
        });
        let forwarded = forwarded.await;
        self.record_grpc_status(body.trailers());
        match forwarded.map_err(|error| upstream.cancel(error)) {
            Ok(()) | Err(ExchangeError::Cancelled(_) | ExchangeError::Reply(_)) => {}
            Err(ExchangeError::OverBudget) => send.send_reset(Reason::ENHANCE_YOUR_CALM),
            Err(ExchangeError::Upstream(error)) => {
                self.record_broken(&error);
                match reset_reason(&error) {
                    Some(reason) => send.send_reset(reason),
                    None if self.is_grpc => {
                        let error = upstream_error(&error);
                        self.dispatch.on_proxy_error(200, Some(error.grpc_status()));
                        // This fails only if the client is gone.
                        let _ = send.send_trailers(error.to_grpc_trailers());
                    }
                    None => send.send_reset(Reason::INTERNAL_ERROR),
                }
            }
        }
    }

    /// A server cancels a stream when the caller's deadline expires. That is no failure of the server.
    fn record_broken(&mut self, error: &h2::Error) {
        if !matches!(reset_reason(error), Some(Reason::CANCEL | Reason::NO_ERROR)) {
            self.dispatch.on_failure(AttemptFailure::Broken);
        }
    }

    fn record_grpc_status(&mut self, headers: Option<&HeaderMap>) {
        if let Some(status) = headers.filter(|_| self.is_grpc).and_then(grpc_status) {
            self.dispatch.on_grpc_status(status);
        }
    }

    /// Ends a request that got no response.
    fn fail(&mut self, error: ExchangeError) {
        let error = match error {
            ExchangeError::Cancelled(_) => return,
            ExchangeError::OverBudget => return self.respond.send_reset(Reason::ENHANCE_YOUR_CALM),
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
        let response = error.to_http2(self.is_grpc);
        self.dispatch.on_proxy_error(response.status().as_u16(), self.is_grpc.then(|| error.grpc_status()));
        // This fails only if the client is gone.
        let _ = self.respond.send_response(response, true);
    }
}

impl UpstreamRequest {
    /// Passes a client's reset on with its code. In all other cases, dropping the stream cancels it.
    fn cancel(&mut self, error: ExchangeError) -> ExchangeError {
        if let ExchangeError::Cancelled(reason) = error {
            self.send.send_reset(reason);
        }
        error
    }
}
