//! The relay between an application's plain stream and the TLS stream of its peer.
//!
//! Each direction closes separately: EOF on the plain stream becomes close_notify, and the reverse. A stream that breaks (no
//! close_notify) resets the other one, so that a truncated response is never mistaken for a complete one. The reset follows
//! the [final flush](flush) of the data that it had sent. The same holds for a session stream.
//!
//! An idle direction holds no buffer. Small messages are forwarded as they arrive. In a bulk transfer several records go
//! into one write, which costs less than waking the receiver for each.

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

/// A TLS chunk of at least this size is treated as bulk data, and gathered with the records that have already arrived.
const STREAM: usize = 8 * 1024;

/// The size of the replay buffer: enough for a request with its headers.
const OPENING: usize = 8 * 1024;

/// Resolves with the reason when a client has reset its connection while the proxy still connects for it. Such a call must not be
/// delivered late: the client may have retried it.
pub(crate) async fn abandoned(client: &TcpStream) -> &'static str {
    tokio::time::sleep(CLIENT_RESET_DELAY).await;
    let _any_error = client.ready(Interest::ERROR).await;
    "the client reset the connection before it was established"
}

/// The application's first bytes, kept for a retry on another peer if the first one refuses us. They are dropped at the
/// first response.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    said: Vec<u8>,
    over: bool,
}

impl Opening {
    /// A disabled buffer, which keeps nothing.
    pub(crate) fn none() -> Self {
        Opening { said: Vec::new(), over: true }
    }

    /// Whether all data sent so far is buffered, and no response has arrived.
    pub(crate) fn is_kept(&self, traffic: &Traffic) -> bool {
        !self.over && traffic.so_far().1 == 0
    }

    /// How many more bytes may be read.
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

    /// The initial upload state, which replays the buffered bytes. They count as sent again.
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

/// The side on which a relay broke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The application's side.
    Plain,
    /// The peer's side.
    Tls,
}

/// The error of a relay that did not end with both sides closing.
#[derive(Debug, thiserror::Error)]
#[error("the connection to the {} broke: {}", match .side { Side::Plain => "application", Side::Tls => "peer" }, root_cause(.source))]
pub(crate) struct Broken {
    /// The side that broke.
    pub(crate) side: Side,
    /// The cause.
    pub(crate) source: io::Error,
    /// Whether any data had been read from either side.
    pub(crate) touched: bool,
}

fn broke(side: Side) -> impl FnOnce(io::Error) -> Broken {
    move |source| Broken { side, source, touched: true }
}

/// Relays until both directions have ended or one side broke; the caller then drops both. `traffic.sent` counts the bytes
/// into TLS. Bytes in the replay buffer are sent first. `on_accepted` is called once the peer has accepted the connection.
///
/// # Errors
/// Fails when one side broke, after its data has been forwarded.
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
    // Reset by default, which also covers the end of a drain and a killed process.
    reset_on_drop(plain);
    let (mut up, mut down) = (opening.begin(), Down::Moving);
    let mut taken = Some(taken);
    let mut watch = pin!(Watch::new());
    let (mut keepalive, mut is_gone) = (None::<Box<Keepalive>>, false);
    let relayed = poll_fn(|cx| {
        // Poll the download first: its last bytes may let the application close, and a refusal must be seen before any data
        // is read from the application.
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
    // The flushes are boxed: few connections need their memory.
    let flush: Pin<Box<dyn Future<Output = _> + Send>> = match relayed {
        Ok(()) => {
            end_on_drop(plain);
            return Ok(());
        }
        // A read from a dead peer's socket would never end.
        Err(broken) if is_gone => return Err(broken),
        Err(broken) => match broken.side {
            Side::Plain => Box::pin(flush_to_peer(plain, tls, (&mut up, &down), traffic, broken)),
            Side::Tls => Box::pin(flush_to_application(plain, tls, (&up, &mut down), traffic, broken)),
        },
    };
    flush.await
}

/// Whether an EOF on the plaintext stream is a real FIN or follows a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Eof {
    /// The application has sent everything.
    Genuine,
    /// The socket was reset, and has reported that already.
    Reset,
}

/// The direction from the plain stream to TLS.
enum Up {
    Reading,
    /// Data was written to TLS, but may not have reached the socket yet.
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
                        // The download waits for the peer's response, which wakes this task.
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

/// The direction from TLS to the plain stream. Bytes stay in rustls's buffer until the application reads them.
enum Down {
    Moving,
    /// Data gathered from several records, and the error that followed them, if any.
    Writing(Filled, Option<io::Error>),
    Closing,
    Done,
    /// The TLS side failed, and all data received before that was written.
    Failed,
}

impl Down {
    /// Whether data is waiting because the application is not reading.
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
                // The other direction has ended, so the relay does too. Its caller closes the socket, which sends the FIN.
                Down::Closing if is_last => *self = Down::Done,
                Down::Closing => {
                    match ready!(Pin::new(&mut *plain).poll_shutdown(cx)) {
                        // The socket is already disconnected, which counts as closed.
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

/// Writes as much as the application's socket accepts.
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

/// Gathers the available data without waiting, up to one buffer.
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
            // EOF is reported again on the next poll, but an error may not be.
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
