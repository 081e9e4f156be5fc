//! Serves an HTTP/1 client connection, one request after the other. Each request may go to another endpoint.
//!
//! Messages are forwarded as their own bytes. [`steps`] has the order in which a request is handled.

mod buffer;
mod buffered_body;
mod client_probe;
mod edit;
mod request;
mod response;
pub(crate) mod subrequest;
mod to_http2;
mod translated;
mod upstreams;

use crate::boxed_future::boxed_future;
use crate::budget::{self, Purpose};
use crate::codec::{BodyFraming, BodyScanner, RequestHead, ResponseHead, parse_request};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::event::{AttemptFailure, RequestEvent};
use crate::filter::{FilterAction, NoFilters, RequestFilter};
use crate::idle::ClosePolicy;
use crate::limits::Limits;
use crate::mirror::MirrorReceiver;
use crate::plan::{HeaderEdit, LazyPlan, LocalResponse, RequestPlan};
use crate::pool::http1::{ClientId, PoolClient, PoolLease, ReuseScope};
use crate::refuse::{LINGER_TIMEOUT, reply_and_linger};
use crate::selector::{EndpointPin, EndpointSelector, UpstreamProtocol};
use crate::steps::{self, FilterRun, or_timeout, report};
use crate::stream::{UpstreamStream, close_gracefully, is_quiet};
use buffer::RequestBuffer;
use client_probe::ClientProbe;
pub(crate) use edit::RequestView;
use edit::encode_local_response;
use request::{RequestError, RequestForwarder};
use response::{ResponseError, ResponseForwarder};
use sealane_balance::retry::{RetryAction, RetryLimits, RetryState, RetryTrigger, decide_request_retry};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
pub(crate) use translated::forward_translated;
use upstreams::{ClientUpstreams, Upstream};

/// What to do with the client's connection at the end.
pub enum ConnectionEnd {
    /// Close it.
    Close,
    /// Reset it, so that a truncated response does not look complete.
    Reset,
    /// Relay it to this upstream as opaque TCP: the application has accepted an upgrade or a CONNECT.
    Upgrade(Box<dyn UpstreamStream>),
}

/// What follows a request.
enum AfterRequest {
    KeepAlive,
    /// Close, though the client may still be sending.
    Linger,
    /// Send the proxy's own error, and close.
    Reply(ProxyError),
    End(ConnectionEnd),
}

/// Why an exchange on one upstream connection failed.
enum ExchangeError {
    Request(RequestError),
    Response(ResponseError),
    Timeout(ProxyError),
}

struct ClientConnection<'a, C> {
    client: &'a mut C,
    limits: Limits,
    buffer: RequestBuffer,
    upstreams: ClientUpstreams,
    /// Whether a request has completed on this connection.
    is_reused: bool,
}

/// Serves a connection whose first bytes were already read. `filters` and `dispatch` are called for each request.
pub fn serve<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    client: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> impl Future<Output = ConnectionEnd> {
    let buffer = RequestBuffer::new(first_bytes, limits.peer);
    let upstreams = ClientUpstreams::new(PoolClient::new());
    serve_requests(
        ClientConnection { client, limits, buffer, upstreams, is_reused: false },
        (),
        filters,
        dispatch,
    )
}

/// Like [`serve`], but all requests use `upstream`, and the client's connection ends with it.
pub fn serve_pinned<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    client: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    upstream: Box<dyn UpstreamStream>,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> impl Future<Output = ConnectionEnd> {
    let buffer = RequestBuffer::new(first_bytes, limits.peer);
    let mut upstreams = ClientUpstreams::new(PoolClient::new());
    upstreams.pin(EndpointPin::default(), upstream);
    serve_requests(
        ClientConnection { client, limits, buffer, upstreams, is_reused: false },
        (),
        filters,
        dispatch,
    )
}

/// Like [`serve`], for a public client.
pub(crate) fn serve_edge<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    client: &mut C,
    first_bytes: Vec<u8>,
    limits: Limits,
    close: impl ClosePolicy,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> impl Future<Output = ConnectionEnd> {
    let buffer = RequestBuffer::new(first_bytes, limits.peer);
    let upstreams = ClientUpstreams::new(PoolClient::sharing(ClientId::next()));
    let connection = ClientConnection { client, limits, buffer, upstreams, is_reused: false };
    serve_requests(connection, close, filters, dispatch)
}

/// Forwards the copy of one request, and discards the response. Returns whether there was one.
pub(crate) async fn forward_mirror(
    copy: &MirrorReceiver,
    limits: Limits,
    mut dispatch: impl Dispatch,
) -> bool {
    let (client, buffer) =
        (&mut tokio::io::join(copy, tokio::io::sink()), RequestBuffer::new(Vec::new(), limits.peer));
    let upstreams = ClientUpstreams::new(PoolClient::for_proxy());
    let mut connection = ClientConnection { client, limits, buffer, upstreams, is_reused: false };
    let Ok(Some(head)) = connection.read_head(&mut ()).await else { return false };
    let after = connection.forward(head, NoFilters, &mut LazyPlan::default(), &mut dispatch).await;
    matches!(after, AfterRequest::KeepAlive | AfterRequest::End(ConnectionEnd::Close))
}

async fn serve_requests<C: AsyncRead + AsyncWrite + Unpin, F: RequestFilter<D>, D: Dispatch>(
    mut connection: ClientConnection<'_, C>,
    mut close: impl ClosePolicy,
    filters: impl Fn() -> F,
    dispatch: impl Fn() -> D,
) -> ConnectionEnd {
    let edge_limits = connection.limits.edge;
    let end = loop {
        // The plan of the last request may have lowered them.
        connection.limits.edge = edge_limits;
        let Some(head) = connection.read_head(&mut close).await.transpose() else {
            break ConnectionEnd::Close;
        };
        let (mut dispatch, is_head) = (dispatch(), head.as_ref().is_ok_and(|head| head.is_head));
        let mut plan = LazyPlan::default();
        let after = match head {
            // Box the future, so that an idle connection does not keep its memory.
            Ok(head) => boxed_future(|| connection.forward(head, filters(), &mut plan, &mut dispatch)).await,
            Err(error) => AfterRequest::Reply(error),
        };
        let reply = match after {
            AfterRequest::KeepAlive => {
                connection.is_reused = true;
                continue;
            }
            AfterRequest::End(end) => break end,
            AfterRequest::Linger => Vec::new(),
            AfterRequest::Reply(error) => {
                let (status, grpc_status) = (error.status(), None);
                report(
                    &mut dispatch,
                    RequestEvent::LocalResponse { status, grpc_status, error: Some(&error) },
                );
                encode_local_response(
                    LocalResponse::Error(error).to_http1(true, &connection.limits),
                    plan.response_edits(),
                    is_head,
                )
            }
        };
        drop((plan, dispatch, connection.buffer));
        connection.upstreams.close();
        // The connection closes in any case, so errors and the timeout change nothing.
        let _ = Box::pin(timeout(LINGER_TIMEOUT, reply_and_linger(connection.client, &reply))).await;
        return ConnectionEnd::Close;
    };
    connection.upstreams.close();
    end
}

/// Whether the bytes from `from` on complete the empty line that ends a head. Parsing only then keeps the cost of a head
/// that arrives byte by byte linear.
pub(crate) fn may_end_head(bytes: &[u8], from: usize, limits: &Limits) -> bool {
    let tail = &bytes[from.saturating_sub(2)..];
    bytes.len() >= limits.max_head_bytes
        || tail.windows(2).any(|pair| pair == b"\n\n")
        || tail.windows(3).any(|triple| triple == b"\n\r\n")
}

impl<C: AsyncRead + AsyncWrite + Unpin> ClientConnection<'_, C> {
    /// Reads more bytes of a head; false if the connection, or its pinned upstream, has ended.
    async fn read_more(&mut self, close: &mut impl ClosePolicy) -> Result<bool, ProxyError> {
        if !self.buffer.make_room(Purpose::Head) {
            return Err(budget::exhausted());
        }
        let read = poll_fn(|cx| {
            if self.upstreams.poll_pinned_end(cx).is_ready() {
                return Poll::Ready(Ok(0));
            }
            match self.buffer.poll_read(self.client, cx) {
                Poll::Pending => close.poll_close(true, cx).map(|()| Ok(0)),
                read => read,
            }
        });
        Ok(matches!(read.await, Ok(1..)))
    }

    /// Reads the next request head; `None` if the client ends the connection first.
    async fn read_head(&mut self, close: &mut impl ClosePolicy) -> Result<Option<RequestHead>, ProxyError> {
        loop {
            // Some clients send an empty line after a body.
            let empty_lines =
                self.buffer.bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            self.buffer.bytes.drain(..empty_lines);
            if !self.buffer.bytes.is_empty() {
                break;
            }
            self.buffer.release(self.limits.peer);
            if !self.read_more(close).await? {
                return Ok(None);
            }
        }
        close.on_request();
        if let Some(head) =
            parse_request(&self.buffer.bytes, &self.limits).map_err(ProxyError::invalid_request)?
        {
            return Ok(Some(head));
        }
        Box::pin(timeout(self.limits.head_timeout(), self.read_rest_of_head())).await.unwrap_or_else(|_| {
            let seconds = self.limits.head_timeout().as_secs();
            let details = format!("the request head was not complete after {seconds} s");
            Err(ProxyError::new(ProxyErrorKind::HeadTimeout, &details))
        })
    }

    async fn read_rest_of_head(&mut self) -> Result<Option<RequestHead>, ProxyError> {
        loop {
            let parsed = self.buffer.bytes.len();
            if !self.read_more(&mut ()).await? {
                return Ok(None);
            }
            if may_end_head(&self.buffer.bytes, parsed, &self.limits)
                && let Some(head) =
                    parse_request(&self.buffer.bytes, &self.limits).map_err(ProxyError::invalid_request)?
            {
                return Ok(Some(head));
            }
        }
    }

    /// Runs the filters of one request, and then answers or forwards it.
    async fn forward<D: Dispatch>(
        &mut self,
        mut head: RequestHead,
        mut filters: impl RequestFilter<D>,
        plan: &mut LazyPlan,
        dispatch: &mut D,
    ) -> AfterRequest {
        if let Err(error) = dispatch.admit() {
            return AfterRequest::Reply(error);
        }
        let must_close = dispatch.closes_connection();
        match self.run_filters(&head, &mut filters, plan, dispatch).await {
            Ok(FilterAction::Continue) => {}
            Ok(FilterAction::Respond(response)) => {
                let edits = plan.response_edits();
                return Box::pin(self.respond(&head, &response, edits, must_close, dispatch)).await;
            }
            Err(after) => return after,
        }
        self.limits = plan.limits(self.limits);
        if let Some(max_bytes) = plan.buffer_body_bytes().filter(|_| head.body == BodyFraming::Chunked) {
            head = match Box::pin(self.buffer_body(head, max_bytes)).await {
                Ok(head) => head,
                Err(after) => return after,
            };
        }
        self.send(head, plan.0.as_deref(), must_close, dispatch, |_, _| {}).await
    }

    /// Applies the plan, and forwards the request and its response, with retries. [`ResponseForwarder::poll`] calls `on_head`.
    async fn send(
        &mut self,
        head: RequestHead,
        plan: Option<&RequestPlan>,
        must_close: bool,
        dispatch: &mut impl Dispatch,
        on_head: fn(&mut C, &ResponseHead),
    ) -> AfterRequest {
        let mut request = match RequestForwarder::new(head, &mut self.buffer, &self.limits, dispatch, plan) {
            Ok(request) => request,
            Err(error) => return AfterRequest::Reply(error),
        };
        let mut is_repeated = false;
        loop {
            let scope = match request.is_repeatable() && dispatch.allows_repeat() {
                _ if is_repeated => ReuseScope::None,
                true => ReuseScope::AnyClient,
                false => ReuseScope::OwnClient,
            };
            let checkout = checkout(self.client, &mut request, dispatch, &mut self.upstreams, scope);
            let mut upstream = match checkout.await {
                Ok(checked_out) => checked_out,
                Err(AfterRequest::Reply(error)) => {
                    let trigger = steps::fail_checkout(dispatch, &error);
                    let action = decide_request_retry(trigger, request.retry_state());
                    if steps::retries(dispatch, action, RetryLimits::default()) {
                        continue;
                    }
                    return AfterRequest::Reply(error);
                }
                Err(after) => return after,
            };
            let is_pinned = upstream.is_pinned;
            let mut response = ResponseForwarder::new(must_close || !request.head.keep_alive, is_pinned);
            let exchange =
                exchange(self.client, on_head, &mut upstream, &mut request, &mut response, dispatch);
            let error = match exchange.await {
                Ok(()) if response.is_upgrade() => return upgrade(upstream.stream, request.unsent()).await,
                Ok(()) => {
                    let after = after_response(&request, &response);
                    if let Some(stream) = self.upstreams.release(upstream, &request, &response) {
                        self.upstreams.pin(dispatch.selector().pin(), stream);
                    }
                    request.finish();
                    return after;
                }
                Err(ExchangeError::Response(ResponseError::Retried)) => {
                    if response.is_received() {
                        let pinned = self.upstreams.release(upstream, &request, &response);
                        pinned.into_iter().for_each(close_gracefully);
                    }
                    request.rewind();
                    continue;
                }
                Err(error) => error,
            };
            let state = RetryState { is_repeated, is_pinned, ..request.retry_state() };
            let attempt = FailedAttempt { upstream, is_client_reused: self.is_reused, request: state };
            match after_failure(error, attempt, &response, &self.limits, dispatch) {
                Ok(action) => is_repeated |= action == RetryAction::Repeat,
                Err(after) => return after,
            }
            request.rewind();
        }
    }

    /// Runs the filters. While one waits, a reset by the client ends the request, which must not arrive late.
    fn run_filters<D: Dispatch>(
        &mut self,
        head: &RequestHead,
        filters: &mut impl RequestFilter<D>,
        plan: &mut LazyPlan,
        dispatch: &mut D,
    ) -> impl Future<Output = Result<FilterAction, AfterRequest>> {
        if head.pins_connection || self.upstreams.has_pinned() {
            dispatch.selector().enable_pinning();
        }
        let (mut run, mut has_client_closed) = (FilterRun::default(), false);
        poll_fn(move |cx| {
            let action = run.poll(filters, &RequestView::of(&self.buffer.bytes, head), plan, dispatch, cx);
            if dispatch.forwarded_peer().is_some_and(|peer| !self.buffer.try_transfer(peer)) {
                return Poll::Ready(Err(AfterRequest::Reply(budget::exhausted())));
            }
            if action.is_ready() || run.has_response() {
                return action.map_err(AfterRequest::Reply);
            }
            let reset = self.buffer.poll_client_reset(self.client, &mut has_client_closed, cx);
            reset.map(|()| Err(AfterRequest::End(ConnectionEnd::Reset)))
        })
    }

    /// Answers a request without forwarding it. The connection stays open if the request's whole body has arrived.
    async fn respond(
        &mut self,
        head: &RequestHead,
        response: &LocalResponse,
        edits: &[HeaderEdit],
        must_close: bool,
        dispatch: &mut impl Dispatch,
    ) -> AfterRequest {
        let mut body = BodyScanner::request(head.body, &self.limits);
        let length = if body.is_done() { Ok(0) } else { body.scan(&self.buffer.bytes[head.len..]) };
        // The client of a refused CONNECT may already have sent the tunnel's first bytes.
        let keeps = body.is_done() && head.keep_alive && !head.is_http10 && !head.is_connect && !must_close;
        let length = length.ok().filter(|_| keeps);
        let bytes =
            encode_local_response(response.to_http1(length.is_none(), &self.limits), edits, head.is_head);
        report(
            dispatch,
            RequestEvent::LocalResponse {
                status: response.status(),
                grpc_status: None,
                error: response.error(),
            },
        );
        let written = async { self.client.write_all(&bytes).await.and(self.client.flush().await) }.await;
        match (written, length) {
            (Err(_), _) => AfterRequest::End(ConnectionEnd::Reset),
            (Ok(()), None) => AfterRequest::Linger,
            (Ok(()), Some(length)) => {
                self.buffer.bytes.drain(..head.len + length);
                AfterRequest::KeepAlive
            }
        }
    }
}

/// What is known of a failed attempt.
struct FailedAttempt {
    upstream: Upstream,
    /// Whether the client's connection has carried a request before.
    is_client_reused: bool,
    request: RetryState,
}

/// Reports a failed attempt. Returns the kind of retry, or what the client gets if there is none.
fn after_failure(
    error: ExchangeError,
    mut attempt: FailedAttempt,
    response: &ResponseForwarder,
    limits: &Limits,
    dispatch: &mut impl Dispatch,
) -> Result<RetryAction, AfterRequest> {
    let is_lost = matches!(error, ExchangeError::Response(ResponseError::Closed | ResponseError::Broken))
        && !response.has_received_bytes();
    let is_timeout = matches!(error, ExchangeError::Timeout(_)) && !response.has_begun();
    let Upstream { stream, lease, .. } = attempt.upstream;
    let (refusal, reused) = (stream.refusal(), lease.filter(|lease| lease.is_reused()));
    let is_reused = reused.is_some() || !stream.is_accepted() || stream.is_stale();
    // Whether the connection may have been closing already.
    let was_closing = |lease: &PoolLease| lease.may_have_been_closing(stream.round_trip());
    let is_stale = is_reused && reused.as_ref().is_none_or(was_closing);
    if let Some(lease) = reused.filter(|_| is_lost && is_stale) {
        lease.on_found_closed();
        // A client that has half-closed right after its request still waits for the response.
        attempt.request.has_client_closed &= !attempt.request.is_idempotent;
    }
    let trigger = match refusal {
        Some(_) if is_lost => RetryTrigger::Unprocessed,
        None if is_lost && (is_reused || attempt.is_client_reused) => RetryTrigger::ReusedConnectionLost,
        None if is_lost || is_timeout => RetryTrigger::NoResponse,
        _ => RetryTrigger::Aborted,
    };
    let action = decide_request_retry(trigger, attempt.request);
    let failure = match &refusal {
        Some(_) if stream.is_stale() => Some(AttemptFailure::Stale),
        Some(refusal) => (action == RetryAction::Resend).then_some(AttemptFailure::Refused(refusal)),
        None if action == RetryAction::Repeat && is_stale => Some(AttemptFailure::Stale),
        None if error.is_upstream_fault() && !attempt.request.has_client_closed => {
            Some(AttemptFailure::Broken)
        }
        None => None,
    };
    if let Some(failure) = failure {
        report(dispatch, RequestEvent::Failed(failure));
    } else if let ExchangeError::Timeout(error) = &error {
        report(dispatch, RequestEvent::Aborted(error));
    }
    if steps::retries(dispatch, action, RetryLimits::default()) {
        return Ok(action);
    }
    // A public client gets 502 where a pod would see its connection end.
    let is_broken = matches!(error, ExchangeError::Response(ResponseError::Closed | ResponseError::Broken));
    let terminated = (is_broken && limits.edge.is_some() && !attempt.request.has_client_closed).then(|| {
        ProxyError::new(ProxyErrorKind::ConnectionTerminated, "the connection ended before the response")
    });
    Err(refusal
        .or(terminated)
        .filter(|_| !response.has_begun())
        .map_or_else(|| after_error(error, response), AfterRequest::Reply))
}

/// Waits for the selector, and takes the pinned connection or one to a picked endpoint.
async fn checkout(
    client: &mut (impl AsyncRead + Unpin),
    request: &mut RequestForwarder<'_>,
    dispatch: &mut impl Dispatch,
    upstreams: &mut ClientUpstreams,
    scope: ReuseScope,
) -> Result<Upstream, AfterRequest> {
    wait(client, request, dispatch, steps::poll_ready).await?;
    if dispatch.selector().upstream_protocol() == UpstreamProtocol::Http2 && !request.asks_for_tunnel() {
        let stream = Box::pin(to_http2::open_stream(client, request, dispatch)).await?;
        return Ok(Upstream { stream, lease: None, is_pinned: false });
    }
    if let Some(mut stream) = upstreams.take_pinned(dispatch.selector()) {
        if !is_quiet(&mut *stream) {
            close_gracefully(stream);
            return Err(AfterRequest::Linger);
        }
        report(dispatch, RequestEvent::Picked);
        return Ok(Upstream { stream, lease: None, is_pinned: true });
    }
    if let Some(reusable_at) = upstreams.pooled.reusable_at.take().filter(|_| scope == ReuseScope::OwnClient)
    {
        // Boxed, because few requests wait.
        Box::pin(tokio::time::sleep_until(reusable_at)).await;
    }
    let (pool, endpoint) = steps::pick(dispatch).map_err(AfterRequest::Reply)?;
    let (mut lease, pooled) = upstreams.pooled.checkout(pool, scope);
    if let Some(stream) = pooled {
        // Under load, an ingress prepares all ready requests first, and then writes them in a row, which takes less CPU time.
        // Only a repeatable request waits for that, because the server may close the connection meanwhile.
        let may_wait = request.limits.edge.is_some() && scope == ReuseScope::AnyClient;
        if may_wait && lease.is_in_burst && stream.has_own_socket() {
            tokio::task::yield_now().await;
        }
        return Ok(Upstream { stream, lease: Some(lease), is_pinned: false });
    }
    let mut connecting = dispatch.selector().connect(&endpoint);
    let stream = wait(client, request, dispatch, |dispatch, cx| {
        or_timeout(connecting.as_mut().poll(cx), dispatch, cx)
    })
    .await?;
    lease.on_connected();
    Ok(Upstream { stream, lease: Some(lease), is_pinned: false })
}

/// Waits for `poll`, unless the client resets first.
fn wait<D: Dispatch, T>(
    client: &mut (impl AsyncRead + Unpin),
    request: &mut RequestForwarder<'_>,
    dispatch: &mut D,
    mut poll: impl FnMut(&mut D, &mut Context<'_>) -> Poll<Result<T, ProxyError>>,
) -> impl Future<Output = Result<T, AfterRequest>> {
    poll_fn(move |cx| match poll(dispatch, cx) {
        Poll::Ready(result) => Poll::Ready(result.map_err(AfterRequest::Reply)),
        Poll::Pending => {
            let was_closed = request.has_client_closed();
            let reset = request.poll_client_reset(client, cx);
            if !was_closed && request.has_client_closed() {
                report(dispatch, RequestEvent::ClientClosed);
            }
            reset.map(|()| Err(AfterRequest::End(ConnectionEnd::Reset)))
        }
    })
}

/// Forwards a request and its response at the same time, until the response is complete and the request is too, or cannot be.
async fn exchange<C: AsyncRead + AsyncWrite + Unpin>(
    client: &mut C,
    on_head: fn(&mut C, &ResponseHead),
    upstream: &mut Upstream,
    request: &mut RequestForwarder<'_>,
    response: &mut ResponseForwarder,
    dispatch: &mut impl Dispatch,
) -> Result<(), ExchangeError> {
    let (lease, upstream) = (&mut upstream.lease, &mut *upstream.stream);
    let (mut was_complete, mut probe) = (false, ClientProbe::default());
    poll_fn(|cx| {
        // Poll the response first: an early response must be seen even if the application has stopped reading.
        let is_complete = response
            .poll(upstream, client, on_head, request, dispatch, cx)
            .map_err(ExchangeError::Response)?
            .is_ready();
        if let Some(lease) = lease.as_mut().filter(|_| response.has_received_bytes()) {
            lease.on_answered();
        }
        if is_complete && !std::mem::replace(&mut was_complete, true) {
            if let Some(status) = upstream.grpc_status() {
                report(dispatch, RequestEvent::GrpcStatus(status));
            }
            report(dispatch, RequestEvent::ResponseEnd);
        }
        if is_complete && (request.is_sent() || response.is_upgrade() || response.declines_body()) {
            return Poll::Ready(Ok(()));
        }
        let (was_sent, was_closed) = (request.is_sent(), request.has_client_closed());
        if response.needs_half_close() {
            request.half_close();
        }
        request.poll(client, upstream, cx).map_err(ExchangeError::Request)?;
        if !was_sent && request.is_sent() {
            report(dispatch, RequestEvent::Sent { round_trip: upstream.round_trip() });
        }
        if !was_closed && request.has_client_closed() && !is_complete {
            lease.iter_mut().for_each(PoolLease::on_client_closed);
            report(dispatch, RequestEvent::ClientClosed);
        }
        // An application may answer early and still read the body. So the upload goes on until one side ends it.
        if is_complete && (request.is_over() || Pin::new(&mut *upstream).poll_fill_buf(cx).is_ready()) {
            return Poll::Ready(Ok(()));
        }
        if request.has_client_closed()
            && dispatch.probes_closed_client()
            && probe.poll_gone(client, cx).is_ready()
        {
            return Poll::Ready(Err(ExchangeError::Request(RequestError::ClientGone)));
        }
        dispatch.selector().poll_timeout(cx).map(|error| Err(ExchangeError::Timeout(error)))
    })
    .await
}

async fn upgrade(mut upstream: Box<dyn UpstreamStream>, unsent: &[u8]) -> AfterRequest {
    match async { upstream.write_all(unsent).await.and(upstream.flush().await) }.await {
        Ok(()) => AfterRequest::End(ConnectionEnd::Upgrade(upstream)),
        Err(_) => AfterRequest::End(ConnectionEnd::Reset),
    }
}

fn after_response(request: &RequestForwarder<'_>, response: &ResponseForwarder) -> AfterRequest {
    if request.is_sent() && response.keeps_client() {
        AfterRequest::KeepAlive
    } else if request.is_sent() && !request.head.keep_alive && request.unsent().is_empty() {
        AfterRequest::End(ConnectionEnd::Close)
    } else {
        AfterRequest::Linger
    }
}

impl ExchangeError {
    fn is_upstream_fault(&self) -> bool {
        matches!(
            self,
            ExchangeError::Response(
                ResponseError::Closed | ResponseError::Broken | ResponseError::Invalid(_)
            )
        )
    }
}

fn after_error(error: ExchangeError, response: &ResponseForwarder) -> AfterRequest {
    match error {
        // The client's connection ends as the application's did, so that the client's own retry rules apply. The framing of a
        // truncated response shows that it is incomplete, and a reset would destroy its last bytes.
        ExchangeError::Response(ResponseError::Closed) => AfterRequest::Linger,
        _ if response.has_begun() => AfterRequest::End(ConnectionEnd::Reset),
        ExchangeError::Request(RequestError::Invalid(error)) => {
            AfterRequest::Reply(ProxyError::invalid_request(error))
        }
        ExchangeError::Response(ResponseError::Invalid(error)) => {
            AfterRequest::Reply(ProxyError::invalid_response(error))
        }
        ExchangeError::Request(RequestError::BodyTimeout) => AfterRequest::Reply(ProxyError::body_timeout()),
        ExchangeError::Timeout(error) => AfterRequest::Reply(error),
        ExchangeError::Response(ResponseError::OverBudget) => AfterRequest::Reply(budget::exhausted()),
        ExchangeError::Response(
            ResponseError::Broken | ResponseError::ClientGone | ResponseError::Retried,
        )
        | ExchangeError::Request(RequestError::ClientGone) => AfterRequest::End(ConnectionEnd::Reset),
    }
}
