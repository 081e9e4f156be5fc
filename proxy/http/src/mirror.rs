//! The channel through which the copy of a request reaches the task of its mirror.
//!
//! Invariant: the original request never waits for a mirror. A mirror that falls too far behind is dropped.

use crate::budget::{Purpose, Reservation};
use crate::limits::Limits;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Request};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// How many bytes a mirror may be behind the original request.
const MAX_BACKLOG_BYTES: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
struct MirrorState {
    /// The head of an HTTP/2 request. That of an HTTP/1 request is part of `data`.
    head: Option<Request<()>>,
    data: BytesMut,
    reservation: Reservation,
    trailers: Option<HeaderMap>,
    /// Whether the whole request was copied.
    is_complete: bool,
    /// Whether the copy was given up.
    is_dropped: bool,
    /// Whether the original request has ended.
    has_ended: bool,
    waker: Option<Waker>,
}

#[derive(Debug, Clone)]
struct SharedState(Arc<Mutex<MirrorState>>);

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, MirrorState> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut MirrorState)) {
        let mut state = self.lock();
        change(&mut state);
        state.waker.take().into_iter().for_each(Waker::wake);
    }

    fn poll<T>(&self, cx: &Context<'_>, check: impl FnOnce(&mut MirrorState) -> Option<T>) -> Poll<T> {
        let mut state = self.lock();
        let ready = check(&mut state);
        state.waker = Some(cx.waker().clone());
        ready.map_or(Poll::Pending, Poll::Ready)
    }
}

/// The original request's end of a mirror.
#[derive(Debug)]
pub struct MirrorSender(SharedState);

/// The mirror's end, from which [`forward_mirror`](crate::forward_mirror) reads.
#[derive(Debug)]
pub struct MirrorReceiver(SharedState);

/// Creates both ends of a mirror. Its backlog counts against the client's share of the buffer budget.
#[must_use]
pub fn mirror_channel(limits: &Limits) -> (MirrorSender, MirrorReceiver) {
    let state = MirrorState { reservation: Reservation::new(limits.peer), ..MirrorState::default() };
    let state = SharedState(Arc::new(Mutex::new(state)));
    (MirrorSender(state.clone()), MirrorReceiver(state))
}

impl MirrorSender {
    pub(crate) fn send_head(&self, head: Request<()>) {
        self.0.update(|state| state.head = Some(head));
    }

    pub(crate) fn send_data(&self, data: &[u8]) {
        self.0.update(|state| {
            let backlog = state.data.len() + data.len();
            state.is_dropped = state.is_dropped
                || backlog > MAX_BACKLOG_BYTES
                || !state.reservation.try_cover(backlog, Purpose::Optional);
            if state.is_dropped {
                state.data = BytesMut::new();
                state.reservation.release();
            } else {
                state.data.extend_from_slice(data);
            }
        });
    }

    pub(crate) fn send_end(&self, trailers: Option<HeaderMap>) {
        self.0.update(|state| (state.trailers, state.is_complete) = (trailers, true));
    }
}

impl Drop for MirrorSender {
    fn drop(&mut self) {
        self.0.update(|state| {
            state.has_ended = true;
            state.is_dropped |= !state.is_complete;
        });
    }
}

impl Drop for MirrorReceiver {
    fn drop(&mut self) {
        self.0.lock().is_dropped = true;
    }
}

impl MirrorReceiver {
    /// Waits for the start of the request. Returns its head if it is HTTP/2.
    pub(crate) async fn start(&self) -> Option<Request<()>> {
        let first = |state: &mut MirrorState| {
            state.head.take().map(Some).or((!state.data.is_empty()).then_some(None))
        };
        poll_fn(|cx| self.0.poll(cx, first)).await
    }

    /// Waits until the copy is given up.
    pub(crate) async fn dropped(&self) {
        poll_fn(|cx| self.0.poll(cx, |state| state.is_dropped.then_some(()))).await;
    }

    /// Waits until the original request has ended.
    pub(crate) async fn original_ended(&self) {
        poll_fn(|cx| self.0.poll(cx, |state| state.has_ended.then_some(()))).await;
    }

    /// How many bytes wait; 0 only at the end of the request.
    pub(crate) fn poll_backlog(&self, cx: &Context<'_>) -> Poll<usize> {
        self.0.poll(cx, |state| {
            Some(state.data.len()).filter(|length| *length > 0 || state.is_complete && !state.is_dropped)
        })
    }

    /// Takes up to `most` bytes; `None` at the end of the request.
    pub(crate) fn poll_data(&self, most: usize, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll(cx, |state| match state.data.len() {
            0 => (state.is_complete && !state.is_dropped).then_some(None),
            length => Some(Some(state.data.split_to(length.min(most)).freeze())),
        })
    }

    /// Whether the request has ended, and nothing of it is left to send.
    pub(crate) fn is_end_of_stream(&self) -> bool {
        let state = self.0.lock();
        state.is_complete && !state.is_dropped && state.data.is_empty() && state.trailers.is_none()
    }

    pub(crate) fn take_trailers(&self) -> Option<HeaderMap> {
        self.0.lock().trailers.take()
    }
}

/// Reads an HTTP/1 request. There is no EOF after it, because a half-close would end the upstream connection.
impl AsyncRead for &MirrorReceiver {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(data) = ready!(self.poll_data(into.remaining(), cx)) else { return Poll::Pending };
        into.put_slice(&data);
        Poll::Ready(Ok(()))
    }
}
