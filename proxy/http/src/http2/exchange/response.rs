//! The second half of an exchange: from the head of the final response to its end.

use super::{
    Exchange, ExchangeError, UpstreamRequest, cancelled, is_grpc, report_broken, reset_reason, upstream_error,
};
use crate::budget;
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::RequestEvent;
use crate::filter::RequestFilter;
use crate::grpc::grpc_status;
use crate::http2::ClientConnection;
use crate::http2::body::{BodyError, BodyForwarder};
use crate::idle::IdleTimer;
use crate::plan::{edit_header_map, edit_response_header_map, hide_details};
use crate::proxy_status::ProxyStatus;
use crate::repair::carrier;
use crate::selector::EndpointSelector;
use crate::steps::{or_timeout, report};
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderValue, Method, Request, Response};
use sealane_route::matches::join_header_lines;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How long a reset waits for the client to take the data that came before it.
const RESET_DELAY: Duration = Duration::from_secs(1);
/// How long it waits if the HTTP/2 library already has all of that data.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(10);

/// A response whose head was sent to the client.
pub(super) struct OpenResponse {
    body: BodyForwarder,
    send: SendStream<Bytes>,
    upstream: UpstreamRequest,
    /// Runs while data waits for the window of a public client.
    unread: IdleTimer,
}

/// How a response that is cut short ends, after the data that has arrived.
pub(super) enum Abort {
    GrpcStatus(ProxyError),
    Reset(Reason),
}

/// The last data of a stream. The HTTP/2 library drops it when it has written it, and so all that the stream sent before.
pub(super) struct LastData {
    pub(super) data: Bytes,
    pub(super) _on_drop: oneshot::Sender<()>,
}

impl AsRef<[u8]> for LastData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl OpenResponse {
    /// Cancels the stream to the application, and sends the rest of the response as the client reads it.
    pub(super) async fn abort(
        self,
        abort: Abort,
        client: &ClientConnection<'_>,
        dispatch: &mut impl Dispatch,
    ) {
        let OpenResponse { mut body, mut send, mut upstream, .. } = self;
        upstream.send.send_reset(Reason::CANCEL);
        drop(upstream);
        let sending = &mut send;
        match abort {
            Abort::GrpcStatus(error) => {
                body.end_with(error.for_client(&client.limits).to_grpc_trailers());
                // A client that does not read must not keep a request in flight after its timeout.
                let limit = if error.kind == ProxyErrorKind::Timeout {
                    RESET_DELAY
                } else {
                    client.limits.body_timeout().unwrap_or(Duration::MAX)
                };
                let rest = poll_fn(move |cx| {
                    client.pools.record_data_to_client();
                    body.poll(sending, dispatch, cx)
                });
                match timeout(limit, rest).await {
                    Ok(Err(BodyError::OverBudget)) => send.send_reset(Reason::ENHANCE_YOUR_CALM),
                    Ok(_) => {}
                    Err(_) => send.send_reset(Reason::CANCEL),
                }
            }
            Abort::Reset(reason) => {
                // A reset makes the library discard the stream's unwritten frames, including its head.
                let (_on_drop, written) = oneshot::channel();
                let rest = Bytes::from_owner(LastData { data: body.take_sendable(), _on_drop });
                if rest.is_empty() {
                    // Clients end a connection after a number of empty DATA frames.
                    sleep(FLUSH_DELAY).await;
                } else if sending.send_data(rest, false).is_ok() {
                    let _ = timeout(RESET_DELAY, written).await;
                }
                send.send_reset(reason);
            }
        }
    }
}

impl<F: RequestFilter<D>, D: Dispatch> Exchange<'_, F, D> {
    /// Sends the response's head; `None` if the client is gone.
    pub(super) fn begin_response(
        &mut self,
        upstream: UpstreamRequest,
        response: Response<RecvStream>,
    ) -> Option<OpenResponse> {
        let has_body = !response.body().is_end_stream()
            && self.head.method() != Method::HEAD
            && !carrier::has_no_body(response.status());
        self.head = Request::default();
        self.request_body.disable_replay();
        let (mut head, body) = response.into_parts();
        carrier::restore_response(&mut head);
        if self.client.limits.edge.is_some()
            && let Some(error) =
                ProxyStatus::of_http2(&head.headers, head.status.as_u16(), grpc_status(&head.headers))
        {
            let edits = hide_details(error);
            edit_header_map(&mut head.headers, &edits);
        }
        let mut encoder = None;
        if let Some(plan) = self.plan.0.take() {
            edit_response_header_map(head.status, &mut head.headers, &plan.response_edits);
            if let Some(compression) = plan.compression.filter(|_| has_body && !self.is_grpc) {
                let lines = |name: &str| {
                    join_header_lines(name, head.headers.get_all(name).iter().map(HeaderValue::as_bytes))
                };
                let mut edits = Vec::new();
                encoder = compression.begin(head.status.as_u16(), lines, &mut edits);
                edit_header_map(&mut head.headers, &edits);
            }
        }
        edit_header_map(
            &mut head.headers,
            self.dispatch.selector().response_edit(head.status.as_u16()).as_slice(),
        );
        report(&mut self.dispatch, RequestEvent::Response(head.status.as_u16()));
        self.record_grpc_status(grpc_status(&head.headers));
        upstream.permit.record_response();
        let mut body = BodyForwarder::response(body);
        body.compress(encoder);
        if upstream.permit.has_large_window() {
            body.exempt_from_budget();
        }
        if self.is_grpc && is_grpc(&head.headers) {
            body.hold_incomplete_messages(self.peer());
        }
        let send = self.respond.send_response(Response::from_parts(head, ()), body.is_sent()).ok()?;
        Some(OpenResponse { body, send, upstream, unread: IdleTimer::default() })
    }

    /// Ready when the response is complete, and the request is too or cannot be.
    pub(super) fn poll_response(
        &mut self,
        response: &mut OpenResponse,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ExchangeError>> {
        let OpenResponse { body, send, upstream, unread } = response;
        self.check_revoked(upstream, cx)?;
        let response_error = |error| match error {
            BodyError::Receive(error) => ExchangeError::Upstream(error),
            BodyError::Limit(error) => ExchangeError::Reply(error),
            BodyError::Send => ExchangeError::Cancelled(Reason::CANCEL),
            BodyError::OverBudget => ExchangeError::OverBudget,
        };
        let is_complete =
            body.is_sent() || body.poll(send, &self.dispatch, cx).map_err(response_error)?.is_ready();
        let progress = body.take_progress();
        if progress.has_sent {
            unread.reset();
            self.client.pools.record_data_to_client();
        }
        if body.sendable() > 0 && unread.poll_expired(self.client.limits.body_timeout(), cx).is_ready() {
            send.send_reset(Reason::CANCEL);
            return Poll::Ready(Err(ExchangeError::Cancelled(Reason::CANCEL)));
        }
        if progress.has_received {
            upstream.permit.record_response();
        }
        // If the client is still sending at the end, dropping the stream resets it with NO_ERROR, after the response.
        if self.poll_request_body(upstream, cx)?.is_ready() && is_complete {
            return Poll::Ready(Ok(()));
        }
        if upstream.is_stopped {
            // Some clients read the response only after their upload.
            self.request_body.discard_queue();
        }
        let reset = send.poll_reset(cx).map(|reset| Err(cancelled(reset)));
        or_timeout(reset, &mut self.dispatch, cx)
    }

    /// Reports the end of the response. Returns what is still to be sent.
    pub(super) fn end_response(
        &mut self,
        response: &mut OpenResponse,
        forwarded: Result<(), ExchangeError>,
    ) -> Option<Abort> {
        let OpenResponse { body, send, upstream, .. } = response;
        self.record_grpc_status(body.grpc_status());
        if body.is_sent() {
            report(&mut self.dispatch, RequestEvent::ResponseEnd);
        }
        match forwarded.map_err(|error| self.cancel(upstream, error)) {
            Ok(()) => upstream.permit.record_end(),
            Err(ExchangeError::Cancelled(_)) => {}
            Err(ExchangeError::Reply(error) | ExchangeError::Unreachable(error)) => {
                return Some(self.abort_with(error, Reason::CANCEL));
            }
            Err(ExchangeError::Revoked) => send.send_reset(Reason::CANCEL),
            Err(ExchangeError::OverBudget) => {
                report(&mut self.dispatch, RequestEvent::Aborted(&budget::exhausted()));
                send.send_reset(Reason::ENHANCE_YOUR_CALM);
            }
            Err(ExchangeError::Upstream(error)) => {
                upstream.permit.record_end();
                report_broken(&mut self.dispatch, &error);
                return Some(match reset_reason(&error) {
                    Some(reason) => Abort::Reset(reason),
                    None => self.abort_with(upstream_error(&error), Reason::INTERNAL_ERROR),
                });
            }
        }
        None
    }

    /// A gRPC call ends with the error's status, and any other response with a reset.
    fn abort_with(&mut self, error: ProxyError, reason: Reason) -> Abort {
        if self.is_grpc {
            report(&mut self.dispatch, RequestEvent::grpc_error(&error));
            Abort::GrpcStatus(error)
        } else {
            report(&mut self.dispatch, RequestEvent::Aborted(&error));
            Abort::Reset(reason)
        }
    }

    fn record_grpc_status(&mut self, status: Option<u8>) {
        if let Some(status) = status.filter(|_| self.is_grpc) {
            report(&mut self.dispatch, RequestEvent::GrpcStatus(status));
        }
    }
}
