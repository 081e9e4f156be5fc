//! Forwards one direction of an HTTP/2 stream: its data and its trailers.
//!
//! Invariant: flow-control credit goes back to the sender only for data that was passed on, so a stream buffers at most one
//! window. The exception is one incomplete gRPC message, which counts in the buffer budget.

use super::grpc_message::MessageTracker;
use super::replay::ReplayCopy;
use crate::budget::{self, Purpose, Reservation};
use crate::codec::ParseError;
use crate::compression::Encoder;
use crate::dispatch::Dispatch;
use crate::error::ProxyError;
use crate::event::RequestEvent;
use crate::frame_size::FrameSizer;
use crate::grpc::grpc_status;
use crate::identity_header::remove_forged;
use crate::idle::IdleTimer;
use crate::limits::PeerBucket;
use crate::mirror::MirrorSender;
use crate::proxy_status::ProxyStatus;
use crate::refuse::{LINGER_IDLE_TIMEOUT, LINGER_TIMEOUT};
use crate::translated_body::{BodyPart, MAX_PART_BYTES};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::timeout;

/// While data waits, credit goes back in steps of at least this size. Servers count small WINDOW_UPDATE frames as overhead.
const MIN_CREDIT_BYTES: usize = 16 * 1024;
/// A stream that buffers this much is counted in the proxy's memory budget.
const TRACKED_BUFFER_BYTES: usize = 16 * 1024;

/// The event for a response head, if it is an error of the called sidecar.
pub(super) fn sidecar_error(
    headers: &HeaderMap,
    status: u16,
    grpc_status: Option<u8>,
) -> Option<RequestEvent<'_>> {
    let error = ProxyStatus::of_http2(headers, status, grpc_status)?;
    Some(RequestEvent::SidecarError(error.outcome(status, grpc_status)?, error))
}

/// Reads and drops a body until it ends, pauses or has taken too long.
pub(super) async fn discard_body(mut body: RecvStream) {
    let discarding = async {
        while let Ok(Some(Ok(data))) = timeout(LINGER_IDLE_TIMEOUT, body.data()).await {
            // This fails only for a closed stream, which needs no credit.
            let _ = body.flow_control().release_capacity(data.len());
        }
    };
    let _ = timeout(LINGER_TIMEOUT, discarding).await;
}

/// Why a body cannot be forwarded.
pub(super) enum BodyError {
    /// The sender reset the stream, or its connection ended.
    Receive(h2::Error),
    /// The receiver reset the stream, or its connection ended.
    Send,
    /// The proxy's memory budget is exhausted.
    OverBudget,
    /// A public client has exceeded a limit.
    Limit(ProxyError),
}

/// The limits on the request body of a public client.
struct BodyLimits {
    received: u64,
    max_bytes: u64,
    pause_timeout: Option<Duration>,
    pause: IdleTimer,
}

impl BodyLimits {
    fn count(&mut self, bytes: usize) -> Result<(), ParseError> {
        if bytes > 0 {
            self.pause.reset();
        }
        self.received += bytes as u64;
        if self.received > self.max_bytes { Err(ParseError::BodyTooLarge(self.max_bytes)) } else { Ok(()) }
    }
}

/// Whether any of a body has moved since the last look.
#[derive(Default)]
pub(super) struct BodyProgress {
    pub(super) has_received: bool,
    pub(super) has_sent: bool,
}

pub(super) struct BodyForwarder {
    /// Completes if the memory budget ends the stream. Declared first, because it would keep the stream alive.
    budget: Option<BoxFuture<'static, ()>>,
    receive: RecvStream,
    /// The data that waits for send capacity.
    queue: BytesMut,
    /// Whether the sender has ended the stream, and its trailers.
    is_received: bool,
    trailers: Option<HeaderMap>,
    /// The gRPC status in the trailers.
    grpc_status: Option<u8>,
    progress: BodyProgress,
    is_request: bool,
    is_sent: bool,
    sizer: FrameSizer,
    messages: MessageTracker,
    /// All data sent so far, while a retry is possible.
    replay: Option<ReplayCopy>,
    /// How much of the queued data was sent before or held back, so that its credit is already returned.
    credited: usize,
    /// The credit for sent data that is not returned yet.
    pending_credit: usize,
    mirrors: Box<[MirrorSender]>,
    limits: Option<Box<BodyLimits>>,
    encoder: Option<Box<Encoder>>,
}

impl BodyForwarder {
    /// Removes the identity header and the protected headers from the trailers.
    pub(super) fn request(receive: RecvStream) -> Self {
        BodyForwarder { is_request: true, ..Self::response(receive) }
    }

    /// Keeps the sent data for a retry. Call it before any data is sent.
    pub(super) fn enable_replay(&mut self, peer: Option<PeerBucket>) {
        self.replay = Some(ReplayCopy::new(peer));
    }

    pub(super) fn response(receive: RecvStream) -> Self {
        let is_empty = receive.is_end_stream();
        BodyForwarder {
            budget: None,
            receive,
            queue: BytesMut::new(),
            is_received: is_empty,
            trailers: None,
            grpc_status: None,
            progress: BodyProgress::default(),
            is_request: false,
            is_sent: is_empty,
            sizer: FrameSizer::new(),
            messages: MessageTracker::default(),
            replay: None,
            credited: 0,
            pending_credit: 0,
            mirrors: Box::default(),
            limits: None,
            encoder: None,
        }
    }

    /// Limits the size of the body and the sender's pauses. Call it before any data is sent.
    pub(super) fn limit(
        &mut self,
        max_bytes: u64,
        pause_timeout: Option<Duration>,
    ) -> Result<(), ParseError> {
        let mut limits = BodyLimits { received: 0, max_bytes, pause_timeout, pause: IdleTimer::default() };
        limits.count(self.queue.len())?;
        self.limits = (!self.is_received).then(|| Box::new(limits));
        Ok(())
    }

    /// Compresses the body. Call it before any data is received.
    pub(super) fn compress(&mut self, encoder: Option<Box<Encoder>>) {
        self.encoder = encoder;
    }

    /// Queues the whole body, within its [limits](Self::limit), and drops its trailers. Ready with its length.
    pub(super) fn poll_whole(
        &mut self,
        reservation: &mut Reservation,
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, BodyError>> {
        self.poll_queue(cx)?;
        if !reservation.try_cover(self.queue.len(), Purpose::Optional) {
            return Poll::Ready(Err(BodyError::Limit(budget::exhausted())));
        }
        self.credit_queue();
        if self.is_received {
            // The reservation counts it from here on.
            self.exempt_from_budget();
            self.trailers = None;
            return Poll::Ready(Ok(self.queue.len()));
        }
        self.poll_pause(cx).map(Err)
    }

    /// Ready when a public client has paused for too long.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<BodyError> {
        let Some(limits) = &mut self.limits else { return Poll::Pending };
        limits
            .pause
            .poll_expired(limits.pause_timeout, cx)
            .map(|()| BodyError::Limit(ProxyError::body_timeout()))
    }

    /// Takes the next queued part, for a receiver that is no HTTP/2 stream. [`Self::poll_queue`] fills the queue.
    pub(super) fn take_part(&mut self) -> Poll<BodyPart> {
        if self.queue.is_empty() {
            self.queue = BytesMut::new();
            return if self.is_received {
                Poll::Ready(BodyPart::End(self.trailers.take()))
            } else {
                Poll::Pending
            };
        }
        let data = self.queue.split_to(self.queue.len().min(MAX_PART_BYTES)).freeze();
        self.pending_credit += data.len().saturating_sub(self.credited);
        self.credited = self.credited.saturating_sub(data.len());
        self.return_credit();
        Poll::Ready(BodyPart::Data(data))
    }

    /// Keeps a body with a large window out of the memory budget. The number of such bodies has a limit of its own.
    pub(super) fn exempt_from_budget(&mut self) {
        self.budget = Some(Box::pin(std::future::pending()));
    }

    /// Counts the rest of the body in the memory budget, if there is any.
    pub(super) fn track_rest(&mut self, dispatch: &impl Dispatch) {
        if self.budget.is_none() && !(self.is_received && self.queue.is_empty()) {
            self.budget = Some(dispatch.track_buffer(self.receive.flow_control().clone()));
        }
    }

    /// Queues what arrives. Fails if the memory budget ends a body that it counts.
    pub(super) fn poll_queue(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        while let Poll::Ready(Some(data)) = self.poll_data(cx)? {
            self.queue.extend_from_slice(&data);
        }
        let is_over = self.budget.as_mut().is_some_and(|budget| budget.as_mut().poll(cx).is_ready());
        if is_over { Err(BodyError::OverBudget) } else { Ok(()) }
    }

    /// Passes on only whole gRPC messages, so that [`Self::end_with`] can add a status at any time.
    pub(super) fn hold_incomplete_messages(&mut self, peer: Option<PeerBucket>) {
        self.messages = MessageTracker::new(peer);
    }

    /// Stops receiving, and ends the body with the proxy's own trailers after its last whole message.
    pub(super) fn end_with(&mut self, trailers: HeaderMap) {
        self.queue.truncate(self.sendable());
        (self.is_received, self.trailers) = (true, Some(trailers));
    }

    /// Takes the queued data that is not held back.
    pub(super) fn take_sendable(&mut self) -> Bytes {
        self.queue.split_to(self.sendable()).freeze()
    }

    /// Drops the queued data, and lets the sender go on.
    pub(super) fn discard_queue(&mut self) {
        self.pending_credit += std::mem::take(&mut self.queue).len() - std::mem::take(&mut self.credited);
        self.return_credit();
    }

    /// Whether the sender has ended the stream.
    pub(super) fn is_received(&self) -> bool {
        self.is_received
    }

    /// Drops the queued data, and returns the stream with the rest of the body.
    pub(super) fn into_unreceived(mut self) -> RecvStream {
        self.discard_queue();
        self.receive
    }

    /// How much of the queue is not held back.
    pub(super) fn sendable(&self) -> usize {
        self.queue.len() - if self.is_received { 0 } else { self.messages.held() }
    }

    /// Whether the end of the stream was passed on. For a message without a body, its HEADERS frame does that.
    pub(super) fn is_sent(&self) -> bool {
        self.is_sent
    }

    pub(super) fn grpc_status(&self) -> Option<u8> {
        self.grpc_status
    }

    pub(super) fn take_progress(&mut self) -> BodyProgress {
        std::mem::take(&mut self.progress)
    }

    pub(super) fn disable_replay(&mut self) {
        self.replay = None;
    }

    /// Copies the request to mirrors, with the data that arrived while a filter waited. Call it before any data is sent.
    pub(super) fn set_mirrors(&mut self, head: &Request<()>, mirrors: Vec<MirrorSender>) {
        for mirror in &mirrors {
            if self.is_received && self.queue.is_empty() {
                // The end comes first, so that the mirror's HEADERS frame can end its stream.
                mirror.send_end(self.trailers.clone());
                mirror.send_head(head.clone());
                continue;
            }
            mirror.send_head(head.clone());
            mirror.send_data(&self.queue);
            if self.is_received {
                mirror.send_end(self.trailers.clone());
            }
        }
        self.mirrors = mirrors.into();
    }

    /// Whether all data sent so far is kept.
    pub(super) fn is_replayable(&self) -> bool {
        self.replay.is_some()
    }

    /// Prepares to send the body again; false if its data is gone.
    pub(super) fn rewind(&mut self) -> bool {
        let Some(mut sent) = self.replay.as_mut().map(ReplayCopy::take) else { return false };
        self.credited += sent.len();
        sent.extend_from_slice(&self.queue);
        self.is_sent = self.is_received && sent.is_empty() && self.trailers.is_none();
        (self.queue, self.sizer) = (sent, FrameSizer::new());
        true
    }

    /// Returns the next data; `None` at the end of the stream.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>> {
        if self.is_received {
            return Poll::Ready(Ok(None));
        }
        let data = ready!(self.receive.poll_data(cx)).transpose().map_err(BodyError::Receive)?;
        if let (Some(limits), Some(data)) = (&mut self.limits, &data) {
            limits.count(data.len()).map_err(|error| BodyError::Limit(ProxyError::invalid_request(error)))?;
        }
        if data.is_none() {
            self.trailers = ready!(self.receive.poll_trailers(cx)).map_err(BodyError::Receive)?;
            self.grpc_status = self.trailers.as_ref().and_then(grpc_status);
        }
        self.is_received = data.is_none() || self.receive.is_end_stream();
        self.progress.has_received = true;
        for mirror in &self.mirrors {
            mirror.send_data(data.as_deref().unwrap_or_default());
            if self.is_received {
                mirror.send_end(self.trailers.clone());
            }
        }
        let Some(encoder) = &mut self.encoder else { return Poll::Ready(Ok(data)) };
        let data = data.unwrap_or_default();
        let compressed = encoder.encode(&data, self.is_received);
        // Credit goes back for the compressed bytes as they are sent, so the difference is settled here.
        self.pending_credit += data.len().saturating_sub(compressed.len());
        self.credited += compressed.len().saturating_sub(data.len());
        Poll::Ready(Ok(Some(compressed.into())))
    }

    /// Ready when the end of the stream was passed on.
    pub(super) fn poll(
        &mut self,
        send: &mut SendStream<Bytes>,
        dispatch: &impl Dispatch,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), BodyError>> {
        // Take all frames out of the HTTP/2 library, which stores small ones at a high cost.
        while let Poll::Ready(Some(data)) = self.poll_data(cx)? {
            self.messages.advance(&data);
            let is_next = self.queue.is_empty() && self.messages.held() == 0;
            if is_next && self.sizer.capacity(send, data.len()) >= data.len() {
                self.send(send, data)?;
            } else {
                self.queue.extend_from_slice(&data);
            }
        }
        while !self.queue.is_empty() {
            if self.sendable() == 0 && self.try_hold() {
                return Poll::Pending;
            }
            let Poll::Ready(length) =
                self.sizer.poll_length(send, self.sendable(), cx).map_err(|_| BodyError::Send)?
            else {
                return self.poll_budget(dispatch, cx).map(Err);
            };
            let data = self.queue.split_to(length).freeze();
            self.send(send, data)?;
        }
        self.queue = BytesMut::new();
        if self.is_received && !std::mem::replace(&mut self.is_sent, true) {
            let trailers = if self.replay.is_some() { self.trailers.clone() } else { self.trailers.take() };
            let ended = match trailers {
                Some(mut trailers) => {
                    if self.is_request {
                        dispatch
                            .identity_header()
                            .iter()
                            .for_each(|identity| identity.remove_from(&mut trailers));
                        remove_forged(&mut trailers, dispatch.protected_headers());
                    }
                    send.send_trailers(trailers)
                }
                None => send.send_data(Bytes::new(), true),
            };
            ended.map_err(|_| BodyError::Send)?;
        }
        if self.is_sent {
            return Poll::Ready(Ok(()));
        }
        self.poll_pause(cx).map(Err)
    }

    /// While there is no stream to send to: queues what arrives, so that the memory budget counts it.
    pub(super) fn poll_blocked(
        &mut self,
        dispatch: &impl Dispatch,
        cx: &mut Context<'_>,
    ) -> Result<(), BodyError> {
        self.poll_queue(cx)?;
        match self.poll_budget(dispatch, cx) {
            Poll::Ready(error) => Err(error),
            Poll::Pending => Ok(()),
        }
    }

    /// Holds the incomplete message that is alone in the queue; false if the buffer budget has no room for it.
    fn try_hold(&mut self) -> bool {
        if !self.messages.try_reserve() {
            return false;
        }
        if self.credited == 0 && self.queue.len() < TRACKED_BUFFER_BYTES {
            // A few bytes must not keep the buffer of earlier messages alive.
            self.queue = BytesMut::from(&self.queue[..]);
        }
        // The message may be larger than the window.
        self.credit_queue();
        true
    }

    /// Lets the sender go on, although the queued data is not passed on yet.
    fn credit_queue(&mut self) {
        self.pending_credit += self.queue.len() - self.credited;
        self.credited = self.queue.len();
        self.return_credit();
    }

    fn return_credit(&mut self) {
        // This fails only for a closed stream, which needs no credit.
        let _ = self.receive.flow_control().release_capacity(std::mem::take(&mut self.pending_credit));
    }

    fn send(&mut self, send: &mut SendStream<Bytes>, data: Bytes) -> Result<(), BodyError> {
        self.replay.take_if(|sent| !sent.try_append(&data));
        self.progress.has_sent = true;
        let repeated = self.credited.min(data.len());
        self.credited -= repeated;
        if self.credited == 0 && self.messages.release() {
            // The rest must not keep the large buffer of the sent message alive.
            self.queue = BytesMut::from(&self.queue[..]);
        }
        self.pending_credit += data.len() - repeated;
        if self.pending_credit >= MIN_CREDIT_BYTES || self.queue.is_empty() {
            self.return_credit();
        }
        self.is_sent = self.is_received && self.queue.is_empty() && self.trailers.is_none();
        send.send_data(data, self.is_sent).map_err(|_| BodyError::Send)
    }

    fn poll_budget(&mut self, dispatch: &impl Dispatch, cx: &mut Context<'_>) -> Poll<BodyError> {
        if self.queue.len() >= TRACKED_BUFFER_BYTES {
            self.track_rest(dispatch);
        }
        self.budget
            .as_mut()
            .map_or(Poll::Pending, |budget| budget.as_mut().poll(cx).map(|()| BodyError::OverBudget))
    }
}
