//! Forwards one HTTP/1 request, and keeps its bytes for a retry.
//!
//! Invariant: the application receives only bytes that the body scanner has accepted, and none of the next request.

use super::buffer::{MAX_REPLAY_BYTES, RequestBuffer};
use super::edit::{RequestView, edit_request};
use crate::budget::Purpose;
use crate::codec::upgrade::UpgradeOffer;
use crate::codec::{
    BodyFraming, BodyScanner, ParseError, RequestHead, TrailerFilter, remove_http_upgrades, replace_header,
};
use crate::dispatch::Dispatch;
use crate::error::{ProxyError, ProxyErrorKind};
use crate::idle::IdleTimer;
use crate::limits::Limits;
use crate::plan::{HeaderEdit, RequestPlan};
use crate::stream::UpstreamStream;
use sealane_balance::retry::RetryState;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncRead;

/// Reading pauses when this many bytes of later requests wait.
const MAX_PIPELINED_BYTES: usize = 16 * 1024;

/// Why a request cannot be forwarded.
pub(super) enum RequestError {
    /// The body's framing is invalid.
    Invalid(ParseError),
    /// The client reset its connection.
    ClientGone,
    /// A public client paused for too long inside the body.
    BodyTimeout,
}

/// The state of the upstream connection's write side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Flushed,
    Unflushed,
    /// The client's half-close was passed on.
    ShutDown,
    /// A write failed. The read side has the cause, and perhaps a response.
    Failed,
}

pub(super) struct RequestForwarder<'a> {
    pub(super) head: RequestHead,
    pub(super) upgrade: UpgradeOffer,
    pub(super) limits: &'a Limits,
    pub(super) plan: Option<&'a RequestPlan>,
    buffer: &'a mut RequestBuffer,
    body: BodyScanner,
    trailer_filter: Option<TrailerFilter>,
    /// How many bytes of the buffer belong to this request.
    scanned: usize,
    /// How many bytes of the buffer were written.
    sent: usize,
    /// Whether the buffer still begins with the head.
    is_replayable: bool,
    has_client_closed: bool,
    /// Whether to half-close the upstream connection after the request, although the client has not.
    must_half_close: bool,
    write_state: WriteState,
    pause: IdleTimer,
}

impl<'a> RequestForwarder<'a> {
    /// Prepares the request at the start of the buffer, and checks the part of its body that has arrived.
    pub(super) fn new(
        head: RequestHead,
        buffer: &'a mut RequestBuffer,
        limits: &'a Limits,
        dispatch: &impl Dispatch,
        plan: Option<&'a RequestPlan>,
    ) -> Result<Self, ProxyError> {
        let (identity, protected) = (dispatch.identity_header(), dispatch.protected_headers());
        let mut head = edit_request(&mut buffer.bytes, head, protected, plan, limits)
            .map_err(ProxyError::invalid_request)?;
        // `Connection: close` is removed only if the next such request could reuse the connection, which a POST cannot.
        head.close_header.take_if(|_| !head.is_idempotent || head.body != BodyFraming::None);
        if let Some(line) = head.close_header.clone() {
            head.len -= line.len();
            buffer.bytes.drain(line);
        }
        if head.is_connect && (identity.is_some() || limits.edge.is_some()) {
            // Many servers answer it with 200 like any request, and then read the tunnel's bytes as further requests.
            let details = "CONNECT is not allowed on this port";
            let request = RequestView::new(&buffer.bytes[..head.len]);
            return Err(ProxyError::new(ProxyErrorKind::Denied, details).for_request(&request));
        }
        if let Some(identity) = identity {
            replace_header(&mut buffer.bytes, &mut head, &identity.name, identity.value.as_ref());
        }
        let upgrade = match UpgradeOffer::of(&head, &buffer.bytes) {
            // The requests inside this tunnel would bypass the routes and the access rules.
            UpgradeOffer::DockerSession if limits.edge.is_some() => UpgradeOffer::None,
            offer => offer,
        };
        if upgrade != UpgradeOffer::DockerSession {
            remove_http_upgrades(&mut buffer.bytes, &mut head);
        }
        let owned = || protected.iter().chain(identity.map(|identity| &identity.name));
        let mut request = RequestForwarder {
            upgrade,
            body: BodyScanner::request(head.body, limits),
            trailer_filter: (head.body == BodyFraming::Chunked && owned().next().is_some())
                .then(|| TrailerFilter::new(owned().cloned().collect())),
            scanned: head.len,
            head,
            limits,
            plan,
            buffer,
            sent: 0,
            is_replayable: true,
            has_client_closed: false,
            must_half_close: false,
            write_state: WriteState::Flushed,
            pause: IdleTimer::default(),
        };
        request.copy_to_mirrors(0);
        request.scan().map_err(ProxyError::invalid_request)?;
        Ok(request)
    }

    fn scan(&mut self) -> Result<(), ParseError> {
        let from = self.scanned;
        if let Some(filter) = &mut self.trailer_filter {
            self.scanned = filter.scan(&mut self.body, &mut self.buffer.bytes, self.scanned)?;
        } else if !self.body.is_done() {
            self.scanned += self.body.scan(&self.buffer.bytes[self.scanned..])?;
        }
        self.copy_to_mirrors(from);
        Ok(())
    }

    /// Copies the scanned bytes from `from` on.
    fn copy_to_mirrors(&self, from: usize) {
        for mirror in self.plan.filter(|_| from < self.scanned).iter().flat_map(|plan| &plan.mirrors) {
            mirror.send_data(&self.buffer.bytes[from..self.scanned]);
            if self.body.is_done() {
                mirror.send_end(None);
            }
        }
    }

    /// The changes to the headers of the final response.
    pub(super) fn response_edits(&self) -> &[HeaderEdit] {
        self.plan.map_or(&[], |plan| &plan.response_edits)
    }

    fn poll_read(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.has_client_closed = ready!(self.buffer.poll_read(client, cx))? == 0;
        self.pause.reset();
        Poll::Ready(Ok(()))
    }

    /// While there is no upstream connection: ready if the client resets, since its request must not arrive late.
    pub(super) fn poll_client_reset(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        self.buffer.poll_client_reset(client, &mut self.has_client_closed, cx)
    }

    /// Forwards what the client has sent. After the request, watches the client for a close or a reset.
    pub(super) fn poll(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        upstream: &mut dyn UpstreamStream,
        cx: &mut Context<'_>,
    ) -> Result<(), RequestError> {
        while matches!(self.write_state, WriteState::Flushed | WriteState::Unflushed) {
            self.scan().map_err(RequestError::Invalid)?;
            match self.poll_write(upstream, cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => self.write_state = WriteState::Failed,
            }
            let is_pipeline_full = self.buffer.bytes.len() - self.scanned >= MAX_PIPELINED_BYTES;
            if self.write_state != WriteState::Flushed || self.has_client_closed || is_pipeline_full {
                break;
            }
            if self.body.is_done() {
                if !self.buffer.make_room(Purpose::Optional) {
                    break;
                }
            } else if !self.is_replayable
                || self.buffer.bytes.len() > MAX_REPLAY_BYTES
                || !self.buffer.make_room(Purpose::Optional)
            {
                if !upstream.is_accepted() {
                    // The response side waits for the acceptance, and wakes the task.
                    break;
                }
                self.buffer.bytes.drain(..self.scanned);
                (self.scanned, self.sent, self.is_replayable) = (0, 0, false);
            }
            match self.poll_read(client, cx) {
                Poll::Pending
                    if !self.body.is_done()
                        && self.pause.poll_expired(self.limits.body_timeout(), cx).is_ready() =>
                {
                    return Err(RequestError::BodyTimeout);
                }
                Poll::Pending => break,
                Poll::Ready(read) => read.map_err(|_| RequestError::ClientGone)?,
            }
        }
        Ok(())
    }

    /// Writes all scanned bytes, and then the client's half-close if nothing else precedes it.
    fn poll_write(
        &mut self,
        upstream: &mut dyn UpstreamStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.sent < self.scanned {
            match ready!(
                Pin::new(&mut *upstream).poll_write(cx, &self.buffer.bytes[self.sent..self.scanned])
            )? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => (self.sent, self.write_state) = (self.sent + written, WriteState::Unflushed),
            }
        }
        if self.write_state == WriteState::Unflushed {
            ready!(Pin::new(&mut *upstream).poll_flush(cx))?;
            self.write_state = WriteState::Flushed;
        }
        let is_last = !self.body.is_done() || self.unsent().is_empty();
        if self.has_client_closed && is_last || self.must_half_close && self.body.is_done() {
            ready!(Pin::new(upstream).poll_shutdown(cx))?;
            self.write_state = WriteState::ShutDown;
        }
        Poll::Ready(Ok(()))
    }

    /// Tells the application that no further request follows.
    pub(super) fn half_close(&mut self) {
        self.must_half_close = true;
    }

    pub(super) fn has_client_closed(&self) -> bool {
        self.has_client_closed
    }

    /// Whether the whole request was written.
    pub(super) fn is_sent(&self) -> bool {
        self.body.is_done() && self.sent == self.scanned && self.write_state != WriteState::Unflushed
    }

    /// Whether nothing more will be written.
    pub(super) fn is_over(&self) -> bool {
        self.is_sent() || matches!(self.write_state, WriteState::ShutDown | WriteState::Failed)
    }

    /// Whether the client holds its body back until it gets `100 Continue`.
    pub(super) fn awaits_continue(&self) -> bool {
        self.head.expects_continue
            && !self.body.is_done()
            && self.is_replayable
            && self.scanned == self.head.len
    }

    /// Whether the application expects another request on the connection.
    pub(super) fn keeps_upstream(&self) -> bool {
        (self.head.keep_alive || self.head.close_header.is_some()) && self.write_state == WriteState::Flushed
    }

    /// The received bytes that were not written, including those after the request.
    pub(super) fn unsent(&self) -> &[u8] {
        &self.buffer.bytes[self.sent..]
    }

    pub(super) fn asks_for_tunnel(&self) -> bool {
        self.head.is_connect || self.upgrade != UpgradeOffer::None
    }

    /// Whether it is certain that the request can be sent again. A body that is still arriving may exceed the buffer.
    pub(super) fn is_repeatable(&self) -> bool {
        self.head.is_idempotent && self.body.is_done() && !self.has_client_closed
    }

    pub(super) fn retry_state(&self) -> RetryState {
        RetryState {
            is_replayable: self.is_replayable,
            is_idempotent: self.head.is_idempotent,
            has_client_closed: self.has_client_closed,
            ..RetryState::default()
        }
    }

    /// Prepares to send a replayable request again.
    pub(super) fn rewind(&mut self) {
        (self.sent, self.write_state) = (0, WriteState::Flushed);
        self.pause.reset();
    }

    /// Removes the request from the buffer.
    pub(super) fn finish(self) {
        self.buffer.bytes.drain(..self.scanned);
    }
}
