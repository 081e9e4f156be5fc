//! A tunnel: one client connection as an HTTP/2 stream of a session, with the read and write semantics of a TCP connection.
//!
//! A half-close maps to END_STREAM. A broken stream is reset, so that a truncated response is never mistaken for a complete
//! one.

use super::memory_budget::{Counted, Holder};
use super::migration::CONTINUED;
use super::migration::ticket::Ticket;
use super::pacing::Spent;
use super::pool::{Reached, Seat};
use super::proxy_status::{Ending, Refusal};
use super::recv_buffer::{self, Stock};
use super::selection::is_bulk;
use super::transport::Told;
use super::{MAX_ABORTED_STREAMS, UNSENT};
use crate::io::tcp_stream::{Far, poll_read_filled};
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, StatusCode};
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

/// A client connection that is a stream of a session.
pub(crate) struct Tunnel {
    /// Declared first, so that it is dropped before the stream that it would keep alive.
    counted: Option<Counted>,
    answer: Answer,
    send: SendStream<Bytes>,
    /// The received chunk that is being read.
    chunk: Bytes,
    /// The data after `chunk`, and then the error that followed it.
    stock: Stock,
    broken: Option<h2::Error>,
    has_heard_all: bool,
    has_said_all: bool,
    /// Closed when the frame that ends our direction has left the stream's send queue.
    end_sent: Option<oneshot::Receiver<()>>,
    /// Whether the peer had sent data shortly before the stream was opened.
    is_heard: bool,
    told: Arc<Told>,
    holder: Holder,
    /// The stream's permit, in an outbound session.
    seat: Option<Seat>,
    /// The bytes sent and received so far.
    moved: (u64, u64),
    spent: Spent,
    /// The ticket with which the stream can migrate.
    ticket: Option<Box<Ticket>>,
    /// Whether the peer continues its direction on the dedicated connection.
    is_continued: bool,
}

/// Whether the peer has accepted the stream.
enum Answer {
    Awaited {
        response: ResponseFuture,
        since: Instant,
        patience: Pin<Box<Sleep>>,
    },
    Taken(RecvStream),
    /// The peer refused the stream.
    Refused(Ending),
}

/// The empty payload of an END_STREAM frame. The HTTP/2 library drops it after writing the frame, which is the only signal
/// that the frame was written.
struct EndOfStream {
    _sent: oneshot::Sender<()>,
}

impl AsRef<[u8]> for EndOfStream {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

impl Tunnel {
    /// Creates the tunnel for a request that was just sent.
    pub(crate) fn asked(
        (response, send): (ResponseFuture, SendStream<Bytes>),
        seat: Seat,
        told: Arc<Told>,
        holder: Holder,
    ) -> Self {
        let patience = Box::pin(sleep(seat.answer_timeout()));
        let answer = Answer::Awaited { response, since: Instant::now(), patience };
        Tunnel::new(answer, send, told, holder, Some(seat))
    }

    /// Creates the tunnel for a caller's stream that a local application accepted. The buffer has the data received
    /// meanwhile.
    pub(crate) fn taken(
        (mut receive, stock): (RecvStream, Stock),
        send: SendStream<Bytes>,
        told: Arc<Told>,
        holder: Holder,
    ) -> Self {
        let counted = holder.count(receive.flow_control().clone());
        let mut tunnel = Tunnel::new(Answer::Taken(receive), send, told, holder, None);
        (tunnel.counted, tunnel.stock) = (Some(counted), stock);
        tunnel
    }

    fn new(
        answer: Answer,
        send: SendStream<Bytes>,
        told: Arc<Told>,
        holder: Holder,
        seat: Option<Seat>,
    ) -> Self {
        Tunnel {
            counted: None,
            answer,
            send,
            chunk: Bytes::new(),
            stock: Stock::default(),
            broken: None,
            has_heard_all: false,
            has_said_all: false,
            end_sent: None,
            is_heard: !told.is_silent(),
            told,
            holder,
            seat,
            moved: (0, 0),
            spent: Spent::default(),
            ticket: None,
            is_continued: false,
        }
    }

    /// Whether the stream has become a bulk transfer.
    pub(super) fn is_bulk(&self) -> bool {
        is_bulk(self.moved.0, self.moved.1)
    }

    /// Takes the migration ticket, and the peer to present it to.
    pub(super) fn ticket(&mut self) -> Option<(Ticket, Reached)> {
        let reached = self.seat.as_ref()?.session().reached.clone();
        self.ticket.take().map(|ticket| (*ticket, reached))
    }

    /// Ends our direction with the migration trailer.
    pub(super) fn goes_on_elsewhere(&mut self) {
        if !self.has_said_all {
            let mut trailers = HeaderMap::new();
            trailers.insert(CONTINUED, HeaderValue::from_static("1"));
            // This fails for a stream that was reset, and its reader will see the reset.
            self.has_said_all = self.send.send_trailers(trailers).is_ok();
        }
    }

    /// Lets other streams use the session again. Little data is left to receive, and the application is not reading it.
    pub(super) fn rests(&mut self) {
        if let Some(seat) = &mut self.seat {
            seat.rests();
        }
    }

    /// Called for a bulk transfer that cannot migrate. New streams then use another session, where its lost packets do not
    /// delay them.
    pub(super) fn stays(&self) {
        if let Some(seat) = &self.seat {
            seat.lose();
        }
    }

    /// Whether the peer ended its direction with the migration trailer.
    pub(super) fn is_continued(&self) -> bool {
        self.is_continued
    }

    /// Counts transferred bytes, and marks a bulk transfer so that no other stream waits behind it.
    fn moves(&mut self, sent: usize, received: usize) {
        self.moved.0 += sent as u64;
        self.moved.1 += received as u64;
        if self.is_bulk()
            && let Some(seat) = &mut self.seat
        {
            seat.becomes_bulk();
        }
    }

    /// Waits until the peer has accepted the stream.
    ///
    /// # Errors
    /// Fails if the peer refuses the stream or does not respond in time.
    pub(crate) fn poll_taken(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (response, since, patience) = match &mut self.answer {
            Answer::Awaited { response, since, patience } => (response, since, patience),
            Answer::Taken(_) => return Poll::Ready(Ok(())),
            Answer::Refused(ending) => return Poll::Ready(Err((*ending).into())),
        };
        let answer = match Pin::new(response).poll(cx) {
            Poll::Ready(answer) => answer,
            Poll::Pending => {
                ready!(patience.as_mut().poll(cx));
                return Poll::Ready(Err(self.unanswered()));
            }
        };
        let took = since.elapsed();
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return Poll::Ready(Err(self.untaken(&error))),
        };
        if answer.status() != StatusCode::OK {
            let was_proven = self.seat.as_ref().is_some_and(Seat::lose);
            let ending = match Refusal::read(answer.headers()) {
                Some(why) => Ending::Refused { why, was_proven },
                None => Ending::Unanswered { was_proven: false },
            };
            self.answer = Answer::Refused(ending);
            return Poll::Ready(Err(ending.into()));
        }
        if let Some(seat) = &mut self.seat {
            seat.answered(took, answer.headers());
        }
        self.ticket = Ticket::read(answer.headers()).map(Box::new);
        let mut receive = answer.into_body();
        self.counted = Some(self.holder.count(receive.flow_control().clone()));
        self.answer = Answer::Taken(receive);
        Poll::Ready(Ok(()))
    }

    /// The error for a stream without a response, which an application may still have accepted. Retires the session, as it
    /// may be dead.
    fn unanswered(&self) -> io::Error {
        let was_proven = self.seat.as_ref().is_some_and(Seat::lose);
        Ending::Unanswered { was_proven }.into()
    }

    /// The error for a stream that ended before its response.
    fn untaken(&self, error: &h2::Error) -> io::Error {
        let was_proven = self.seat.as_ref().is_some_and(Seat::lose);
        let is_unseen = error.is_remote()
            && (error.is_go_away() || error.is_reset() && error.reason() == Some(Reason::REFUSED_STREAM));
        match self.told.refusal() {
            Some(refusal) => refusal,
            None if is_unseen => Ending::Unbegun { was_proven }.into(),
            None => Ending::Unanswered { was_proven }.into(),
        }
    }

    /// Moves received data from h2 into the receive buffer.
    fn store(&mut self, cx: &mut Context<'_>) {
        if let Answer::Taken(receive) = &mut self.answer
            && !self.has_heard_all
            && self.broken.is_none()
        {
            self.broken = self.stock.fill(receive, cx).err();
            self.has_heard_all = self.broken.is_none() && receive.is_end_stream();
        }
    }

    /// Ready when the stream was reset, or its session has ended.
    fn poll_broken(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let reset = ready!(self.send.poll_reset(cx)).map_or_else(|error| error, h2::Error::from);
        Poll::Ready(self.broke(reset))
    }

    /// Converts an h2 error of this stream.
    fn broke(&self, error: h2::Error) -> io::Error {
        match (&self.answer, error.is_io()) {
            (Answer::Awaited { .. }, _) => self.untaken(&error),
            (Answer::Refused(ending), _) => (*ending).into(),
            (Answer::Taken(_), false) => io::Error::other(error),
            (Answer::Taken(_), true) => {
                let of_library = || error.into_io().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into());
                self.told.refusal().unwrap_or_else(of_library)
            }
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        if !(self.has_heard_all && self.has_said_all) {
            self.send.send_reset(Reason::CANCEL);
            if let Some(seat) = &self.seat
                && self.told.count_aborted_stream() >= MAX_ABORTED_STREAMS
            {
                seat.lose();
            }
        }
    }
}

impl Far for Tunnel {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        // The socket belongs to the session, which does its own dead peer detection.
        None
    }

    fn is_taken(&self) -> bool {
        matches!(self.answer, Answer::Taken(_))
    }

    fn is_heard(&self) -> bool {
        self.is_heard
    }

    fn wait(&mut self, is_blocked: bool, cx: &mut Context<'_>) -> Poll<io::Error> {
        if !self.has_heard_all && !is_blocked && self.chunk.is_empty() {
            return Poll::Pending;
        }
        self.store(cx);
        let error = ready!(self.poll_broken(cx));
        // The end of the stream may have come just before the reset.
        self.store(cx);
        let kind = if self.has_heard_all { io::ErrorKind::BrokenPipe } else { io::ErrorKind::Other };
        Poll::Ready(io::Error::new(kind, error))
    }

    fn poll_said(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Answer::Awaited { .. } = self.answer {
            // The called proxy limits resets before its response. Reading waits for that response, and wakes the task.
            return Poll::Pending;
        }
        if let Some(end_sent) = &mut self.end_sent {
            let _closed = ready!(Pin::new(end_sent).poll(cx));
            self.end_sent = None;
        }
        // h2 has no flush notification. Full send capacity means that nothing is queued.
        self.send.reserve_capacity(UNSENT);
        while self.send.capacity() < UNSENT {
            let Some(Ok(_)) = ready!(self.send.poll_capacity(cx)) else { break };
        }
        Poll::Ready(())
    }

    fn cut(&mut self) {
        self.has_said_all = false;
        self.send.send_reset(Reason::CANCEL);
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        poll_read_filled(self, cx, into)
    }
}

impl AsyncBufRead for Tunnel {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        ready!(this.poll_taken(cx))?;
        while let Answer::Taken(receive) = &mut this.answer
            && this.chunk.is_empty()
        {
            if let Some(chunk) = this.stock.pop() {
                this.chunk = chunk;
                break;
            }
            if let Some(error) = this.broken.take() {
                return Poll::Ready(Err(this.broke(error)));
            }
            if this.has_heard_all {
                break;
            }
            match ready!(receive.poll_data(cx)) {
                // An empty chunk is the frame that ends a direction.
                Some(Ok(chunk)) if chunk.is_empty() => {}
                Some(Ok(chunk)) => this.chunk = chunk,
                Some(Err(error)) => return Poll::Ready(Err(this.broke(error))),
                None => match ready!(receive.poll_trailers(cx)) {
                    Ok(trailers) => {
                        this.is_continued = trailers.is_some_and(|trailers| trailers.contains_key(CONTINUED));
                        this.has_heard_all = true;
                    }
                    Err(error) => return Poll::Ready(Err(this.broke(error))),
                },
            }
        }
        Poll::Ready(Ok(&this.chunk[..]))
    }

    fn consume(self: Pin<&mut Self>, n: usize) {
        let this = self.get_mut();
        this.moves(0, n);
        recv_buffer::consume(&mut this.chunk, n);
        if let Answer::Taken(receive) = &mut this.answer {
            // This fails only for a closed stream, which has no window to open.
            let _ = receive.flow_control().release_capacity(n);
        }
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let Poll::Ready(share) = this.spent.poll_room(&this.told.pace, cx) else {
            return this.poll_broken(cx).map(Err);
        };
        let bytes = &bytes[..bytes.len().min(share)];
        this.send.reserve_capacity(bytes.len());
        let mut room = this.send.capacity();
        while room == 0 {
            room = match ready!(this.send.poll_capacity(cx)) {
                Some(Ok(room)) => room,
                Some(Err(error)) => return Poll::Ready(Err(this.broke(error))),
                None => return this.poll_broken(cx).map(Err),
            };
        }
        let n = room.min(bytes.len());
        match this.send.send_data(Bytes::copy_from_slice(&bytes[..n]), false) {
            Ok(()) => {
                this.spent.sent(n);
                this.moves(n, 0);
                Poll::Ready(Ok(n))
            }
            Err(error) => Poll::Ready(Err(this.broke(error))),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The session's task does the writing.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.has_said_all {
            let (sent, end_sent) = oneshot::channel();
            if let Err(error) = this.send.send_data(Bytes::from_owner(EndOfStream { _sent: sent }), true) {
                return Poll::Ready(Err(this.broke(error)));
            }
            (this.has_said_all, this.end_sent) = (true, Some(end_sent));
        }
        Poll::Ready(Ok(()))
    }
}
