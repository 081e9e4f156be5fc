//! Inbound connections from peers, shared by sidecars and by gateways that terminate TLS.
//!
//! A connection carries either a single stream, or a session with many.

pub(crate) mod capture;
pub(crate) mod connect_retry;
pub(crate) mod handshake_authz;
mod migration;
pub(crate) mod revocation;
pub(crate) mod route;
mod session;

use crate::authz::audit::{Call, Outcome};
use crate::authz::peer::Peer;
use crate::balance::{Caller, Visit, reprobe};
use crate::config::snapshot::{Inbound, Place};
use crate::context::Context;
use crate::identity::expired;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::{Opening, Side, relay};
use crate::io::tcp_stream::{Far, ServerStream};
use crate::listen::conn_limit::{Gate, Pass};
use crate::telemetry::connection_stats::{End, Failure};
use crate::telemetry::connections::{Connection, Over};
use crate::telemetry::metrics::{Direction, Route, Verdict};
use crate::timeouts::APP_HEDGE_DELAY;
use crate::tls::client_hello::Alert;
use crate::tls::read_hello::{Hello, ReadError, refuse};
use crate::tls::{self, ALPN_CONTINUE};
use connect_retry::{AttemptError, Fallback, Load, StopReason, Tries, Unserved, more_from_caller};
use handshake_authz::Hearing;
use sealane_core::diagnostics::summary::Reason;
use sealane_trust::clock;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How long one connect to an application may take before a new one replaces it, in milliseconds. The kernel doubles the pause
/// between SYN retransmits, and a burst of callers retransmits in step. A fresh connect with jitter finds room in a full listen
/// queue sooner.
const RECONNECT_INTERVAL_MS: std::ops::Range<u64> = 1_100..1_900;

/// A connection whose ClientHello was read.
#[derive(Debug)]
pub(crate) struct Arrived {
    /// The accepted TCP connection.
    pub(crate) stream: TcpStream,
    /// The ClientHello.
    pub(crate) hello: Hello,
    /// The source address.
    pub(crate) from: SocketAddr,
}

impl Arrived {
    /// Sends the alert `internal_error`, so that the caller retries elsewhere.
    pub(crate) async fn unanswered(self) {
        let Arrived { stream, hello, .. } = self;
        drop(hello);
        refuse(stream, Alert::InternalError).await;
    }
}

/// Applies the connection limits and reads the ClientHello; `None` if the connection was rejected.
pub(crate) async fn named(
    context: &Context,
    gate: &Arc<Gate>,
    mut stream: TcpStream,
    from: SocketAddr,
) -> Option<(Pass, TcpStream, Hello)> {
    let pass = match gate.enter(from.ip()) {
        Ok(pass) => pass,
        Err(closed) => {
            context.metrics.turned_away(closed.reason());
            reset_on_drop(&stream);
            return None;
        }
    };
    let read = tokio::select! {
        read = tls::read_hello::hello(&mut stream) => read,
        _ = evicted(context, &pass) => {
            reset_on_drop(&stream);
            return None;
        }
    };
    let alert = match read {
        Ok(hello) if !hello.asks.tls13 => Alert::ProtocolVersion,
        // A forwarded ALPN protocol need not be known here. For terminated connections the handshake negotiates it.
        Ok(hello) if !hello.asks.is_ours() => Alert::NoApplicationProtocol,
        Ok(hello) => return Some((pass, stream, hello)),
        Err(error) => {
            tracing::debug!(%from, %error, "a connection did not begin with a TLS ClientHello");
            context.metrics.turned_away(error.reason());
            if matches!(error, ReadError::Hello(_)) {
                refuse(stream, Alert::DecodeError).await;
            }
            return None;
        }
    };
    context.metrics.turned_away("not_our_protocol");
    refuse(stream, alert).await;
    None
}

/// Waits until the limiter evicts the connection.
pub(crate) async fn evicted(context: &Context, pass: &Pass) -> io::Error {
    pass.evicted().await;
    context.metrics.turned_away("evicted");
    io::Error::other("closed, because its source address opened too many connections")
}

/// Terminates TLS here. The application is dialled before the handshake finishes, so a dead application fails the handshake
/// and the caller can retry elsewhere. The handshake comes first if the pre-authentication limit is reached, or if access
/// policies deny the caller at the dialled backend. Returns the connection if no application answers, or if our certificate
/// has expired.
///
/// A connection that migrates a stream is handed to that stream.
pub(crate) async fn terminate(
    context: &Arc<Context>,
    pass: &Pass,
    arrived: Arrived,
    service: &Inbound,
    places: &[Arc<Place>],
    fallback: Fallback,
) -> Option<Arrived> {
    if arrived.hello.asks.offers(ALPN_CONTINUE) {
        Box::pin(migration::serve(context, pass, arrived, service)).await;
        return None;
    }
    let Arrived { stream, hello, from } = arrived;
    let connection = context.connections.begin(Direction::Inbound, Some(&service.service), from);
    connection.note(|facts| {
        facts.sni.clone_from(&hello.asks.server_name);
        facts.route = Some(Route::Terminated);
    });
    if let Some(why) = expired(&context.identity.current(), clock::now()) {
        let failure = Failure::new(Reason::Certificate, &why);
        connection.fail(Verdict::Failed, why, &[failure]);
        return Some(Arrived { stream, hello, from });
    }
    let dialled = match dial(context, places, &connection, fallback, Some((&stream, pass))).await {
        Ok(dialled) => Some(dialled),
        Err(Undialled::ProveFirst) => None,
        Err(Undialled::Dead(Unserved { stop: StopReason::Cancelled, why, failures })) => {
            reset_on_drop(&stream);
            connection.fail(Verdict::Failed, why, &failures);
            return None;
        }
        Err(dead @ Undialled::Dead(_)) => {
            connection.fail(Verdict::Failed, dead.to_string(), dead.failures());
            return Some(Arrived { stream, hello, from });
        }
    };
    let hearing = Hearing::new(service, places);
    let config = match &hearing {
        Some(hearing) => hearing.config(&context.identity),
        None => Arc::clone(&service.tls),
    };
    let config = if context.held.is_much() { tls::server::single(&config) } else { config };
    let handshake = tokio::select! {
        handshake = tls::server::finish(stream, hello.bytes, config) => handshake,
        error = evicted(context, pass) => Err(error),
    };
    let mut stream = match handshake {
        Ok(stream) => stream,
        Err(error) => {
            let refused = hearing.and_then(|hearing| refused(context, service, &hearing));
            fail_handshake(connection, refused, &error);
            return None;
        }
    };
    pass.settle();
    // Use the peer that verified the caller: its root may have been replaced during the handshake.
    let verified = |_| service.admission.cluster_of(&tls::server::peer(&stream)?).cloned();
    let Some(peer) = identify(context, &stream, &connection).and_then(verified) else {
        let why = "the peer's cluster was removed during the handshake";
        connection.fail(Verdict::Refused, why, &[Failure::new(Reason::NotAllowed, why)]);
        return None;
    };
    let dialled = match (dialled, hearing) {
        (dialled, Some(hearing)) => {
            heard(context, service, &hearing, dialled, &connection, Fallback::None).await
        }
        (Some(dialled), None) => Ok(dialled),
        (None, None) => dial(context, places, &connection, Fallback::None, None).await,
    };
    let dialled = match dialled {
        Ok(dialled) => dialled,
        Err(undialled) => {
            reset_on_drop(stream.get_ref().0.socket());
            connection.fail(Verdict::Failed, undialled.to_string(), undialled.failures());
            return None;
        }
    };
    if tls::server::is_session(&stream) {
        let (name, first) = (hello.asks.server_name, session::First { connection, dialled });
        Box::pin(session::serve(context, pass, stream, (name, from, peer), first)).await;
    } else {
        dialled.carry(&mut stream, &peer, connection).await;
    }
    None
}

/// Records a failed handshake. `refused` is the reason, if access policies denied the caller.
fn fail_handshake(connection: Connection, refused: Option<String>, error: &io::Error) {
    let failure = match &refused {
        Some(why) => Some(Failure::new(Reason::NotAllowed, why)),
        None => Failure::arriving(error),
    };
    let why = refused.unwrap_or_else(|| format!("handshake: {}", tls::why(error)));
    connection.fail(Verdict::Refused, why, failure.as_slice());
}

/// Counts a caller that access policies denied in the handshake, and returns the reason; `None` if the handshake failed
/// otherwise.
fn refused(context: &Context, service: &Inbound, hearing: &Hearing) -> Option<String> {
    let ruling = hearing.ruling()?;
    let (caller, policies) = (&ruling.caller, ruling.refusal()?);
    let (service, outcome) = (Some(&service.service), Outcome::Refused);
    context.metrics.judged.note(Call { service, caller, policies: &policies, outcome }, clock::now());
    Some(format!("{caller} is denied by AccessPolicy {}", policies.join(", ")))
}

/// Connects an authenticated caller to a backend that allows it: the one already dialled, or else another.
async fn heard(
    context: &Context,
    service: &Inbound,
    hearing: &Hearing,
    dialled: Option<Dialled>,
    connection: &Connection,
    fallback: Fallback,
) -> Result<Dialled, Undialled> {
    let open = hearing.open();
    let dialled = match dialled.filter(|dialled| open.iter().any(|place| Arc::ptr_eq(place, &dialled.place)))
    {
        Some(dialled) => dialled,
        None => dial(context, &open, connection, fallback, None).await?,
    };
    let policies = hearing.tried(&dialled.place);
    if let Some(ruling) = hearing.ruling().filter(|_| !policies.is_empty()) {
        let (service, outcome) = (Some(&service.service), Outcome::Passed);
        context
            .metrics
            .judged
            .note(Call { service, caller: &ruling.caller, policies, outcome }, clock::now());
    }
    Ok(dialled)
}

/// A connection to an application.
struct Dialled {
    place: Arc<Place>,
    application: TcpStream,
    visit: Visit,
    _load: Load,
}

/// An error connecting to an application.
#[derive(Debug, thiserror::Error)]
enum Undialled {
    /// The pre-authentication limit is reached.
    #[error("the caller must authenticate first")]
    ProveFirst,
    /// No backend answers.
    #[error("the application is not responding: {}", .0.why)]
    Dead(Unserved),
}

impl Undialled {
    /// The failure at each backend.
    fn failures(&self) -> &[Failure] {
        match self {
            Undialled::ProveFirst => &[],
            Undialled::Dead(unserved) => &unserved.failures,
        }
    }
}

/// Connects to one of the applications. `unauthenticated` is the caller's connection while its handshake is not finished.
async fn dial(
    context: &Context,
    places: &[Arc<Place>],
    connection: &Connection,
    fallback: Fallback,
    unauthenticated: Option<(&TcpStream, &Pass)>,
) -> Result<Dialled, Undialled> {
    let (tries, mark) = (Tries::new(context, places, End::Application, fallback), context.mark);
    // Box the future, so that an open connection does not keep the memory for its connect attempts.
    let dialling = Box::pin(tries.run(
        |place, _| async move {
            let Some((caller, pass)) = unauthenticated else {
                return dial_one(place, mark, Caller::Proven).await;
            };
            let dialled =
                until(dial_one(place, mark, Caller::Unknown), caller_gone(context, caller, pass)).await;
            dialled.map_err(AttemptError::Cancelled)?
        },
        |place, to| {
            let probe = move || async move { matches!(connect_once(to, mark).await, Some(Ok(_))) };
            reprobe::spawn(&place.health, APP_HEDGE_DELAY, probe);
        },
    ));
    let dialled = dialling.await.map_err(|unserved| match unserved.stop {
        StopReason::Unauthenticated => Undialled::ProveFirst,
        StopReason::Exhausted | StopReason::Cancelled => Undialled::Dead(unserved),
    })?;
    connection.note(|facts| facts.upstream = Some(dialled.place.application().to_string()));
    Ok(dialled)
}

/// Connects to one application. It keeps trying while the listen queue is full: [`Tries`] sets the deadline.
async fn dial_one(place: &Arc<Place>, mark: Option<u32>, caller: Caller) -> Result<Dialled, AttemptError> {
    let mut visit = place.strangers.admit(caller).await.ok_or(AttemptError::Unauthenticated)?;
    let load = Load::on(place);
    loop {
        match connect_once(place.application(), mark).await {
            None => {}
            Some(Ok(application)) => {
                visit.connected();
                place.health.served();
                return Ok(Dialled { place: Arc::clone(place), application, visit, _load: load });
            }
            Some(Err(error)) => {
                visit.was_harmless();
                return Err(AttemptError::Connect(error));
            }
        }
    }
}

/// Makes one connect attempt to an application; `None` if it timed out.
async fn connect_once(to: SocketAddr, mark: Option<u32>) -> Option<io::Result<TcpStream>> {
    let interval = Duration::from_millis(rand::random_range(RECONNECT_INTERVAL_MS));
    timeout(interval, tls::client::connect(to, mark)).await.ok()
}

/// Waits until the caller closes its connection or is evicted, while a slow application is being connected.
async fn caller_gone(context: &Context, caller: &TcpStream, pass: &Pass) -> io::Error {
    // Never cancel a fast connect: the application would get an empty connection that is not counted.
    sleep(APP_HEDGE_DELAY).await;
    tokio::select! {
        Err(error) = more_from_caller(caller) => error,
        error = evicted(context, pass) => error,
    }
}

/// Records the identities from this connection's certificates. Returns the peer's cluster; `None` if it has been removed.
pub(crate) fn identify(
    context: &Context,
    stream: &ServerStream,
    connection: &Connection,
) -> Option<Arc<Peer>> {
    let peer = tls::server::peer(stream)?;
    let snapshot = context.current.load();
    let cluster = snapshot.peers.values().find(|p| p.trust_domain == *peer.trust_domain()).cloned();
    connection.note(|facts| {
        facts.local = Some(context.identity.current().spiffe_id);
        facts.peer = Some(peer);
        facts.cluster = cluster.as_ref().map(|c| c.name.clone());
    });
    cluster
}

impl Dialled {
    /// Relays bytes between the caller and the application.
    async fn carry(self, stream: &mut impl Far, peer: &Peer, connection: Connection) {
        let Dialled { place, mut application, visit, _load } = self;
        connection.note(|facts| facts.application = Some(place.application()));
        connection.made();
        visit.was_harmless();
        carry(&mut application, stream, peer, connection).await;
    }
}

async fn carry(application: &mut TcpStream, stream: &mut impl Far, peer: &Peer, connection: Connection) {
    let mut opening = Opening::none();
    let relaying = relay(application, stream, connection.traffic(), &mut opening, || ());
    let relayed = match until(relaying, connection.over(&peer.gone)).await {
        Ok(relayed) => relayed,
        Err(Over { why, reason }) => {
            reset_on_drop(application);
            stream.cut();
            return connection.fail(Verdict::Failed, why, &[Failure::new(reason, why)]);
        }
    };
    match relayed {
        Ok(()) => connection.end(Verdict::Closed, ""),
        Err(broken) => {
            // Reset the other side, so that it does not mistake a truncated stream for a complete one.
            match broken.side {
                Side::Plain => stream.cut(),
                Side::Tls => reset_on_drop(application),
            }
            let why = broken.to_string();
            // A caller that disconnects is not a failure.
            let failure = (broken.side == Side::Plain).then(|| Failure::new(Reason::Broken, &why));
            connection.fail(Verdict::Failed, why, failure.as_slice());
        }
    }
}
