//! A caller's session: its streams are taken one by one, and each is led to the application as a connection would be.
//!
//! The certificate was verified once, in the handshake. Whether its owner may come in, and to which places, is decided for each
//! stream by the configuration of that moment. A session whose certificate or root is over, or whose service wants no sessions
//! any more, takes no new streams: the caller comes again. The same holds while applications leave much unread.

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

/// How long the application that was dialled for the first stream waits for it. It comes right behind the handshake.
const FIRST: Duration = Duration::from_secs(1);
/// How long a session is kept without a stream, at least. Callers end theirs sooner.
const LOOK: Duration = Duration::from_secs(60);

/// How long a caller whose session ends may take to hear that. One that reads nothing would keep its place here.
const LAST_WORD: Duration = Duration::from_secs(5);

/// Why a stream was not led on that its caller took back.
const TAKEN_BACK: &str = "the caller went away before the application took the connection";

/// Who opened a session, and what for.
struct Opened {
    /// The server name of the handshake.
    name: Option<String>,
    /// Where it comes from.
    from: SocketAddr,
    /// What the caller proved.
    caller: Svid,
    /// Its cluster, as it was then.
    peer: Arc<Peer>,
    /// Whether its places have proxies of their own. A gateway ends only the sessions for those that have none.
    is_proxied: bool,
}

/// The first stream: the application was dialled before the handshake was finished.
pub(super) struct First {
    pub(super) connection: Connection,
    pub(super) dialled: Dialled,
}

struct Session {
    opened: Opened,
    /// The caller, to whom memory is counted.
    whom: Arc<str>,
    told: Arc<Told>,
    conduct: Mutex<Conduct>,
    /// It takes no new streams.
    leaves: CancellationToken,
    /// It ends at once.
    ends: CancellationToken,
}

/// Serves a session until it ends: one that came with this server name, from this address, and from this cluster.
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
    // Apart: the session must not keep room for its beginning.
    match Box::pin(timeout(HANDSHAKE, session::server().handshake(carrier))).await {
        Ok(Ok(streams)) => drive(context, pass, &session, streams, first).await,
        Ok(Err(error)) => first.unused(Verdict::Failed, &format!("the session did not begin: {error}")),
        Err(_) => first.unused(Verdict::Failed, "the session did not begin within 5 s"),
    }
}

/// Moves the bytes of a session that has begun, and takes its streams.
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
            // The end first: streams without end must not keep it off.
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
                        // Beyond its caller's limits it carries the stream that it was opened for, and no others.
                        session.leaves.cancel();
                    }
                    let is_late = is_used && session.leaves.is_cancelled();
                    (is_used, is_busy) = (true, true);
                    let stream = Stream { request, respond, first: first.take(), is_late, counted };
                    let begin = Box::pin(stream.begin(Arc::clone(context), Arc::clone(session), pass.gate()));
                    context.drain.serve(live(begin, Arc::clone(&session.opened.peer)));
                }
                Some(Err(error)) => {
                    tracing::debug!(from = %session.opened.from, %error, "a session of another proxy broke");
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
                // A caller may have none just now, and many in between.
                let rests = !std::mem::take(&mut is_busy) && !streams.has_streams();
                if rests && is_leaving {
                    // The HTTP/2 library would wait for the caller's consent for ever.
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
    /// Nobody needs it. The application saw a connection of somebody who may come in.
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

    /// Waits until it must end, and for so long after that.
    async fn over(&self, pause: Duration) {
        tokio::select! {
            () = self.opened.peer.gone.cancelled() => {}
            () = self.ends.cancelled() => {}
        }
        sleep(pause).await;
    }

    /// A stream came to nothing: its caller took it back, or it was refused. A caller with too many of them loses the session. Ours
    /// leave it at the first refusal.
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

    /// Where a new stream may go now.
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

    /// Counts what a stream holds, and ends its connection when that is too much.
    fn holder(&self, context: &Context, connection: &Connection) -> Holder {
        Holder {
            held: Arc::clone(&context.held),
            peer: Arc::clone(&self.whom),
            is_ours: false,
            end: connection.revoked(),
        }
    }

    /// Dials the application for a caller that may come in.
    async fn lead(
        &self,
        context: &Context,
        service: &Inbound,
        places: &[Arc<Place>],
        connection: &Connection,
    ) -> Result<Dialled, Barred> {
        let caller = &self.opened.caller.spiffe_id;
        if !service.admission.admits(caller) {
            return Err(Barred::Denied(format!("{caller} may not call {} any more", service.service)));
        }
        let dialled = match Hearing::new(service, places) {
            None => dial(context, places, connection, Fallback::CallerRetry, None).await,
            Some(hearing) if hearing.hears(caller) => {
                heard(context, service, &hearing, None, connection, Fallback::CallerRetry).await
            }
            Some(hearing) => {
                let why = refused(context, service, &hearing);
                return Err(Barred::Denied(why.unwrap_or_else(|| format!("{caller} may not come in"))));
            }
        };
        dialled.map_err(Barred::Dead)
    }
}

/// Whether a session may take new streams: its certificate and the roots that it was verified by hold, and the service still wants
/// sessions.
fn stands(opened: &Opened, peer: Option<&Arc<Peer>>, carries: Carries, now: Millis) -> bool {
    let knows = |peer: &Arc<Peer>| Arc::ptr_eq(peer, &opened.peer) || peer.bundle == opened.peer.bundle;
    carries == Carries::Sessions && !opened.caller.is_expired(now) && peer.is_some_and(knows)
}

/// Why a stream is not led on that was not looked at closer.
#[derive(Debug, PartialEq, Eq)]
enum Turned {
    /// The caller is told why.
    Refused(Refusal),
    /// The session is over, and the caller may come again by another connection.
    Again,
}

/// Why no application took a stream.
enum Barred {
    /// The caller may not come in.
    Denied(String),
    /// None answers.
    Dead(Undialled),
}

/// A stream that was opened just now.
struct Stream {
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    first: Option<First>,
    /// The session takes no new ones. Its caller hears which is the last only when it answers a ping, so it could go on for ever.
    is_late: bool,
    /// Among the streams of its caller.
    counted: Option<OwnedSemaphorePermit>,
}

/// A stream that an application has taken.
struct Taken {
    stream: Movable<ServerStream>,
    connection: Connection,
    dialled: Dialled,
    /// Its places among the streams of its caller, and at the gate.
    _places: (Option<OwnedSemaphorePermit>, Option<Pass>),
}

/// The life of a stream: rights, application, bytes. What it needs to begin is allocated apart, so that it is small at rest.
async fn live(begin: Pin<Box<impl Future<Output = Option<Box<Taken>>>>>, peer: Arc<Peer>) {
    let Some(mut taken) = begin.await else { return };
    taken.dialled.carry(&mut taken.stream, &peer, taken.connection).await;
}

impl Stream {
    /// Checks the caller's rights, and dials the application; `None` when the caller was told why not.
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
                first.unused(Verdict::Refused, "the session began with a request that is not known here");
            }
            refuse(&mut respond, Refusal::Request);
            return None;
        }
        let mut came = (request.into_body(), Stock::default());
        // Only the first stream's caller may not know it yet.
        let drain = first.as_ref().and_then(|_| context.current.load().gateway_drain);
        let (First { connection, dialled }, pass) = match first {
            // It has the session's own place at the gate.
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

/// Leads one more stream to the application; `None` when it was told why not.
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
    // A caller may send a whole window before any application takes it.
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

/// Whether a stream asks for a connection to the application.
fn is_tunnel(request: &Request<RecvStream>) -> bool {
    let protocol = request.extensions().get::<h2::ext::Protocol>();
    request.method() == Method::CONNECT && protocol.is_some_and(|protocol| protocol.as_str() == TUNNEL)
}

fn refuse(respond: &mut SendResponse<Bytes>, refusal: Refusal) {
    // Whoever went away need not hear it.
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
