//! Stream migration. A client connection starts as a stream of a session, and migrates to a dedicated connection once it is
//! a bulk transfer. Otherwise each packet that it loses would delay all other streams.
//!
//! The response that accepts the stream carries a ticket. With it the caller opens a connection to the same endpoint, using
//! the ALPN protocol `ALPN_CONTINUE`, and sends the token. The called proxy answers [`MIGRATION_READY`]; until then nothing
//! has changed. The caller confirms with [`MIGRATION_GO`]. Each end then closes its direction of the stream with a trailer
//! that announces the migration, and continues on the connection. If that connection breaks, so does the client's.

pub(crate) mod pending;
mod state;
pub(crate) mod ticket;

use super::pool::Reached;
use super::tunnel::Tunnel;
use crate::io::tcp_stream::{Far, ServerStream, poll_read_filled};
use crate::telemetry::session_metrics::Open;
use http::Response;
use pending::{Expected, Token};
use sealane_core::name::EndpointId;
use state::Way;
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use ticket::Ticket;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;

/// The called proxy knows the token, and waits for the confirmation.
pub(crate) const READY: u8 = b'+';
/// The called proxy does not know the token.
pub(crate) const UNKNOWN: u8 = b'-';
/// The caller's confirmation. The stream's data follows.
pub(crate) const GO: u8 = b'!';

/// The trailer that ends a direction of a stream that migrates.
pub(super) const CONTINUED: &str = "sealane-continued";

/// The dedicated connection of a migrated stream.
#[derive(Debug)]
pub(crate) struct Own<S> {
    stream: Box<S>,
    /// Dropped with the connection, which signals its end.
    _until: Option<DropGuard>,
}

impl<S> Own<S> {
    /// Wraps a connection that both ends have confirmed.
    pub(crate) fn new(stream: S, until: Option<DropGuard>) -> Self {
        Own { stream: Box::new(stream), _until: until }
    }
}

/// The dedicated connection that a stream may still receive.
pub(crate) struct Awaited<S> {
    own: oneshot::Receiver<Own<S>>,
    _token: Option<Token>,
}

/// A bulk transfer's request for a dedicated connection.
#[derive(Debug)]
pub(crate) struct Wish<S> {
    /// Identifies the stream to the called proxy.
    pub(crate) ticket: Ticket,
    /// The peer of the stream's session.
    pub(crate) reached: Reached,
    /// Receives the confirmed connection. Dropping it leaves the stream in its session.
    pub(crate) gives: oneshot::Sender<Own<S>>,
}

/// Whether a stream may still migrate.
enum Next<S> {
    /// The stream will not migrate.
    Stays,
    /// The stream will request a dedicated connection if it becomes a bulk transfer.
    Asks(oneshot::Sender<Box<Wish<S>>>),
    /// A dedicated connection may arrive.
    Awaits(Awaited<S>),
}

/// A client connection that is a session stream, or has migrated from one.
pub(crate) struct Movable<S> {
    /// The session stream, until both directions have left it.
    stream: Option<Tunnel>,
    /// Counts the stream in the metrics while it is in the session.
    open: Option<Open>,
    own: Option<Own<S>>,
    says: Way,
    hears: Way,
    next: Next<S>,
}

/// Adds a migration ticket to the response that accepts a stream, and returns the pending migration.
pub(crate) fn offer(
    mut answer: Response<()>,
    expected: &Arc<Expected>,
    caller: &Arc<str>,
    endpoint: &EndpointId,
) -> (Response<()>, Option<Awaited<ServerStream>>) {
    let awaited = expected.add(caller, endpoint).map(|(ticket, awaited)| {
        ticket.write(answer.headers_mut());
        awaited
    });
    (answer, awaited)
}

fn lost() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the dedicated connection of a large transfer broke")
}

impl<S: Far> Movable<S> {
    /// Creates a stream that does not migrate.
    pub(crate) fn new(stream: Tunnel) -> Self {
        let (says, hears) = (Way::Stream, Way::Stream);
        Movable { stream: Some(stream), open: None, own: None, says, hears, next: Next::Stays }
    }

    /// Creates an inbound stream, which its caller may migrate.
    pub(crate) fn called(stream: Tunnel, open: Open, awaited: Option<Awaited<S>>) -> Self {
        let next = awaited.map_or(Next::Stays, Next::Awaits);
        Movable { open: Some(open), next, ..Movable::new(stream) }
    }

    /// Lets the stream request a dedicated connection from now on.
    pub(crate) fn asks(&mut self, open: Open) -> oneshot::Receiver<Box<Wish<S>>> {
        let (asks, wish) = oneshot::channel();
        (self.open, self.next) = (Some(open), Next::Asks(asks));
        wish
    }

    /// Waits until the peer has accepted the stream.
    ///
    /// # Errors
    /// Fails if the peer refuses the stream.
    pub(crate) fn poll_taken(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().map_or(Poll::Ready(Ok(())), |stream| stream.poll_taken(cx))
    }

    /// Called after I/O. A bulk transfer requests a dedicated connection, once.
    fn moved(&mut self) {
        if !matches!(self.next, Next::Asks(_)) {
            return;
        }
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.is_bulk()) else { return };
        let Next::Asks(asks) = std::mem::replace(&mut self.next, Next::Stays) else { return };
        let Some((ticket, reached)) = stream.ticket() else { return stream.stays() };
        let (gives, own) = oneshot::channel();
        if asks.send(Box::new(Wish { ticket, reached, gives })).is_ok() {
            self.next = Next::Awaits(Awaited { own, _token: None });
        }
    }

    /// Switches to the dedicated connection, if it has arrived.
    fn meet(&mut self, cx: &mut Context<'_>) {
        let Next::Awaits(awaited) = &mut self.next else { return };
        // Most streams never migrate, so skip the poll for them.
        if self.hears != Way::Own && !self.stream.as_ref().is_some_and(Tunnel::is_bulk) {
            return;
        }
        let Poll::Ready(came) = Pin::new(&mut awaited.own).poll(cx) else { return };
        self.next = Next::Stays;
        let Ok(own) = came else { return self.stream.iter().for_each(Tunnel::stays) };
        self.own = Some(own);
        if self.says.moves()
            && let Some(stream) = &mut self.stream
        {
            stream.goes_on_elsewhere();
        }
        self.part();
    }

    /// Releases the session stream once neither direction uses it.
    fn part(&mut self) {
        if self.own.is_some() && self.says != Way::Stream && self.hears != Way::Stream {
            (self.stream, self.open) = (None, None);
        }
    }

    /// The current target of writes.
    fn listener(&mut self) -> io::Result<&mut dyn Far> {
        let listener = match self.says {
            Way::Stream => self.stream.as_mut().map(|stream| stream as &mut dyn Far),
            Way::Own => self.own.as_mut().map(|own| &mut *own.stream as &mut dyn Far),
            Way::Over => None,
        };
        listener.ok_or_else(lost)
    }

    /// Reads from the session stream, and records when it ends.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(Err(lost())) };
        if ready!(Pin::new(&mut *stream).poll_fill_buf(cx))?.is_empty() {
            self.hears.ends(stream.is_continued());
            self.meet(cx);
            self.part();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Far> Far for Movable<S> {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        // The session does its own dead peer detection.
        self.own.as_ref().and_then(|own| own.stream.descriptor())
    }

    fn is_taken(&self) -> bool {
        self.stream.as_ref().is_none_or(Tunnel::is_taken)
    }

    fn is_heard(&self) -> bool {
        self.stream.as_ref().is_none_or(Tunnel::is_heard)
    }

    fn wait(&mut self, is_blocked: bool, cx: &mut Context<'_>) -> Poll<io::Error> {
        self.meet(cx);
        match &mut self.stream {
            Some(stream) if self.hears != Way::Own => {
                if is_blocked && self.own.is_some() {
                    stream.rests();
                }
                stream.wait(is_blocked, cx)
            }
            _ => Poll::Pending,
        }
    }

    fn poll_said(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.stream {
            // A reset now would discard data queued in the stream. Keep reading until both directions have migrated.
            Some(_) if self.own.is_some() => Poll::Pending,
            Some(stream) => stream.poll_said(cx),
            None => Poll::Ready(()),
        }
    }

    fn ping(&mut self) -> bool {
        self.says == Way::Own && self.own.as_mut().is_some_and(|own| own.stream.ping())
    }

    fn cut(&mut self) {
        if let Some(stream) = &mut self.stream {
            stream.cut();
        }
        if let Some(own) = &mut self.own {
            own.stream.cut();
        }
    }
}

impl<S: Far> AsyncRead for Movable<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        poll_read_filled(self, cx, into)
    }
}

impl<S: Far> AsyncBufRead for Movable<S> {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        this.meet(cx);
        if this.hears == Way::Stream {
            ready!(this.poll_stream(cx))?;
        }
        match (this.hears, &mut this.stream, &mut this.own) {
            // The bytes that were just found are still buffered.
            (Way::Stream, Some(stream), _) => Pin::new(stream).poll_fill_buf(cx),
            (Way::Own, _, Some(own)) => Pin::new(&mut *own.stream).poll_fill_buf(cx),
            // The peer switched before the dedicated connection was handed over here.
            (Way::Own, _, None) if matches!(this.next, Next::Awaits(_)) => Poll::Pending,
            (Way::Over, ..) => Poll::Ready(Ok(&[])),
            _ => Poll::Ready(Err(lost())),
        }
    }

    fn consume(self: Pin<&mut Self>, n: usize) {
        let this = self.get_mut();
        match (this.hears, &mut this.stream, &mut this.own) {
            (Way::Stream, Some(stream), _) => Pin::new(stream).consume(n),
            (Way::Own, _, Some(own)) => Pin::new(&mut *own.stream).consume(n),
            _ => {}
        }
        this.moved();
    }
}

impl<S: Far> AsyncWrite for Movable<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.meet(cx);
        let n = ready!(Pin::new(this.listener()?).poll_write(cx, bytes))?;
        this.moved();
        Poll::Ready(Ok(n))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.meet(cx);
        match this.says {
            Way::Over => Poll::Ready(Ok(())),
            Way::Stream | Way::Own => Pin::new(this.listener()?).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.says != Way::Over {
            ready!(Pin::new(this.listener()?).poll_shutdown(cx))?;
            this.says.ends(false);
            this.part();
        }
        Poll::Ready(Ok(()))
    }
}
