//! Forwards one HTTP/1 response with its interim responses, straight from the upstream's buffer.

use super::RequestView;
use super::edit::edit_head;
use super::may_end_head;
use super::request::RequestForwarder;
use crate::budget::{FREE_BYTES, Purpose, Reservation};
use crate::codec::{BodyFraming, BodyScanner, ConnectionHeaders, ParseError, ResponseHead, parse_response};
use crate::compression::Encoder;
use crate::dispatch::Dispatch;
use crate::event::RequestEvent;
use crate::plan::{HeaderEdit, hide_details};
use crate::proxy_status::ProxyStatus;
use crate::selector::EndpointSelector;
use crate::steps::{self, report};
use crate::stream::UpstreamStream;
use sealane_balance::retry::{RetryLimits, RetryState, RetryTrigger, decide_request_retry};
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Why a response cannot be forwarded.
pub(super) enum ResponseError {
    /// The upstream connection was closed early.
    Closed,
    /// The upstream connection broke.
    Broken,
    /// The response is not valid HTTP.
    Invalid(ParseError),
    /// The buffer budget has no room for the head.
    OverBudget,
    /// The client reset its connection.
    ClientGone,
    /// A route retries the request because of the response's status. The client has none of the response.
    Retried,
}

#[derive(Default)]
pub(super) struct ResponseForwarder {
    /// The start of a head that did not arrive in one piece.
    partial_head: Vec<u8>,
    reservation: Reservation,
    /// The final response.
    head: Option<(ResponseHead, BodyScanner)>,
    /// Bytes to write before the upstream's: a head that was assembled or rewritten, with the start of its body.
    output: Vec<u8>,
    /// How many bytes at the front of the upstream's buffer were scanned, and are still to be written.
    scanned: usize,
    closes_client: bool,
    is_pinned: bool,
    /// Whether the application sent `100 Continue`.
    has_continued: bool,
    declines_body: bool,
    /// Whether the final response began before the whole request was sent.
    is_early: bool,
    needs_half_close: bool,
    is_upgrade: bool,
    is_authorizer_refusal: bool,
    /// Whether the body has details that a public client must not see.
    discards_body: bool,
    encoder: Option<Box<Encoder>>,
    has_received_bytes: bool,
    has_upstream_closed: bool,
}

impl ResponseForwarder {
    /// With `closes_client`, the client's connection ends after the response. With `is_pinned`, it ends if the upstream's does.
    pub(super) fn new(closes_client: bool, is_pinned: bool) -> Self {
        ResponseForwarder { closes_client, is_pinned, ..ResponseForwarder::default() }
    }

    /// Ready when the whole response is written. If the final head is forwarded unchanged and in one piece, `on_head` gets it
    /// just before it is written.
    pub(super) fn poll<C: AsyncWrite + Unpin>(
        &mut self,
        upstream: &mut dyn UpstreamStream,
        client: &mut C,
        on_head: fn(&mut C, &ResponseHead),
        request: &RequestForwarder<'_>,
        dispatch: &mut impl Dispatch,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ResponseError>> {
        loop {
            if self.poll_write(upstream, client, cx)?.is_pending() {
                upstream.poll_blocked(cx);
                return Poll::Pending;
            }
            if self.has_upstream_closed || self.head.as_ref().is_some_and(|(_, body)| body.is_done()) {
                return Pin::new(client).poll_flush(cx).map_err(|_| ResponseError::ClientGone);
            }
            let Poll::Ready(bytes) = poll_received(upstream, cx)? else {
                // A TLS or session stream holds written bytes back until it is flushed.
                if self.has_received_bytes {
                    ready!(Pin::new(client).poll_flush(cx)).map_err(|_| ResponseError::ClientGone)?;
                }
                return Poll::Pending;
            };
            self.has_received_bytes |= !bytes.is_empty();
            match &mut self.head {
                Some((head, _)) if bytes.is_empty() && head.body == BodyFraming::UntilClose => {
                    self.has_upstream_closed = true;
                }
                _ if bytes.is_empty() => return Poll::Ready(Err(ResponseError::Closed)),
                Some((_, body)) if let Some(encoder) = &mut self.encoder => {
                    // The output is outside the buffer budget, so it takes only a part.
                    let (part, mut payload) = (&bytes[..bytes.len().min(FREE_BYTES)], Vec::new());
                    let scanned = body.decode(part, &mut payload).map_err(ResponseError::Invalid)?;
                    encoder.encode_chunk(&payload, body.is_done(), &mut self.output);
                    Pin::new(&mut *upstream).consume(scanned);
                }
                Some((_, body)) => self.scanned = body.scan(bytes).map_err(ResponseError::Invalid)?,
                None => {
                    let copied = self.read_head(bytes, request, dispatch).map_err(ResponseError::Invalid)?;
                    Pin::new(&mut *upstream).consume(copied);
                    if !self.reservation.try_cover(self.partial_head.len(), Purpose::Head) {
                        return Poll::Ready(Err(ResponseError::OverBudget));
                    }
                    let Some((ref head @ ResponseHead { status, .. }, _)) = self.head else { continue };
                    let trigger = RetryTrigger::Response { status, grpc_status: None };
                    let state = RetryState { is_pinned: self.is_pinned, ..request.retry_state() };
                    if !self.is_authorizer_refusal
                        && steps::retries(
                            dispatch,
                            decide_request_retry(trigger, state),
                            RetryLimits::default(),
                        )
                    {
                        Pin::new(upstream).consume(self.scanned);
                        return Poll::Ready(Err(ResponseError::Retried));
                    }
                    report(dispatch, RequestEvent::Response(status));
                    if self.output.is_empty() {
                        on_head(client, head);
                    }
                }
            }
        }
    }

    fn poll_write(
        &mut self,
        upstream: &mut dyn UpstreamStream,
        client: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ResponseError>> {
        while !self.output.is_empty() {
            let written = ready!(poll_write_some(client, &self.output, cx))?;
            self.output.drain(..written);
        }
        if self.discards_body {
            Pin::new(&mut *upstream).consume(std::mem::take(&mut self.scanned));
        }
        while self.scanned > 0 {
            let bytes = ready!(poll_received(upstream, cx))?;
            let written = ready!(poll_write_some(client, &bytes[..self.scanned.min(bytes.len())], cx))?;
            Pin::new(&mut *upstream).consume(written);
            self.scanned -= written;
        }
        Poll::Ready(Ok(()))
    }

    /// Takes the next bytes of a head. Returns how many of them it copied, which the upstream must consume.
    fn read_head(
        &mut self,
        bytes: &[u8],
        request: &RequestForwarder<'_>,
        dispatch: &mut impl Dispatch,
    ) -> Result<usize, ParseError> {
        let mut partial = std::mem::take(&mut self.partial_head);
        let earlier = partial.len();
        if earlier > 0 {
            partial.extend_from_slice(bytes);
        }
        let received = if earlier > 0 { &partial[..] } else { bytes };
        let may_be_complete = earlier == 0 || may_end_head(received, earlier, request.limits);
        let Some(head) = may_be_complete
            .then(|| parse_response(received, &request.head, request.limits))
            .transpose()?
            .flatten()
        else {
            self.partial_head = if earlier > 0 { partial } else { bytes.to_vec() };
            return Ok(bytes.len());
        };
        if head.status == 101 && !request.upgrade.allows(&received[..head.len]) {
            return Err(ParseError::Invalid("switch to a protocol that was not offered"));
        }
        self.is_upgrade = head.status == 101 || request.head.is_connect && (200..300).contains(&head.status);
        if head.status < 200 && !self.is_upgrade {
            if !request.head.is_http10 {
                self.output.extend_from_slice(&received[..head.len]);
            }
            self.has_continued |= head.status == 100;
            return Ok(head.len - earlier);
        }
        // After a final response instead of `100 Continue`, it is unknown whether the client will send its body.
        self.declines_body = request.awaits_continue() && !self.has_continued;
        self.closes_client |= self.declines_body;
        self.is_early = !request.is_sent();
        let keeps_upstream =
            head.keep_alive && !head.is_ambiguous && !self.is_early && request.keeps_upstream();
        self.closes_client |= self.is_pinned && !keeps_upstream;
        self.needs_half_close = request.head.close_header.is_some()
            && head.body == BodyFraming::UntilClose
            && !head.announces_close;
        let connection = self.decide_connection(&head, request);
        let mut body = BodyScanner::response(head.body, request.limits);
        let edits = self.plan_edits(&head, &received[..head.len], request, dispatch);
        let is_rewritten = connection != ConnectionHeaders::Keep || head.is_ambiguous || !edits.is_empty();
        let mut body_start = if self.encoder.is_some() { &[] } else { &received[head.len..] };
        if is_rewritten || earlier > 0 {
            // These bytes are copied, and wait outside the buffer budget if the client does not read.
            body_start = &body_start[..body_start.len().min(FREE_BYTES)];
        }
        let end = head.len + if body.is_done() { 0 } else { body.scan(body_start)? };
        let copied = if is_rewritten {
            head.rewrite(&received[..head.len], connection, &mut self.output);
            if !edits.is_empty() {
                edit_head(&std::mem::take(&mut self.output), &edits, &mut self.output);
            }
            if !self.discards_body {
                self.output.extend_from_slice(&received[head.len..end]);
            }
            end - earlier
        } else if earlier > 0 {
            self.output.extend_from_slice(&received[..end]);
            end - earlier
        } else {
            self.scanned = end;
            0
        };
        self.head = Some((head, body));
        Ok(copied)
    }

    /// The changes to the final head. They decide whether its body is discarded or compressed.
    fn plan_edits<'a>(
        &mut self,
        head: &ResponseHead,
        bytes: &[u8],
        request: &'a RequestForwarder<'_>,
        dispatch: &mut impl Dispatch,
    ) -> Cow<'a, [HeaderEdit]> {
        let sidecar_error = ProxyStatus::of_http1(head.status, bytes);
        self.is_authorizer_refusal = sidecar_error
            .is_some_and(|error| steps::report_sidecar_error(dispatch, error, head.status, None));
        let mut edits = Cow::Borrowed(request.response_edits());
        if let Some(edit) = dispatch.selector().response_edit(head.status) {
            edits.to_mut().push(edit);
        }
        if let Some(error) = sidecar_error.filter(|_| request.limits.edge.is_some()) {
            self.discards_body = error.is_repeated_in(head.body);
            edits.to_mut().extend(hide_details(error));
            edits.to_mut().extend(self.discards_body.then(|| HeaderEdit::set("Content-Length", "0")));
        } else if let Some(compression) = request.plan.and_then(|plan| plan.compression.as_deref())
            && matches!(head.body, BodyFraming::Length(1..) | BodyFraming::Chunked)
            && !(head.is_http10 || request.head.is_http10)
        {
            let mut edited = Vec::new();
            edit_head(bytes, &edits, &mut edited);
            let view = RequestView::new(&edited);
            self.encoder = compression.begin(head.status, |name| view.header(name), edits.to_mut());
            edits
                .to_mut()
                .extend(self.encoder.as_ref().map(|_| HeaderEdit::set("Transfer-Encoding", "chunked")));
        }
        edits
    }

    /// Decides whether the client's connection closes after the final response, and what the response must say for that.
    fn decide_connection(
        &mut self,
        head: &ResponseHead,
        request: &RequestForwarder<'_>,
    ) -> ConnectionHeaders {
        if self.is_upgrade {
            return ConnectionHeaders::Keep;
        }
        if head.keep_alive {
            // An HTTP/1.1 client may reuse its connection unless the response confirms the close.
            let expects_keep_alive = request.head.keep_alive || !request.head.is_http10;
            return if self.closes_client && expects_keep_alive {
                ConnectionHeaders::Close
            } else {
                ConnectionHeaders::Keep
            };
        }
        // One pod's close need not end a connection whose requests go to many pods.
        self.closes_client |= head.is_http10
            || request.head.is_http10
            || head.body == BodyFraming::UntilClose
            || head.pins_connection
            || self.is_early;
        if self.closes_client { ConnectionHeaders::Keep } else { ConnectionHeaders::Remove }
    }

    pub(super) fn has_received_bytes(&self) -> bool {
        self.has_received_bytes
    }

    /// Whether the client may have received a part of the final response.
    pub(super) fn has_begun(&self) -> bool {
        self.head.is_some() || !self.output.is_empty()
    }

    /// Whether the whole final response was read.
    pub(super) fn is_received(&self) -> bool {
        self.head.as_ref().is_some_and(|(_, body)| body.is_done())
    }

    pub(super) fn is_upgrade(&self) -> bool {
        self.is_upgrade
    }

    /// Whether the application answered a client that waits for `100 Continue` without it.
    pub(super) fn declines_body(&self) -> bool {
        self.declines_body
    }

    /// Whether the response ends only with a close that the application may have left to the removed `Connection: close`.
    pub(super) fn needs_half_close(&self) -> bool {
        self.needs_half_close
    }

    pub(super) fn status(&self) -> Option<u16> {
        self.head.as_ref().map(|(head, _)| head.status)
    }

    pub(super) fn announces_close(&self) -> bool {
        self.head.as_ref().is_some_and(|(head, _)| head.announces_close)
    }

    pub(super) fn keeps_client(&self) -> bool {
        !self.closes_client
    }

    /// After an early response, a faulty server may read the rest of the body as a request, and answer the next client.
    pub(super) fn keeps_upstream(&self) -> bool {
        !self.is_early && self.head.as_ref().is_some_and(|(head, _)| head.keep_alive && !head.is_ambiguous)
    }
}

fn poll_received<'a>(
    upstream: &'a mut dyn UpstreamStream,
    cx: &mut Context<'_>,
) -> Poll<Result<&'a [u8], ResponseError>> {
    Pin::new(upstream).poll_fill_buf(cx).map_err(|_| ResponseError::Broken)
}

fn poll_write_some(
    client: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    cx: &mut Context<'_>,
) -> Poll<Result<usize, ResponseError>> {
    let written = ready!(Pin::new(client).poll_write(cx, bytes));
    Poll::Ready(written.ok().filter(|written| *written > 0).ok_or(ResponseError::ClientGone))
}
