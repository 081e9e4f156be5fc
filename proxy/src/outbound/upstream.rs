//! Gets the upstream for one connection: a stream of a pooled session, or a dedicated connection.
//!
//! Every handshake offers both, and the called proxy chooses. Through a gateway with several endpoints, a session is shared
//! only if the gateway supports slots. Otherwise all of a caller's connections would go to one endpoint.

use super::Call;
use crate::config::snapshot::{Choice, Dial, SHARE, Via, tls_name};
use crate::context::Context;
use crate::io::tcp_stream::{ClientStream, Far};
use crate::session::flow_control::Windows;
use crate::session::memory_budget::Holder;
use crate::session::migration::{Movable, Wish};
use crate::session::pool::{self, Checkout, Reached, Session, SlotLease, Whose};
use crate::session::{LIFE, Rules};
use crate::telemetry::connections::Connection;
use crate::telemetry::metrics::Direction;
use crate::timeouts::{ADDRESS_HEDGE_DELAY, HANDSHAKE};
use crate::tls::client::{self, DialError, Dialer};
use crate::tls::server::Carries;
use sealane_core::net::sni::{ServerName, Slot, Target, Wanted};
use sealane_runtime::egress::DnsCache;
use std::future::poll_fn;
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot::Receiver;
use tokio::time::timeout;

/// The upstream connection to another proxy: a session stream or a dedicated connection.
pub(super) enum Line {
    /// A dedicated TLS connection.
    Own(Box<ClientStream>),
    /// A stream of a session. It may later migrate to a dedicated connection.
    Shared(Box<Movable<ClientStream>>),
}

/// An open upstream, and the peer that it reached.
pub(super) struct Opened {
    pub(super) line: Line,
    pub(super) reached: Reached,
    /// The TCP connect time; zero for a pooled session.
    pub(super) connected: Duration,
    /// The slot lease, which must be held while the connection is open.
    pub(super) lease: Option<SlotLease>,
}

/// Whether a connection may use a pooled session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolPolicy {
    /// Use a pooled session if there is one.
    Reuse,
    /// Open a new connection, in this slot if one is given.
    Bypass(Option<Slot>),
}

/// The next step towards an upstream.
pub(super) enum Prepared {
    /// A pooled stream that can send data immediately.
    Ready(Opened),
    /// A stream of an idle session, which must get its response before it sends data. The session counts as stalled after
    /// this duration.
    Unconfirmed(Opened, Duration),
    /// A new connection is needed.
    Connect(ConnectPlan),
}

/// The parameters for [`connect`].
pub(super) struct ConnectPlan {
    sharing: Sharing,
    whose: Whose,
    opening: pool::Opening,
    lease: Option<SlotLease>,
}

impl ConnectPlan {
    /// Whether the gateway has other slots than the planned one.
    pub(super) fn has_slot(&self) -> bool {
        self.lease.is_some()
    }
}

/// How the sessions with a candidate are shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Any stream may use any session.
    Whole,
    /// Each session has one of this many slots.
    Slots(u32),
    /// Each session carries one stream.
    Never,
}

impl Sharing {
    fn of(choice: &Choice, dial: &Dial, all: &[Arc<Choice>]) -> Self {
        if choice.via != Via::Gateway {
            // The endpoint is fixed, or the gateway terminates the session and picks one for each stream.
            return Sharing::Whole;
        }
        // A cluster's gateways share the weight of its endpoints, and each of them reaches all endpoints.
        let gateways =
            all.iter().filter(|other| other.via == Via::Gateway && other.cluster == choice.cluster);
        let shares = gateways.fold(0, |sum: u32, gateway| sum.saturating_add(gateway.share));
        match shares.saturating_add(SHARE / 2) / SHARE {
            0 | 1 => Sharing::Whole,
            _ if dial.shelf.is_plain() => Sharing::Never,
            endpoints => Sharing::Slots(endpoints),
        }
    }

    fn rules(self, choice: &Choice, dial: &Dial) -> Rules {
        let life = if matches!(choice.via, Via::Direct(_)) { LIFE } else { dial.shelf.life.get() };
        let endpoints = match self {
            Sharing::Slots(endpoints) => Some(endpoints),
            Sharing::Whole | Sharing::Never => None,
        };
        Rules { life, endpoints }
    }
}

/// Opens a stream in a pooled session, or plans a new connection. Success is known only once the peer has accepted the
/// stream.
pub(super) async fn prepare(
    context: &Context,
    call: &Call<'_>,
    connection: &Connection,
    (choice, dial): (&Choice, &Dial),
    policy: PoolPolicy,
) -> Prepared {
    let whose = call.whose(context);
    let sharing = Sharing::of(choice, dial, call.choices);
    let rules = sharing.rules(choice, dial);
    loop {
        let Checkout { seat, lease } = match policy {
            PoolPolicy::Bypass(slot) => dial.shelf.take_new(&whose, rules, slot),
            PoolPolicy::Reuse if sharing == Sharing::Never || context.held.is_much_of_ours() => {
                dial.shelf.take_new(&whose, rules, None)
            }
            PoolPolicy::Reuse => dial.shelf.take(&whose, rules).await,
        };
        let seat = match seat {
            Ok(seat) => seat,
            Err(opening) => return Prepared::Connect(ConnectPlan { sharing, whose, opening, lease }),
        };
        let session = seat.session();
        let (reached, holder) = (session.reached.clone(), holder(context, connection, session));
        let (allows_early_data, stall_timeout) = (session.allows_early_data(), session.stall_timeout());
        // A session that has just closed leaves the pool, and the next one is tried.
        if let Ok(tunnel) = seat.open(holder) {
            let line = Line::Shared(Box::new(Movable::new(tunnel)));
            let opened = Opened { line, reached, connected: Duration::ZERO, lease };
            return match allows_early_data && opened.line.is_heard() {
                true => Prepared::Ready(opened),
                false => Prepared::Unconfirmed(opened, stall_timeout),
            };
        }
    }
}

/// The settings for dialling a candidate with the plain SNI, without a slot.
pub(super) fn dialer(context: &Context, call: &Call<'_>, dial: &Dial) -> Dialer {
    Dialer {
        name: dial.server_name.clone(),
        tls: call.tls(dial),
        mark: context.mark,
        on_kubernetes: context.current.load().on_kubernetes,
        dns: DnsCache::system(),
    }
}

/// The memory account for an outbound stream, which terminates its connection if the budget is exceeded.
fn holder(context: &Context, connection: &Connection, session: &Session) -> Holder {
    Holder { held: Arc::clone(&context.held), peer: session.peer(), is_ours: true, end: connection.revoked() }
}

/// Opens a new connection to a candidate. If it becomes a session that can be shared, adds it to the pool.
///
/// # Errors
/// Fails if the candidate is not reached by the deadline.
pub(super) async fn connect(
    context: &Context,
    call: &Call<'_>,
    connection: &Connection,
    (choice, dial): (&Choice, &Dial),
    plan: ConnectPlan,
    deadline: tokio::time::Instant,
) -> Result<Opened, DialError> {
    let ConnectPlan { sharing, whose, opening, lease } = plan;
    let slot = lease.as_ref().map(|lease| lease.slot);
    let began = Instant::now();
    let reaching = reach(context, call, dial, slot, deadline);
    let (stream, reached, connected) = avoid_slot_while_slow(lease.as_ref(), reaching).await?;
    let carries = if client::is_session(&stream) { Carries::Sessions } else { Carries::Single };
    dial.shelf.carries(carries);
    if carries == Carries::Single {
        return Ok(Opened { line: Line::Own(Box::new(stream)), reached, connected, lease });
    }
    let address = reached.address;
    let broken = |source| DialError::Handshake { address, source };
    let begun = timeout(HANDSHAKE, pool::begin(stream, reached.clone(), began)).await;
    let begun = begun.map_err(|_| broken(io::ErrorKind::TimedOut.into()))?;
    let (session, driven) = begun.map_err(|error| broken(io::Error::other(error)))?;
    // Open the stream before driving the session: the peer may send GOAWAY at once.
    let tunnel = session.seat(Some(opening)).open(holder(context, connection, &session));
    let tunnel = tunnel.map_err(|error| broken(io::Error::other(error)))?;
    let driving = pool::drive(
        driven,
        Arc::downgrade(&session),
        Arc::downgrade(&dial.shelf),
        Arc::clone(&context.metrics),
        context.drain.clone(),
        Windows::of(&context.held, session.peer()),
    );
    context.drain.serve(driving);
    let is_lasting = !sharing.rules(choice, dial).life.is_zero();
    if is_lasting && (sharing == Sharing::Whole || reached.slot.is_some()) {
        dial.shelf.keep(whose, &session);
    }
    Ok(Opened { line: Line::Shared(Box::new(Movable::new(tunnel))), reached, connected, lease })
}

/// Waits for a handshake. If it is slow, marks its slot as avoided before the caller hedges.
async fn avoid_slot_while_slow<T>(
    lease: Option<&SlotLease>,
    handshake: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    let mut handshake = pin!(handshake);
    let Some(lease) = lease else { return handshake.await };
    let result = match timeout(ADDRESS_HEDGE_DELAY, &mut handshake).await {
        Ok(result) => result,
        Err(_) => {
            lease.avoid();
            handshake.await
        }
    };
    result.inspect(|_| lease.restore())
}

/// Dials a candidate with a slot SNI, and falls back to the plain SNI.
async fn reach(
    context: &Context,
    call: &Call<'_>,
    dial: &Dial,
    slot: Option<Slot>,
    deadline: tokio::time::Instant,
) -> Result<(ClientStream, Reached, Duration), DialError> {
    let mut dialer = dialer(context, call, dial);
    // An unpooled session would use much more memory than a dedicated connection.
    if context.held.is_much_of_ours() || !dial.shelf.has_room(&call.whose(context)) {
        dialer.tls = client::single(&dialer.tls);
    }
    if let Some((slot, target)) = slot.map(|slot| (slot, numbered(&dial.target, slot)))
        && let Some(name) = tls_name(&ServerName::Service(target.clone()))
    {
        let by_slot = Dialer { name, ..dialer.clone() };
        match by_slot.dial(&dial.address, &dial.shelf.addresses, deadline).await {
            // The gateway may serve this service without supporting slots. That is not a failure.
            Err(error) if error.is_unrecognized() => dial.shelf.knows_no_slots(),
            Err(error) => return Err(error),
            Ok((stream, address, connected)) => {
                let (name, peer) = (target.to_string(), client::peer(&stream));
                return Ok((stream, Reached { address, name, slot: Some(slot), peer }, connected));
            }
        }
    }
    let dialled = dialer.dial(&dial.address, &dial.shelf.addresses, deadline).await;
    let (stream, address, connected) = dialled?;
    let (name, peer) = (dial.target.to_string(), client::peer(&stream));
    Ok((stream, Reached { address, name, slot: None, peer }, connected))
}

fn numbered(target: &Target, slot: Slot) -> Target {
    Target { wanted: Wanted::Slot(slot), ..target.clone() }
}

impl Line {
    /// Waits until the peer has accepted the connection.
    ///
    /// # Errors
    /// Fails if the peer refuses the stream.
    pub(super) async fn taken(&mut self) -> io::Result<()> {
        match self {
            // The peer finishes the handshake only after its application has accepted.
            Line::Own(_) => Ok(()),
            Line::Shared(tunnel) => poll_fn(|cx| tunnel.poll_taken(cx)).await,
        }
    }

    /// Starts counting the stream, and returns the channel on which it can request migration out of its session.
    pub(super) fn asks(&mut self, context: &Context) -> Option<Receiver<Box<Wish<ClientStream>>>> {
        match self {
            Line::Own(_) => None,
            Line::Shared(stream) => Some(stream.asks(context.metrics.sessions.stream(Direction::Outbound))),
        }
    }
}

impl Far for Line {
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Line::Own(stream) => stream.descriptor(),
            Line::Shared(tunnel) => tunnel.descriptor(),
        }
    }

    fn is_taken(&self) -> bool {
        match self {
            Line::Own(stream) => stream.is_taken(),
            Line::Shared(tunnel) => tunnel.is_taken(),
        }
    }

    fn is_heard(&self) -> bool {
        match self {
            Line::Own(stream) => stream.is_heard(),
            Line::Shared(tunnel) => tunnel.is_heard(),
        }
    }

    fn wait(&mut self, is_blocked: bool, cx: &mut Task<'_>) -> Poll<io::Error> {
        match self {
            Line::Own(stream) => stream.wait(is_blocked, cx),
            Line::Shared(tunnel) => tunnel.wait(is_blocked, cx),
        }
    }

    fn poll_said(&mut self, cx: &mut Task<'_>) -> Poll<()> {
        match self {
            Line::Own(stream) => stream.poll_said(cx),
            Line::Shared(tunnel) => tunnel.poll_said(cx),
        }
    }

    fn ping(&mut self) -> bool {
        match self {
            Line::Own(stream) => stream.ping(),
            Line::Shared(tunnel) => tunnel.ping(),
        }
    }

    fn cut(&mut self) {
        match self {
            Line::Own(stream) => stream.cut(),
            Line::Shared(tunnel) => tunnel.cut(),
        }
    }
}

impl AsyncRead for Line {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Task<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).poll_read(cx, into),
            Line::Shared(tunnel) => Pin::new(tunnel).poll_read(cx, into),
        }
    }
}

impl AsyncBufRead for Line {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Task<'_>) -> Poll<io::Result<&[u8]>> {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).poll_fill_buf(cx),
            Line::Shared(tunnel) => Pin::new(tunnel).poll_fill_buf(cx),
        }
    }

    fn consume(self: Pin<&mut Self>, n: usize) {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).consume(n),
            Line::Shared(tunnel) => Pin::new(tunnel).consume(n),
        }
    }
}

impl AsyncWrite for Line {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Task<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).poll_write(cx, bytes),
            Line::Shared(tunnel) => Pin::new(tunnel).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Task<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).poll_flush(cx),
            Line::Shared(tunnel) => Pin::new(tunnel).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Task<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Line::Own(stream) => Pin::new(stream).poll_shutdown(cx),
            Line::Shared(tunnel) => Pin::new(tunnel).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::recv_buffer::Stock;
    use crate::session::tunnel::Tunnel;
    use bytes::Bytes;
    use h2::{FlowControl, SendStream};
    use http::{Request, Response};
    use tokio::io::AsyncReadExt;

    const PATIENCE: Duration = Duration::from_secs(20);

    /// An upstream whose other end is a stream accepted by this test, with that stream's flow control and send half.
    async fn asked() -> (Line, FlowControl, SendStream<Bytes>) {
        // A small buffer, so that the session's tasks do not consume everything before the test runs.
        let (near, far) = tokio::io::duplex(1024);
        let (mut requests, connection) = h2::client::handshake(far).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("https://sealane/").body(()).unwrap();
        let (answer, send) = requests.send_request(request, false).unwrap();
        tokio::spawn(answer);
        let mut streams = crate::session::server().handshake::<_, Bytes>(near).await.unwrap();
        let (request, mut respond) = streams.accept().await.unwrap().unwrap();
        tokio::spawn(async move {
            while let Some(came) = streams.accept().await {
                came.unwrap();
            }
        });
        let mut receive = request.into_body();
        let flow = receive.flow_control().clone();
        let answer = respond.send_response(Response::new(()), false).unwrap();
        let holder =
            Holder { held: Arc::default(), peer: "somebody".into(), is_ours: false, end: Arc::default() };
        let tunnel = Tunnel::taken((receive, Stock::default()), answer, Arc::default(), holder);
        (Line::Shared(Box::new(Movable::new(tunnel))), flow, send)
    }

    #[tokio::test]
    async fn small_messages_for_an_application_that_does_not_read_end_no_session() {
        // Enough small frames that h2 would close the session if all were queued. They follow a large one.
        const LARGE: usize = 5_000;
        const MESSAGES: usize = 40_000;
        const ALL: usize = LARGE + 8 * MESSAGES;
        let (mut line, flow, mut send) = asked().await;
        send.send_data(vec![7u8; LARGE].into(), false).unwrap();
        for _ in 0..MESSAGES {
            send.send_data(Bytes::from_static(b"a word, "), false).unwrap();
        }
        let all_wait = poll_fn(|cx| {
            assert!(line.wait(true, cx).is_pending());
            if flow.used_capacity() == ALL { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout(PATIENCE, all_wait).await.expect("all arrives");
        let mut heard = vec![0u8; ALL];
        line.read_exact(&mut heard).await.unwrap();
        assert!(heard[..LARGE].iter().all(|byte| *byte == 7) && heard.ends_with(b"a word, a word, "));
    }

    #[tokio::test]
    async fn a_caller_that_goes_away_leaves_nothing_for_an_application_that_does_not_read() {
        let (mut line, flow, mut send) = asked().await;
        send.send_data(Bytes::from_static(b"unread"), false).unwrap();
        let arrives = poll_fn(|cx| {
            assert!(line.wait(true, cx).is_pending());
            if flow.used_capacity() > 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        timeout(PATIENCE, arrives).await.expect("it arrives");
        send.send_reset(h2::Reason::CANCEL);
        let broken = timeout(PATIENCE, poll_fn(|cx| line.wait(true, cx))).await;
        assert_eq!(broken.expect("it is known at once").kind(), io::ErrorKind::Other);
    }
}
