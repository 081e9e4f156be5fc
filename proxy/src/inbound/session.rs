//! The server side of a session. Each accepted stream is forwarded to the application like a connection.
//!
//! The certificate is verified once, in the handshake. Authorization is checked for each stream against the current
//! configuration. A session accepts no new streams once its certificate has expired, its root is gone, or its service has
//! disabled sessions; the caller then reconnects. The same applies while applications leave much data unread.

use super::{Dialled, Undialled, dial, heard, refused};
use crate::authz::peer::Peer;
use crate::config::snapshot::{Inbound, Place, Snapshot};
use crate::context::Context;
use crate::inbound::connect_retry::Fallback;
use crate::inbound::handshake_authz::Hearing;
use crate::inbound::route::{Lost, Probes, Routed, route};
use crate::io::poll_on_wake::on_call;
use crate::io::tcp_stream::ServerStream;
use crate::listen::conn_limit::{Gate, Pass};
use crate::session::flow_control::Windows;
use crate::session::frames::Frames;
use crate::session::memory_budget::{Guest, Holder};
use crate::session::migration::{Movable, offer};
use crate::session::proxy_status::Refusal;
use crate::session::rapid_reset::{Conduct, Consequence};
use crate::session::recv_buffer::Stock;
use crate::session::transport::{Carrier, Told};
use crate::session::tunnel::Tunnel;
use crate::session::{self, LIFE, TUNNEL, max_age};
use crate::telemetry::connection_stats::Failure;
use crate::telemetry::connections::{Connection, Over};
use crate::telemetry::metrics::{Direction, Route, Verdict};
use crate::timeouts::HANDSHAKE;
use crate::tls;
use crate::tls::server::Carries;
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{Method, Request};
use sealane_core::diagnostics::summary::Reason as Cause;
use sealane_core::time::Millis;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_trust::clock;
use sealane_trust::svid::Svid;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How long the application connection that was dialled for the first stream is held. That stream normally follows the
/// handshake at once.
const FIRST: Duration = Duration::from_secs(1);
/// The interval of the idle check, and so the minimum idle timeout of a session. Callers close theirs sooner.
const LOOK: Duration = Duration::from_secs(60);

/// How long to try to deliver the final GOAWAY. Without this limit, a caller that reads nothing would hold its permit
/// forever.
const LAST_WORD: Duration = Duration::from_secs(5);

/// The reason recorded for a stream that its caller cancelled.
const TAKEN_BACK: &str = "the caller disconnected before the application accepted the connection";

/// The caller and target of a session.
struct Opened {
    /// The server name (SNI) from the session's TLS handshake.
    name: Option<String>,
    /// The source address.
    from: SocketAddr,
    /// The caller's verified certificate.
    caller: Svid,
    /// The caller's cluster at the time of the handshake.
    peer: Arc<Peer>,
    /// Whether the session's backends have their own proxies. A gateway terminates only sessions for backends without one.
    is_proxied: bool,
}

/// A stream's application connection. For the first stream it is dialled before the handshake finishes.
pub(super) struct First {
    pub(super) connection: Connection,
    pub(super) dialled: Dialled,
}

struct Session {
    opened: Opened,
    /// The caller's SPIFFE ID, the key for memory accounting.
    whom: Arc<str>,
    told: Arc<Told>,
    conduct: Mutex<Conduct>,
    /// Cancelled to stop accepting new streams.
    leaves: CancellationToken,
    /// Cancelled to close the session at once.
    ends: CancellationToken,
}

/// Serves a session until it ends.
pub(super) async fn serve(
    context: &Arc<Context>,
    pass: &Pass,
    stream: ServerStream,
    (name, from, peer): (Option<String>, SocketAddr, Arc<Peer>),
    first: First,
) {
    let Some(caller) = tls::server::svid(&stream) else {
        return first.unused(Verdict::Failed, "the caller's certificate cannot be read");
    };
    let is_proxied = first.dialled.place.inbound_port.is_some();
    let opened = Opened { name, from, caller, peer, is_proxied };
    let session = Arc::new(Session::new(opened));
    let carrier = Carrier::new(stream, Frames::of_caller(), Arc::clone(&session.told));
    // Boxed, so that the session does not keep memory for its handshake.
    match Box::pin(timeout(HANDSHAKE, session::server().handshake(carrier))).await {
        Ok(Ok(streams)) => drive(context, pass, &session, streams, first).await,
        Ok(Err(error)) => first.unused(Verdict::Failed, &format!("session setup failed: {error}")),
        Err(_) => first.unused(Verdict::Failed, "session setup timed out after 5 s"),
    }
}

/// Drives an established session and accepts its streams.
async fn drive(
    context: &Arc<Context>,
    pass: &Pass,
    session: &Arc<Session>,
    mut streams: h2::server::Connection<Carrier<ServerStream>, Bytes>,
    first: First,
) {
    let _active = context.metrics.sessions.session(Direction::Inbound);
    let guest = context.held.enter(&session.whom);
    let mut first = Some(first);
    let mut patience = pin!(sleep(FIRST));
    let mut leaves = pin!(on_call(async {
        tokio::select! {
            () = context.drain.began() => {}
            () = session.leaves.cancelled() => {}
        }
    }));
    let mut ends = pin!(on_call(session.over(Duration::ZERO)));
    let (mut is_leaving, mut is_ending, mut is_used, mut is_busy) = (false, false, false, false);
    let mut due = pin!(on_call(Windows::of(&context.held, Arc::clone(&session.whom)).due()));
    let mut pace = pin!(on_call(session.told.pace.keep(streams.ping_pong())));
    let began = Instant::now();
    let mut looks = interval_at(began + LOOK, LOOK);
    loop {
        tokio::select! {
            // Check shutdown first, so that a flood of streams cannot delay it.
            biased;
            () = &mut leaves, if !is_leaving => {
                is_leaving = true;
                streams.graceful_shutdown();
            }
            () = &mut ends => {
                if is_ending {
                    break;
                }
                is_ending = true;
                streams.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
                ends.set(on_call(session.over(LAST_WORD)));
            }
            (windows, size) = &mut due => {
                let told = streams.set_initial_window_size(size);
                due.set(on_call(windows.tried(size, told).due()));
            }
            () = &mut pace => break,
            came = streams.accept() => match came {
                Some(Ok((request, respond))) => {
                    let counted = guest.as_ref().and_then(Guest::stream);
                    if counted.is_none() {
                        // A caller over its limits gets only the stream that it opened the session for.
                        session.leaves.cancel();
                    }
                    let is_late = is_used && session.leaves.is_cancelled();
                    (is_used, is_busy) = (true, true);
                    let stream = Stream { request, respond, first: first.take(), is_late, counted };
                    let begin = Box::pin(stream.begin(Arc::clone(context), Arc::clone(session), pass.gate()));
                    context.drain.serve(live(begin, Arc::clone(&session.opened.peer)));
                }
                Some(Err(error)) => {
                    tracing::debug!(from = %session.opened.from, %error, "an inbound session from another proxy failed");
                    break;
                }
                None => break,
            },
            () = &mut patience, if first.is_some() => {
                if let Some(first) = first.take() {
                    first.unused(Verdict::Closed, "the session began without a stream");
                }
            }
            _ = looks.tick() => {
                // A session without streams now may have had many since the last check.
                let rests = !std::mem::take(&mut is_busy) && !streams.has_streams();
                if rests && is_leaving {
                    // h2 would wait forever for the caller to acknowledge the graceful shutdown.
                    session.ends.cancel();
                } else if rests || began.elapsed() > LIFE {
                    session.leaves.cancel();
                }
            }
        }
    }
    if let Some(first) = first.take() {
        first.unused(Verdict::Closed, "the session ended without a stream");
    }
}

impl First {
    /// Discards the unused application connection. Its caller was authorized, so it does not count against the
    /// pre-authentication limit.
    fn unused(self, verdict: Verdict, why: &str) {
        let First { connection, dialled } = self;
        dialled.visit.was_harmless();
        connection.end(verdict, why);
    }
}

impl Session {
    fn new(opened: Opened) -> Self {
        Session {
            whom: opened.caller.spiffe_id.to_string().into(),
            opened,
            told: Arc::default(),
            conduct: Mutex::default(),
            leaves: CancellationToken::new(),
            ends: CancellationToken::new(),
        }
    }

    /// Waits until the session must end, and then for `delay`.
    async fn over(&self, pause: Duration) {
        tokio::select! {
            () = self.opened.peer.gone.cancelled() => {}
            () = self.ends.cancelled() => {}
        }
        sleep(pause).await;
    }

    /// Counts a stream that was cancelled or refused. Too many of them end the session (rapid reset protection). Our own
    /// proxies abandon a session at the first refusal.
    fn goes_too_far(&self, context: &Context) {
        let mut conduct = self.conduct.lock().unwrap_or_else(PoisonError::into_inner);
        match conduct.takes_back(now_ms()) {
            None => {}
            Some(Consequence::Leaves) => {
                context.metrics.turned_away("session_abused");
                self.leaves.cancel();
            }
            Some(Consequence::Ends) => self.ends.cancel(),
        }
    }

    /// Routes a new stream by the current configuration.
    fn find(&self, snapshot: &Snapshot) -> Result<(Arc<Inbound>, Vec<Arc<Place>>), Turned> {
        let (service, mut places) = match route(snapshot, self.opened.name.as_deref(), Probes::Refused) {
            Ok(Routed::Service(service, places, _)) => (service, places),
            Err(Lost::NoneReady(..)) => return Err(Turned::Refused(Refusal::Application)),
            Ok(Routed::Probe) | Err(_) => return Err(Turned::Refused(Refusal::Unknown)),
        };
        let peer = snapshot.peers.get(&self.opened.peer.name);
        if !stands(&self.opened, peer, service.carries, clock::now()) {
            return Err(Turned::Again);
        }
        places.retain(|place| place.inbound_port.is_some() == self.opened.is_proxied);
        match places.is_empty() {
            true => Err(Turned::Refused(Refusal::Application)),
            false => Ok((service, places)),
        }
    }

    fn record(&self, context: &Context, service: &Inbound) -> Connection {
        let Opened { name, from, caller, peer, .. } = &self.opened;
        let connection = context.connections.begin(Direction::Inbound, Some(&service.service), *from);
        connection.note(|facts| {
            facts.sni.clone_from(name);
            facts.route = Some(Route::Terminated);
            facts.local = Some(context.identity.current().spiffe_id);
            facts.peer = Some(caller.spiffe_id.clone());
            facts.cluster = Some(peer.name.clone());
        });
        connection
    }

    /// The memory account for a stream, which terminates its connection if the budget is exceeded.
    fn holder(&self, context: &Context, connection: &Connection) -> Holder {
        Holder {
            held: Arc::clone(&context.held),
            peer: Arc::clone(&self.whom),
            is_ours: false,
            end: connection.revoked(),
        }
    }

    /// Authorizes the caller, and dials the application.
    async fn lead(
        &self,
        context: &Context,
        service: &Inbound,
        places: &[Arc<Place>],
        connection: &Connection,
    ) -> Result<Dialled, Barred> {
        let caller = &self.opened.caller.spiffe_id;
        if !service.admission.admits(caller) {
            return Err(Barred::Denied(format!(
                "{caller} is no longer authorized to call {}",
                service.service
            )));
        }
        let dialled = match Hearing::new(service, places) {
            None => dial(context, places, connection, Fallback::CallerRetry, None).await,
            Some(hearing) if hearing.hears(caller) => {
                heard(context, service, &hearing, None, connection, Fallback::CallerRetry).await
            }
            Some(hearing) => {
                let why = refused(context, service, &hearing);
                return Err(Barred::Denied(why.unwrap_or_else(|| format!("{caller} is not authorized"))));
            }
        };
        dialled.map_err(Barred::Dead)
    }
}

/// Whether a session may accept new streams: its certificate is valid, its cluster's roots are unchanged, and the service
/// still allows sessions.
fn stands(opened: &Opened, peer: Option<&Arc<Peer>>, carries: Carries, now: Millis) -> bool {
    let knows = |peer: &Arc<Peer>| Arc::ptr_eq(peer, &opened.peer) || peer.bundle == opened.peer.bundle;
    carries == Carries::Sessions && !opened.caller.is_expired(now) && peer.is_some_and(knows)
}

/// Why a stream is rejected before authorization.
#[derive(Debug, PartialEq, Eq)]
enum Turned {
    /// The caller gets this refusal.
    Refused(Refusal),
    /// The session is closing. The caller may retry on a new connection.
    Again,
}

/// Why a stream reached no application.
enum Barred {
    /// The caller is not authorized.
    Denied(String),
    /// No application answers.
    Dead(Undialled),
}

/// A newly opened stream.
struct Stream {
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    first: Option<First>,
    /// The stream arrived after GOAWAY. The final stream ID is sent only once the caller answers a ping, so a caller could
    /// otherwise open streams forever.
    is_late: bool,
    /// The permit within the caller's stream limit.
    counted: Option<OwnedSemaphorePermit>,
}

/// A stream that is connected to an application.
struct Taken {
    stream: Movable<ServerStream>,
    connection: Connection,
    dialled: Dialled,
    /// The permits of the caller's stream limit and of the connection limiter.
    _places: (Option<OwnedSemaphorePermit>, Option<Pass>),
}

/// Runs a stream: authorize, dial, relay. The setup future is boxed, so that an idle stream stays small.
async fn live(begin: Pin<Box<impl Future<Output = Option<Box<Taken>>>>>, peer: Arc<Peer>) {
    let Some(mut taken) = begin.await else { return };
    taken.dialled.carry(&mut taken.stream, &peer, taken.connection).await;
}

impl Stream {
    /// Authorizes the caller and dials the application; `None` if the stream was refused.
    async fn begin(
        self,
        context: Arc<Context>,
        session: Arc<Session>,
        gate: Arc<Gate>,
    ) -> Option<Box<Taken>> {
        let taken = self.take(&context, &session, &gate).await;
        if taken.is_none() {
            session.goes_too_far(&context);
        }
        taken
    }

    async fn take(self, context: &Context, session: &Session, gate: &Arc<Gate>) -> Option<Box<Taken>> {
        let Stream { request, mut respond, first, is_late, counted } = self;
        let open = context.metrics.sessions.stream(Direction::Inbound);
        if !is_tunnel(&request) {
            if let Some(first) = first {
                first.unused(Verdict::Refused, "the session began with an unsupported request");
            }
            refuse(&mut respond, Refusal::Request);
            return None;
        }
        let mut came = (request.into_body(), Stock::default());
        // Only the first response needs to carry the gateway drain time.
        let drain = first.as_ref().and_then(|_| context.current.load().gateway_drain);
        let (First { connection, dialled }, pass) = match first {
            // The first stream uses the session's own connection permit.
            Some(first) => (first, None),
            None if is_late => {
                respond.send_reset(Reason::REFUSED_STREAM);
                return None;
            }
            None => {
                let pass = match gate.enter(session.opened.from.ip()) {
                    Ok(pass) => pass,
                    Err(closed) => {
                        context.metrics.turned_away(closed.reason());
                        refuse(&mut respond, Refusal::Full);
                        return None;
                    }
                };
                pass.settle();
                (next(context, session, &mut respond, &mut came).await?, Some(pass))
            }
        };
        let offered = offer(max_age::taken(drain), &context.expected, &session.whom, &dialled.place.endpoint);
        let (answer, own) = offered;
        let Ok(send) = respond.send_response(answer, false) else {
            dialled.visit.was_harmless();
            connection.end(Verdict::Closed, TAKEN_BACK);
            return None;
        };
        let holder = session.holder(context, &connection);
        let stream = Movable::called(Tunnel::taken(came, send, Arc::clone(&session.told), holder), open, own);
        Some(Box::new(Taken { stream, connection, dialled, _places: (counted, pass) }))
    }
}

/// Routes, authorizes and dials for a later stream; `None` if it was refused.
async fn next(
    context: &Context,
    session: &Session,
    respond: &mut SendResponse<Bytes>,
    (receive, stock): &mut (RecvStream, Stock),
) -> Option<First> {
    let found = match context.held.is_much() {
        true => Err(Turned::Again),
        false => session.find(&context.current.load()),
    };
    let (service, places) = match found {
        Ok(found) => found,
        Err(Turned::Refused(refusal)) => {
            refuse(respond, refusal);
            return None;
        }
        Err(Turned::Again) => {
            session.leaves.cancel();
            respond.send_reset(Reason::REFUSED_STREAM);
            return None;
        }
    };
    let connection = session.record(context, &service);
    // A caller may send a whole window before any application accepts the stream.
    let _counted = session.holder(context, &connection).count(receive.flow_control().clone());
    let taken_back = poll_fn(|cx| match stock.fill(receive, cx) {
        Ok(()) => respond.poll_reset(cx).map(drop),
        Err(_) => Poll::Ready(()),
    });
    let led = tokio::select! {
        led = session.lead(context, &service, &places, &connection) => led,
        () = taken_back => {
            connection.end(Verdict::Closed, TAKEN_BACK);
            return None;
        }
        Over { why, reason } = connection.over(&session.opened.peer.gone) => {
            refuse(respond, if reason == Cause::OwnLimit { Refusal::Full } else { Refusal::Denied });
            connection.fail(Verdict::Failed, why, &[Failure::new(reason, why)]);
            return None;
        }
    };
    match led {
        Ok(dialled) => return Some(First { connection, dialled }),
        Err(Barred::Denied(why)) => {
            refuse(respond, Refusal::Denied);
            let failure = Failure::new(Cause::NotAllowed, &why);
            connection.fail(Verdict::Refused, why, &[failure]);
        }
        Err(Barred::Dead(undialled)) => {
            refuse(respond, Refusal::Application);
            connection.fail(Verdict::Failed, undialled.to_string(), undialled.failures());
        }
    }
    None
}

/// Whether a stream's request is for a tunnel to the application.
fn is_tunnel(request: &Request<RecvStream>) -> bool {
    let protocol = request.extensions().get::<h2::ext::Protocol>();
    request.method() == Method::CONNECT && protocol.is_some_and(|protocol| protocol.as_str() == TUNNEL)
}

fn refuse(respond: &mut SendResponse<Bytes>, refusal: Refusal) {
    // Ignore the error: the caller has disconnected.
    let _ = respond.send_response(refusal.answer(), true);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::items::Item;
    use crate::role::tests::{Chain, Cluster, LOCALHOST, nobody};
    use sealane_core::name::ClusterName;

    #[tokio::test]
    async fn a_session_stands_while_its_certificate_its_root_and_the_wish_for_sessions_do() {
        let mut chain = Chain::to(nobody().await).await;
        let east: ClusterName = "east".parse().unwrap();
        let peer = |chain: &Chain| chain.server.context.current.load().peers.get(&east).cloned();
        let caller = chain.client.context.identity.current();
        let (now, end) = (clock::now(), caller.not_after);
        let opened = Opened {
            name: None,
            from: (LOCALHOST, 1).into(),
            caller,
            peer: peer(&chain).unwrap(),
            is_proxied: false,
        };
        let then = peer(&chain);
        assert!(stands(&opened, then.as_ref(), Carries::Sessions, now));
        assert!(!stands(&opened, then.as_ref(), Carries::Single, now));
        assert!(!stands(&opened, then.as_ref(), Carries::Sessions, Millis(end.0 + 1)));
        assert!(!stands(&opened, None, Carries::Sessions, now));
        let again = chain.east.peer(false);
        chain.server.tell(vec![Item::Peer(again)]);
        assert!(stands(&opened, peer(&chain).as_ref(), Carries::Sessions, now), "the same root");
        chain.server.tell(vec![Item::Peer(Cluster::new("east").peer(false))]);
        assert!(!stands(&opened, peer(&chain).as_ref(), Carries::Sessions, now), "another root");
    }
}
