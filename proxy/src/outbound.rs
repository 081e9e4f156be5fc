//! Outbound connections: look up the import, pick a candidate, connect, handshake, relay.
//!
//! Nothing is read from the client until the handshake with a peer has finished. TLS 1.3 lets a server refuse after that, so
//! the next candidate is still tried until the first byte has moved in either direction. A peer that rejects our certificate
//! has forwarded nothing, so the client's first bytes are replayed to the next one.
//!
//! If the peer supports sessions, a connection is a stream of one. It sends at once, but until the peer accepts it, reads
//! from the client are limited to the replay buffer.
//!
//! A slow attempt keeps running while the next candidate is tried. A failed or overtaken attempt counts against its
//! candidate, unless the fault is local or it was a stream of a pooled session.
//!
//! A gateway forwards connections of pods without a proxy the same way, with delegated certificates.

pub(crate) mod capture;
pub(crate) mod listeners;
mod migration;
pub(crate) mod test_call;
mod upstream;

use crate::balance::Standing;
use crate::balance::picker::{Lot, Seen, mark, pick};
use crate::balance::retry::{Broke, Taken, Then, judge};
use crate::config::app_protocol::Speaks;
use crate::config::snapshot::{Choice, Dial, ImportPort, Via};
use crate::context::Context;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::{Opening, Side, abandoned, relay};
use crate::io::tcp_stream::Far;
use crate::session::pool::{Reached, Whose};
use crate::session::proxy_status::Ending;
use crate::telemetry::connection_stats::Failure;
use crate::telemetry::connections::{Connection, Over};
use crate::telemetry::metrics::{Direction, Route, Verdict};
use crate::timeouts::{CALL_TIMEOUT, CALLER_HEDGE_DELAY, CANDIDATE_TIMEOUT, SILENT_CANDIDATE_TIMEOUT};
use crate::tls;
use crate::tls::client::DialError;
use sealane_core::diagnostics::summary::Reason;
use sealane_core::model::service::SessionAffinity;
use sealane_runtime::hedge::{Attempt, HedgeEvent, HedgedAttempts};
use sealane_runtime::monotonic_clock::now_ms;
use sealane_trust::clock;
use sealane_trust::tls::Identity;
use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use upstream::{Line, Opened, PoolPolicy, Prepared};

/// The maximum number of attempts for one connection.
const MAX_ATTEMPTS: usize = 8;

/// The caller's source address was released or reassigned.
const LEFT: Over = Over {
    why: "the caller's address was released or now belongs to another workload",
    reason: Reason::NotAllowed,
};

/// The parameters of one connection to an import.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    /// The candidates.
    pub(crate) choices: &'a [Arc<Choice>],
    /// The client's hash, with ClientIP affinity.
    pub(crate) client: Option<u64>,
    /// The pod for which a gateway calls. `None` in a sidecar.
    pub(crate) behalf: Option<Behalf>,
}

/// A pod without a proxy, on whose behalf a gateway calls.
#[derive(Debug)]
pub(crate) struct Behalf {
    /// The delegated identity to present.
    pub(crate) identity: Identity,
    /// The pod's address; `None` for a test call.
    pub(crate) source: Option<IpAddr>,
    /// Cancelled when the address is released or reassigned.
    pub(crate) over: CancellationToken,
}

impl Call<'_> {
    /// The identity presented to peers.
    fn identity<'a>(&'a self, context: &'a Context) -> &'a Identity {
        self.behalf.as_ref().map_or(&context.identity, |behalf| &behalf.identity)
    }

    fn tls(&self, dial: &Dial) -> Arc<rustls::ClientConfig> {
        match &self.behalf {
            Some(behalf) => tls::client::as_whom(&dial.tls, &behalf.identity),
            None => Arc::clone(&dial.tls),
        }
    }

    /// The pool key: only streams with the same key share a session.
    fn whose(&self, context: &Context) -> Whose {
        let origin = self.behalf.as_ref().and_then(|behalf| behalf.source);
        Whose { origin, shown: self.identity(context).certified() }
    }

    /// Waits until the connection is revoked, and returns the reason.
    async fn over(&self, dial: &Dial, connection: &Connection) -> Over {
        let Some(behalf) = &self.behalf else { return connection.over(&dial.gone).await };
        tokio::select! {
            over = connection.over(&dial.gone) => over,
            () = behalf.over.cancelled() => LEFT,
        }
    }
}

/// Serves a connection of a local application.
pub(crate) async fn serve(context: Arc<Context>, client: TcpStream, from: SocketAddr, import: ImportPort) {
    if context.is_full(Direction::Outbound) {
        context.metrics.turned_away("too_many_connections");
        let why = "this proxy has reached its limit of outbound connections (--max-connections)";
        let failure = Failure::new(Reason::OwnLimit, why);
        context.connections.failed(Direction::Outbound, &import.service, failure);
        return reset_on_drop(&client);
    }
    let snapshot = context.current.load();
    let outbound = snapshot.outbound.get(&import.service).cloned();
    drop(snapshot);
    let connection =
        context.connections.begin(Direction::Outbound, outbound.as_ref().map(|o| &o.service), from);
    let Some(port) = outbound.as_deref().and_then(|o| o.ports.get(&import.port)) else {
        reset_on_drop(&client);
        let ImportPort { service, port } = &import;
        let why = format!("port {port} of {service} is not imported here");
        // The connection record names only imported services, so count the failure separately.
        let failure = Failure::new(Reason::NowhereToGo, &why);
        context.connections.failed(Direction::Outbound, service, failure);
        return connection.end(Verdict::Refused, why);
    };
    match port.speaks {
        Speaks::Opaque => {
            let keeps = outbound.as_deref().is_some_and(|o| o.affinity == SessionAffinity::ClientIp);
            let place = keeps.then(|| mark_of(from.ip()));
            let call = Call { choices: &port.choices, client: place, behalf: None };
            opaque(&context, client, &call, connection).await;
        }
    }
}

/// The affinity hash of an application: that of its pod's address. The loopback address is the same in every pod, so a
/// random number of this proxy replaces it.
fn mark_of(application: IpAddr) -> u64 {
    static OWN: LazyLock<u64> = LazyLock::new(rand::random);
    let address = application.to_canonical();
    if address.is_loopback() { *OWN } else { mark(address.to_string().as_bytes()) }
}

/// Proxies opaque TCP: one upstream connection or stream for each client connection.
pub(crate) async fn opaque(
    context: &Context,
    mut client: TcpStream,
    call: &Call<'_>,
    connection: Connection,
) {
    let mut attempts = Attempts::new(call);
    let mut opening = Opening::default();
    loop {
        let next = match until(attempts.next(context, &connection), abandoned(&client)).await {
            Ok(next) => next,
            Err(why) => return connection.end(Verdict::Failed, why),
        };
        // Keep only the address, so that the connection stays small.
        let next = next
            .map(|(opened, choice, dial)| (opened.line, opened.lease, opened.reached.address, choice, dial));
        let Some((line, _lease, address, choice, dial)) = next else {
            reset_on_drop(&client);
            return connection.fail(Verdict::Refused, attempts.reasons, &attempts.failures);
        };
        let carried =
            carry(context, call, &mut client, (line, choice, dial), &connection, &mut opening).await;
        let Err(Ended { then, verdict, why, reason }) = carried else {
            return connection.end(Verdict::Closed, "");
        };
        let failure = reason.map(|reason| Failure::new(reason, &why).at(address));
        if let (Some(failure), Then::Elsewhere | Then::Blamed) = (&failure, then) {
            attempts.failed(context, choice, &why, failure.clone());
        }
        match then {
            Then::Elsewhere => {}
            Then::Again => attempts.again(choice, &why),
            Then::Blamed | Then::Over => {
                reset_on_drop(&client);
                return connection.fail(verdict, why, failure.as_slice());
            }
        }
    }
}

/// How a connection to a peer ended early.
struct Ended {
    then: Then,
    verdict: Verdict,
    why: String,
    /// `None` if the client itself disconnected, which is not a failure.
    reason: Option<Reason>,
}

async fn carry(
    context: &Context,
    call: &Call<'_>,
    client: &mut TcpStream,
    (mut line, choice, dial): (Line, &Choice, &Dial),
    connection: &Connection,
    opening: &mut Opening,
) -> Result<(), Ended> {
    let traffic = connection.traffic();
    let wish = line.asks(context);
    let taken = || served(choice, connection);
    let relaying = relay(client, &mut line, traffic, opening, taken);
    let over = async {
        tokio::select! {
            why = call.over(dial, connection) => why,
            why = migration::follow(context, call, dial, wish) => why,
        }
    };
    let result = match until(relaying, over).await {
        Ok(result) => result,
        Err(over) => {
            line.cut();
            // Only the called side reports authorization failures.
            let reason = if over.reason == Reason::NotAllowed { Reason::Broken } else { over.reason };
            let (then, verdict) = (Then::Over, Verdict::Failed);
            return Err(Ended { then, verdict, why: over.why.into(), reason: Some(reason) });
        }
    };
    let Err(broken) = result else { return Ok(()) };
    let ours = call.identity(context).current();
    let taken = match broken.touched {
        false => Taken::Nothing,
        true if opening.is_kept(traffic) => Taken::Kept,
        true => Taken::Lost,
    };
    let broke = match (broken.side, Ending::of(&broken.source)) {
        (Side::Plain, _) => Broke::Application,
        (Side::Tls, Some(ending)) => ending.broke(taken),
        (Side::Tls, None) if !tls::is_refusal(&broken.source) => Broke::Peer,
        (Side::Tls, None) if ours.is_expired(clock::now()) => Broke::Expired,
        (Side::Tls, None) => Broke::Refused,
    };
    let then = judge(broke, taken);
    let reason = match broke {
        Broke::Application => None,
        Broke::Expired => Some(Reason::Certificate),
        Broke::Refused => Some(Reason::FarEnd),
        // From the peer's side this is still the handshake. It refuses for a reason other than our certificate.
        Broke::Peer if tls::alert_of(&broken.source).is_some() => Some(Reason::FarEnd),
        Broke::Session | Broke::Peer => Some(Reason::Broken),
    };
    let why = tls::why(&broken.source);
    let (verdict, why) = match broke {
        Broke::Application => {
            // Reset, so that the peer does not mistake a truncated stream for a complete one.
            line.cut();
            (Verdict::Failed, broken.to_string())
        }
        Broke::Expired => {
            let ended = clock::rfc3339(ours.not_after);
            (
                Verdict::Refused,
                format!("this proxy's own certificate expired at {ended}, so no peer accepts it"),
            )
        }
        Broke::Refused => (Verdict::Refused, why),
        Broke::Peer if then == Then::Elsewhere => {
            (Verdict::Failed, format!("the connection ended after the handshake: {why}"))
        }
        Broke::Session | Broke::Peer => (Verdict::Failed, broken.to_string()),
    };
    Err(Ended { then, verdict, why, reason })
}

/// The connect attempts of one connection: retries, hedging and their results.
struct Attempts<'a> {
    call: &'a Call<'a>,
    tried: Vec<bool>,
    count: usize,
    /// The start time of the attempt that connected last.
    began: u64,
    deadline: Instant,
    /// The timeout for one candidate.
    candidate_timeout: Duration,
    reasons: String,
    failures: Vec<Failure>,
    /// The first failed attempt, for the report of a test call.
    first: Option<Box<Missed<'a>>>,
    /// The TCP connect time of the successful attempt.
    connected: Duration,
    /// A pooled session refused the stream. Others may be just as stale, so open a new one.
    opens: bool,
}

/// A failed attempt to reach a candidate.
struct Missed<'a> {
    choice: &'a Choice,
    dial: &'a Dial,
    error: DialError,
    took: Duration,
}

/// An upstream candidate that has a valid dial configuration.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    index: usize,
    choice: &'a Choice,
    dial: &'a Dial,
}

/// The event that completes a connection attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptKind {
    /// The attempt waits for the response to a stream of a pooled session.
    Stream,
    /// The attempt waits for the handshake of a new connection.
    Handshake,
}

/// Why an attempt failed.
enum AttemptError {
    Stream(io::Error),
    Handshake(DialError),
}

type RunningAttempts<'a, 'f> = HedgedAttempts<'f, (Candidate<'a>, AttemptKind), Result<Opened, AttemptError>>;
type CandidateAttempt<'a> = Attempt<(Candidate<'a>, AttemptKind)>;

impl<'a> Attempts<'a> {
    fn new(call: &'a Call<'a>) -> Self {
        let choices = call.choices;
        // A candidate that can not be dialled counts as tried.
        let tried: Vec<bool> = choices.iter().map(|c| c.dial.is_err()).collect();
        let mut reasons = String::new();
        for choice in choices {
            if let Err(unusable) = &choice.dial {
                note(&mut reasons, &format!("{} {}: {unusable}", choice.cluster, choice.via));
            }
        }
        if choices.is_empty() {
            reasons.push_str("this cluster has no route to any of its endpoints");
        }
        let nowhere = tried.iter().all(|tried| *tried);
        let failures = nowhere.then(|| Failure::new(Reason::NowhereToGo, &reasons)).into_iter().collect();
        Attempts {
            call,
            tried,
            count: 0,
            began: 0,
            deadline: Instant::now() + CALL_TIMEOUT,
            candidate_timeout: CANDIDATE_TIMEOUT,
            reasons,
            failures,
            first: None,
            connected: Duration::ZERO,
            opens: false,
        }
    }

    /// Connects to the next candidate that responds; `None` if none is left.
    async fn next(
        &mut self,
        context: &Context,
        connection: &Connection,
    ) -> Option<(Opened, &'a Choice, &'a Dial)> {
        let (candidate, prepared) = self.prepare(context, connection, None).await?;
        let (opened, Candidate { choice, dial, .. }) = match prepared {
            Prepared::Ready(opened) => (opened, candidate),
            // Boxed, so that a connection does not keep memory for its attempts.
            prepared => Box::pin(self.race(context, connection, (candidate, prepared))).await?,
        };
        self.connected = opened.connected;
        connected(connection, choice, self.call.identity(context), &opened.reached);
        if opened.line.is_taken() {
            served(choice, connection);
        }
        Some((opened, choice, dial))
    }

    /// Prepares the next attempt: the given one, or one with the next candidate. `None` when no attempt or no time is left.
    async fn prepare(
        &mut self,
        context: &Context,
        connection: &Connection,
        given: Option<(Candidate<'a>, PoolPolicy)>,
    ) -> Option<(Candidate<'a>, Prepared)> {
        if self.count >= MAX_ATTEMPTS || Instant::now() >= self.deadline {
            return None;
        }
        let policy = if self.opens { PoolPolicy::Bypass(None) } else { PoolPolicy::Reuse };
        let (candidate, policy) = given.or_else(|| Some((self.choose()?, policy)))?;
        self.count += 1;
        let prepared =
            upstream::prepare(context, self.call, connection, (candidate.choice, candidate.dial), policy)
                .await;
        Some((candidate, prepared))
    }

    /// Runs hedged attempts until one connects, beginning with the prepared one.
    async fn race(
        &mut self,
        context: &Context,
        connection: &Connection,
        first: (Candidate<'a>, Prepared),
    ) -> Option<(Opened, Candidate<'a>)> {
        let (mut attempts, mut next) = (RunningAttempts::new(), Some(first));
        // Hedge a stalled stream with a new connection to the same candidate and slot. That shows whether the candidate
        // itself or only an endpoint behind it is unresponsive, and lets a gateway eject that endpoint.
        let (mut reconnect, mut has_stream) = (None, false);
        // The candidate of a stream that failed after it was hedged. It is retried when no other attempt is running.
        let mut deferred: Option<(Candidate<'a>, String)> = None;
        // Another slot of a slow gateway, tried once when no other candidate is left. Released gateways do not hedge.
        let (mut other_slot, mut has_changed_slot) = (None, false);
        loop {
            if let Some((candidate, prepared)) = next.take() {
                // A new session replaces a waiting stream only once its own stream is accepted.
                let must_confirm = std::mem::take(&mut has_stream) && !self.opens;
                match &prepared {
                    Prepared::Ready(_) => {}
                    Prepared::Unconfirmed(opened, _) => {
                        (reconnect, has_stream) =
                            (Some((candidate, PoolPolicy::Bypass(opened.reached.slot))), true);
                    }
                    Prepared::Connect(plan) => {
                        other_slot = (plan.has_slot() && !has_changed_slot)
                            .then_some((candidate, PoolPolicy::Bypass(None)));
                    }
                }
                self.start(&mut attempts, (context, connection), (candidate, prepared), must_confirm);
            }
            let event = attempts.next().await;
            let is_slow = matches!(event, HedgeEvent::Slow);
            match event {
                HedgeEvent::Slow => {}
                HedgeEvent::Exhausted => {
                    let (candidate, why) = deferred.take()?;
                    self.again(candidate.choice, &why);
                }
                HedgeEvent::Finished(winner, Ok(opened)) => {
                    attempts.cancel().for_each(|loser| self.cancelled(context, &loser, &winner));
                    self.began = winner.started_ms;
                    return Some((opened, winner.key.0));
                }
                HedgeEvent::Finished(attempt, Err(AttemptError::Stream(error))) => {
                    let failed = attempt.key.0;
                    if reconnect.take_if(|(candidate, _)| candidate.index == failed.index).is_some() {
                        self.again(failed.choice, &tls::why(&error));
                    } else {
                        deferred = Some((failed, tls::why(&error)));
                    }
                }
                HedgeEvent::Finished(attempt, Err(AttemptError::Handshake(error))) => {
                    other_slot = None;
                    self.dial_failed(context, &attempt, error);
                }
            }
            next = self.prepare(context, connection, reconnect.take()).await;
            if next.is_none() && other_slot.is_some() && is_slow {
                has_changed_slot = true;
                next = self.prepare(context, connection, other_slot.take()).await;
            }
        }
    }

    /// Starts a prepared attempt. With `must_confirm`, a new session counts as connected only when its stream is accepted.
    fn start<'f>(
        &self,
        attempts: &mut RunningAttempts<'a, 'f>,
        (context, connection): (&'f Context, &'f Connection),
        (candidate, prepared): (Candidate<'a>, Prepared),
        must_confirm: bool,
    ) where
        'a: 'f,
    {
        match prepared {
            Prepared::Ready(opened) => {
                attempts.start(
                    (candidate, AttemptKind::Stream),
                    CALLER_HEDGE_DELAY,
                    std::future::ready(Ok(opened)),
                );
            }
            Prepared::Unconfirmed(opened, stall_timeout) => {
                attempts.start((candidate, AttemptKind::Stream), stall_timeout, confirm(opened));
            }
            Prepared::Connect(plan) => {
                let Candidate { choice, dial, .. } = candidate;
                let (call, deadline) = (self.call, self.deadline_for(choice));
                attempts.start((candidate, AttemptKind::Handshake), CALLER_HEDGE_DELAY, async move {
                    let connecting =
                        upstream::connect(context, call, connection, (choice, dial), plan, deadline);
                    let opened = connecting.await.map_err(AttemptError::Handshake)?;
                    if must_confirm { confirm(opened).await } else { Ok(opened) }
                });
            }
        }
    }

    fn deadline_for(&self, choice: &Choice) -> Instant {
        let timeout =
            if choice.health.is_silent() { SILENT_CANDIDATE_TIMEOUT } else { self.candidate_timeout };
        self.deadline.min(Instant::now() + timeout)
    }

    /// Handles an attempt that lost to another. Its candidate can be tried again if the winner fails after all.
    fn cancelled(&mut self, context: &Context, loser: &CandidateAttempt<'a>, winner: &CandidateAttempt<'a>) {
        let (Candidate { index, choice, dial }, kind) = loser.key;
        self.tried[index] = index == winner.key.0.index;
        if kind == AttemptKind::Handshake && index != winner.key.0.index && loser.is_overtaken_by(winner) {
            let why = "another candidate responded first";
            self.eject(context, loser, why);
            self.missed(choice, why, Failure::new(Reason::PlaceUnreachable, why).at(&dial.address));
        }
    }

    fn dial_failed(&mut self, context: &Context, attempt: &CandidateAttempt<'a>, error: DialError) {
        let Candidate { choice, dial, .. } = attempt.key.0;
        let hint =
            if error.is_unrecognized() { " (the service is not, or no longer, exported there)" } else { "" };
        let why = format!("{error}{hint}");
        let had_no_time = !attempt.is_slow() && Instant::now() >= self.deadline;
        if !error.is_ours() && !had_no_time {
            self.eject(context, attempt, &why);
        }
        self.missed(choice, &why, Failure { said: why.clone(), ..Failure::dialling(&error) });
        self.first.get_or_insert_with(|| Box::new(Missed { choice, dial, error, took: attempt.elapsed() }));
    }

    /// Ejects the candidate of a failed attempt. If the attempt was slow, only a background probe tries the candidate again.
    fn eject(&self, context: &Context, attempt: &CandidateAttempt<'a>, why: &str) {
        let Candidate { choice, dial, .. } = attempt.key.0;
        eject(context, choice, attempt.started_ms, why);
        if attempt.is_slow() {
            let (address, addresses) = (dial.address.clone(), Arc::clone(&dial.shelf.addresses));
            upstream::dialer(context, self.call, dial).reprobe(
                &choice.health,
                CALLER_HEDGE_DELAY,
                address,
                addresses,
            );
        }
    }

    fn choose(&mut self) -> Option<Candidate<'a>> {
        loop {
            let now = now_ms();
            let seen: Vec<Seen> = (self.call.choices.iter().zip(&self.tried))
                .map(|(c, tried)| Seen {
                    turn: c.turn,
                    weight: c.share,
                    standing: c.health.standing(now),
                    tried: *tried,
                    mark: c.mark,
                })
                .collect();
            let at = pick(&seen, self.call.client.map_or_else(|| Lot::Roll(rand::random()), Lot::Client))?;
            let choice = &self.call.choices[at];
            if seen[at].standing == Standing::HalfOpen && !choice.health.claim_trial(now) {
                // Another connection has the trial. The candidate counts as ejected until that ends.
                continue;
            }
            (self.tried[at], self.began) = (true, now);
            if let Ok(dial) = &choice.dial {
                return Some(Candidate { index: at, choice, dial });
            }
        }
    }

    fn failed(&mut self, context: &Context, choice: &Choice, why: &str, failure: Failure) {
        eject(context, choice, self.began, why);
        self.missed(choice, why, failure);
    }

    /// Allows a retry of this candidate on a new session. The end of the last session is not its fault.
    fn again(&mut self, choice: &Choice, why: &str) {
        note(&mut self.reasons, &format!("{} {}: {why}", choice.cluster, choice.via));
        self.opens = true;
        let at = self.call.choices.iter().position(|one| std::ptr::eq(&**one, choice));
        if let Some(tried) = at.and_then(|at| self.tried.get_mut(at)) {
            *tried = false;
        }
    }

    /// Records a failed candidate without ejecting it.
    fn missed(&mut self, choice: &Choice, why: &str, failure: Failure) {
        note(&mut self.reasons, &format!("{} {}: {why}", choice.cluster, choice.via));
        self.failures.push(failure.of(&choice.cluster));
    }
}

/// Waits until the peer has accepted the stream.
async fn confirm(mut opened: Opened) -> Result<Opened, AttemptError> {
    opened.line.taken().await.map_err(AttemptError::Stream)?;
    Ok(opened)
}

fn eject(context: &Context, choice: &Choice, began: u64, why: &str) {
    if choice.health.failed(began, now_ms()) {
        context.metrics.ejections.inc();
        tracing::info!(cluster = %choice.cluster, via = %choice.via, why, "ejected a candidate after a failure");
    }
}

fn note(reasons: &mut String, reason: &str) {
    let separator = if reasons.is_empty() { "" } else { "; " };
    // Writing to a String does not fail.
    let _ = write!(reasons, "{separator}{reason}");
}

/// Records that the application at the other end accepted the connection.
fn served(choice: &Choice, connection: &Connection) {
    choice.health.served();
    connection.made();
}

fn connected(connection: &Connection, choice: &Choice, identity: &Identity, reached: &Reached) {
    connection.note(|facts| {
        facts.sni = Some(reached.name.clone());
        facts.local = Some(identity.current().spiffe_id);
        facts.peer.clone_from(&reached.peer);
        facts.cluster = Some(choice.cluster.clone());
        facts.upstream = Some(reached.address.to_string());
        facts.route = Some(match choice.via {
            Via::Direct(_) => Route::Direct,
            Via::Gateway | Via::GatewayItself | Via::GatewayFor(_) | Via::GatewayTo(_) => Route::Gateway,
        });
    });
}
