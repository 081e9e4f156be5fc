//! The relay between an application's plain stream and the TLS stream of its peer.
//!
//! Each direction ends for itself: the end of a plain stream becomes close_notify, and a close_notify the end of the
//! plain stream. A stream that breaks (no close_notify) breaks the other one too, so that nobody takes half an answer
//! for a whole one. That happens only after the [final flush](flush) of what it had sent. The same holds for a stream of a kept session.
//!
//! A direction at rest holds no buffer. A message goes on as it came; of a stream several records go on
//! in one write, which costs less than a wake-up of the other side for each.

pub(crate) mod final_flush;
pub(crate) mod keepalive;
mod teardown;

use crate::io::byte_count::Traffic;
use crate::io::dead_peer::{Fault, Watch};
use crate::io::linger::{end_on_drop, reset_on_drop};
use crate::io::tcp_stream::{Far, Filled, Lent, PLAIN, poll_read_lent};
use crate::timeouts::CLIENT_RESET_DELAY;
use keepalive::Keepalive;
use sealane_runtime::error_text::root_cause;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use teardown::{flush_to_application, flush_to_peer};
use tokio::io::{AsyncBufRead, AsyncWrite, Interest};
use tokio::net::TcpStream;

/// A piece of TLS from here on is part of a stream rather than a message: it waits for what else is there already.
const STREAM: usize = 8 * 1024;

/// The most that is kept of what an application said first: a request with its headers.
const OPENING: usize = 8 * 1024;

/// Resolves with the reason when a client has reset its connection while the proxy still connects for it. Such a call must not be
/// delivered late: the client may have retried it.
pub(crate) async fn abandoned(client: &TcpStream) -> &'static str {
    tokio::time::sleep(CLIENT_RESET_DELAY).await;
    let _any_error = client.ready(Interest::ERROR).await;
    "the client reset the connection before it was established"
}

/// What an application said before its peer said anything: there to be said to another one, when the first refuses us. It is
/// kept until there is an answer.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    said: Vec<u8>,
    over: bool,
}

impl Opening {
    /// Nothing will be kept.
    pub(crate) fn none() -> Self {
        Opening { said: Vec::new(), over: true }
    }

    /// Whether all is still there that was ever said, and nothing was answered.
    pub(crate) fn is_kept(&self, traffic: &Traffic) -> bool {
        !self.over && traffic.so_far().1 == 0
    }

    /// How much more can be kept.
    fn room(&self) -> usize {
        if self.over { PLAIN } else { OPENING - self.said.len() }
    }

    fn says(&mut self, bytes: &[u8]) {
        if self.over {
            return;
        }
        if self.said.len() + bytes.len() > OPENING {
            *self = Self::none();
        } else {
            self.said.extend_from_slice(bytes);
        }
    }

    /// Begins with what was said to another peer. It counts as sent again, because it is.
    fn begin(&self) -> Up {
        if self.said.is_empty() {
            return Up::Reading;
        }
        let mut buffer = Lent::take();
        let length = self.said.len();
        buffer[..length].copy_from_slice(&self.said);
        Up::Writing(Filled::new(buffer, length))
    }
}

/// On which side a relay broke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The application's.
    Plain,
    /// The peer's.
    Tls,
}

/// A relay that did not end by both sides closing.
#[derive(Debug, thiserror::Error)]
#[error("the connection to the {} broke: {}", match .side { Side::Plain => "application", Side::Tls => "peer" }, root_cause(.source))]
pub(crate) struct Broken {
    /// Where.
    pub(crate) side: Side,
    /// Why.
    pub(crate) source: io::Error,
    /// Whether anything was taken from either side before.
    pub(crate) touched: bool,
}

fn broke(side: Side) -> impl FnOnce(io::Error) -> Broken {
    move |source| Broken { side, source, touched: true }
}

/// Relays until both directions ended or one side broke; then the caller drops both. `traffic.sent` counts what goes into TLS. What the opening has kept of
/// an earlier relay is said first. `taken` is called once somebody at the other end has taken the connection.
///
/// # Errors
/// When one side broke, after what it had sent was passed on.
pub(crate) async fn relay<T>(
    plain: &mut TcpStream,
    tls: &mut T,
    traffic: &Traffic,
    opening: &mut Opening,
    taken: impl FnOnce(),
) -> Result<(), Broken>
where
    T: Far,
{
    // Also where nobody is left to say so: at the end of a drain, and when the process is killed.
    reset_on_drop(plain);
    let (mut up, mut down) = (opening.begin(), Down::Moving);
    let mut taken = Some(taken);
    let mut watch = pin!(Watch::new());
    let (mut keepalive, mut is_gone) = (None::<Box<Keepalive>>, false);
    let relayed = poll_fn(|cx| {
        // Down first: its last bytes may be what lets the application close, and a refusal must be seen before
        // anything is taken from it.
        let untouched = matches!(up, Up::Reading) && traffic.so_far() == (0, 0);
        let moved = down.poll(plain, tls, traffic, matches!(up, Up::Done), cx);
        let moved = moved.map_err(|e| Broken { touched: !untouched || traffic.so_far() != (0, 0), ..e })?;
        if tls.is_taken()
            && let Some(taken) = taken.take()
        {
            taken();
        }
        if !opening.over && traffic.so_far().1 > 0 {
            *opening = Opening::none();
        }
        let sent = up.poll(plain, tls, traffic, (opening, Eof::Genuine), cx)?;
        if moved.is_ready() && sent.is_ready() {
            return Poll::Ready(Ok(()));
        }
        if let Poll::Ready(error) = tls.wait(down.is_blocked(), cx) {
            return Poll::Ready(Err(broke(Side::Tls)(error)));
        }
        if !matches!((&up, &down), (Up::Reading | Up::Flushing, Down::Moving)) {
            watch.as_mut().keep_looking();
        }
        if tls.descriptor().is_some() && matches!(up, Up::Reading) {
            let keepalive = keepalive.get_or_insert_with(|| Box::new(Keepalive::new()));
            if let Poll::Ready(pinged) = keepalive.poll_ping(tls, traffic.so_far(), cx) {
                is_gone = pinged.is_err();
                pinged.map_err(broke(Side::Tls))?;
                up = Up::Flushing;
                cx.waker().wake_by_ref();
            }
        }
        let sockets = [Some(plain.as_fd()), tls.descriptor()];
        let (at, fault) = ready!(watch.as_mut().poll_fault(traffic.so_far(), sockets, cx));
        is_gone = matches!(fault, Fault::Gone);
        Poll::Ready(Err(broke(if at == 0 { Side::Plain } else { Side::Tls })(fault.into())))
    })
    .await;
    // The flushes are boxed: few connections need the room for them.
    let flush: Pin<Box<dyn Future<Output = _> + Send>> = match relayed {
        Ok(()) => {
            end_on_drop(plain);
            return Ok(());
        }
        // Reading from such a socket would never end.
        Err(broken) if is_gone => return Err(broken),
        Err(broken) => match broken.side {
            Side::Plain => Box::pin(flush_to_peer(plain, tls, (&mut up, &down), traffic, broken)),
            Side::Tls => Box::pin(flush_to_application(plain, tls, (&up, &mut down), traffic, broken)),
        },
    };
    flush.await
}

/// What the end of the plain stream means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Eof {
    /// The application has sent everything.
    Genuine,
    /// The socket was reset, and has reported that already.
    Reset,
}

/// Plain to TLS.
enum Up {
    Reading,
    /// Written to TLS, but perhaps not yet to its socket.
    Flushing,
    Writing(Filled),
    Closing,
    Done,
}

impl Up {
    fn poll<T: Far>(
        &mut self,
        plain: &mut TcpStream,
        tls: &mut T,
        traffic: &Traffic,
        (opening, eof): (&mut Opening, Eof),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Broken>> {
        loop {
            match self {
                Up::Reading | Up::Flushing => {
                    if matches!(self, Up::Flushing)
                        && Pin::new(&mut *tls).poll_flush(cx).map_err(broke(Side::Tls))?.is_ready()
                    {
                        *self = Up::Reading;
                    }
                    let most = match tls.is_taken() {
                        true => PLAIN,
                        false if tls.is_heard() => opening.room(),
                        false => 0,
                    };
                    if most == 0 {
                        // What comes from the other end wakes us: the way down waits for it.
                        return Poll::Pending;
                    }
                    *self = match ready!(poll_read_lent(plain, most, cx)).map_err(broke(Side::Plain))? {
                        Some(filled) => {
                            opening.says(filled.rest());
                            Up::Writing(filled)
                        }
                        None if eof == Eof::Genuine => Up::Closing,
                        None => {
                            return Poll::Ready(Err(broke(Side::Plain)(
                                io::ErrorKind::ConnectionReset.into(),
                            )));
                        }
                    };
                }
                Up::Writing(filled) => {
                    let write = Pin::new(&mut *tls).poll_write(cx, filled.rest());
                    let n = ready!(write).map_err(broke(Side::Tls))?;
                    traffic.sent(n);
                    if n == 0 {
                        return Poll::Ready(Err(broke(Side::Tls)(io::ErrorKind::WriteZero.into())));
                    }
                    if filled.consume(n) {
                        *self = Up::Flushing;
                    }
                }
                Up::Closing => {
                    ready!(Pin::new(&mut *tls).poll_shutdown(cx)).map_err(broke(Side::Tls))?;
                    *self = Up::Done;
                }
                Up::Done => return Poll::Ready(Ok(())),
            }
        }
    }
}

/// TLS to plain. The bytes stand in the TLS library's own buffer until the application takes them.
enum Down {
    Moving,
    /// Gathered from several records, and what the TLS side said after them.
    Writing(Filled, Option<io::Error>),
    Closing,
    Done,
    /// The TLS side broke, and all before that was written.
    Failed,
}

impl Down {
    /// Whether it has something that the application does not take.
    fn is_blocked(&self) -> bool {
        matches!(self, Down::Writing(..))
    }

    fn fail(&mut self, error: io::Error) -> Broken {
        *self = Down::Failed;
        broke(Side::Tls)(error)
    }

    fn poll<T: AsyncBufRead + Unpin>(
        &mut self,
        plain: &mut TcpStream,
        tls: &mut T,
        traffic: &Traffic,
        is_last: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Broken>> {
        loop {
            match self {
                Down::Moving => {
                    let chunk =
                        ready!(Pin::new(&mut *tls).poll_fill_buf(cx)).map_err(|error| self.fail(error))?;
                    match chunk.len() {
                        0 => {
                            traffic.heard_all();
                            *self = Down::Closing;
                        }
                        1..STREAM => {
                            let n = ready!(write(plain, chunk, traffic, cx))?;
                            Pin::new(&mut *tls).consume(n);
                        }
                        _ => *self = gather(tls, cx),
                    }
                }
                Down::Writing(filled, after) => {
                    let n = ready!(write(plain, filled.rest(), traffic, cx))?;
                    if filled.consume(n) {
                        let after = after.take();
                        *self = Down::Moving;
                        after.map_or(Ok(()), |error| Err(self.fail(error)))?;
                    }
                }
                // The other direction has ended, so the relay does too. Its caller closes the socket, which says the same.
                Down::Closing if is_last => *self = Down::Done,
                Down::Closing => {
                    match ready!(Pin::new(&mut *plain).poll_shutdown(cx)) {
                        // It is gone already: that is closed enough.
                        Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
                        other => other.map_err(broke(Side::Plain))?,
                    }
                    *self = Down::Done;
                }
                Down::Done | Down::Failed => return Poll::Ready(Ok(())),
            }
        }
    }
}

/// Writes to the application what it takes.
fn write(
    plain: &mut TcpStream,
    bytes: &[u8],
    traffic: &Traffic,
    cx: &mut Context<'_>,
) -> Poll<Result<usize, Broken>> {
    let n = ready!(Pin::new(plain).poll_write(cx, bytes)).map_err(broke(Side::Plain))?;
    traffic.received(n);
    if n == 0 {
        return Poll::Ready(Err(broke(Side::Plain)(io::ErrorKind::WriteZero.into())));
    }
    Poll::Ready(Ok(n))
}

/// Takes what is there, without waiting, up to a buffer full.
fn gather<T: AsyncBufRead + Unpin>(tls: &mut T, cx: &mut Context<'_>) -> Down {
    let mut buffer = Lent::take();
    let (mut end, mut after) = (0, None);
    while end < PLAIN {
        match Pin::new(&mut *tls).poll_fill_buf(cx) {
            Poll::Ready(Ok(chunk)) if !chunk.is_empty() => {
                let n = chunk.len().min(PLAIN - end);
                buffer[end..end + n].copy_from_slice(&chunk[..n]);
                Pin::new(&mut *tls).consume(n);
                end += n;
            }
            // The end is told again when it is asked for again; an error may not be.
            Poll::Ready(Ok(_)) | Poll::Pending => break,
            Poll::Ready(Err(error)) => {
                after = Some(error);
                break;
            }
        }
    }
    Down::Writing(Filled::new(buffer, end), after)
}

#[cfg(test)]
mod tests;
