//! Outbound connections: resolve the destination, pick a candidate by load balancing, connect with retries and hedging,
//! handshake, relay.
//!
//! Nothing is read from the client until the TLS handshake with a peer has finished. TLS 1.3 lets a server refuse after the
//! client has finished its handshake, so the next candidate is still tried until the first byte has moved in either
//! direction. A peer that rejects our certificate has forwarded nothing, so the client's first bytes are replayed to the
//! next candidate.
//!
//! If the peer supports multiplexed sessions, a client connection becomes a stream of a session. The stream sends at once,
//! but until the peer accepts it, reads from the client are limited to the replay buffer.
//!
//! A slow attempt keeps running while the next candidate is tried (hedging). Outlier detection ejects a candidate whose
//! attempt fails or loses to a later one, unless the fault is local or the attempt was a stream of a pooled session.
//!
//! A gateway forwards the connections of pods without a proxy as a sidecar does, but with delegated certificates.

pub(crate) mod capture;
mod failure;
mod http;
pub(crate) mod listeners;
mod lookup;
mod migration;
pub(crate) mod test_call;
mod upstream;

use crate::balance::picker::{CandidateState, PickSeed, pick, stable_hash};
use crate::balance::retry::{ReplayState, RetryDecision};
use crate::balance::{EjectionState, reprobe};
use crate::config::snapshot::destination::{OutboundDestination, ResolvedDestination};
use crate::config::snapshot::{DialConfig, MtlsDial, OutboundPort, UpstreamChoice, UpstreamRoute};
use crate::context::ProxyContext;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::relay::{RelaySide, ReplayBuffer, relay, wait_client_reset};
use crate::io::tcp_stream::{ClientStream, PeerStream};
use crate::session::migration::MigrationRequest;
use crate::session::pool::{PoolKey, RemotePeer};
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::connections::{ConnectionGuard, RevocationReason};
use crate::telemetry::metrics::{ConnectionPath, ConnectionResult, TrafficDirection};
use crate::timeouts::{CALL_TIMEOUT, CALLER_HEDGE_DELAY, CANDIDATE_TIMEOUT, SILENT_CANDIDATE_TIMEOUT};
use crate::tls;
use crate::tls::client::DialError;
use failure::RelayFailure;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_runtime::hedge::{HedgeEvent, HedgedAttempt, HedgedAttempts};
use sealane_runtime::monotonic_clock::now_ms;
use sealane_trust::tls::TlsIdentity;
use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use upstream::{OpenedUpstream, PoolPolicy, PreparedAttempt, Upstream};

/// The retry limit: the maximum number of connect attempts for one outbound connection.
const MAX_ATTEMPTS: usize = 8;

/// Why a connection or a request is refused at `--max-connections`.
const CONNECTION_LIMIT_MESSAGE: &str =
    "this proxy has reached its limit of outbound connections (--max-connections)";

/// The caller's source address was released or reassigned.
const SOURCE_REASSIGNED: RevocationReason = RevocationReason {
    why: "the caller's address was released or now belongs to another workload",
    reason: CallFailureReason::NotAllowed,
};

/// The parameters of one outbound connection.
#[derive(Debug)]
pub(crate) struct OutboundCall<'a> {
    /// The upstream candidates to choose from.
    pub(crate) choices: &'a [Arc<UpstreamChoice>],
    /// The client's hash, with ClientIP affinity.
    pub(crate) client: Option<u64>,
    /// The pod for which a gateway calls. `None` in a sidecar.
    pub(crate) delegated: Option<DelegatedCaller>,
}

/// A pod without a proxy, on whose behalf a gateway calls.
#[derive(Debug)]
pub(crate) struct DelegatedCaller {
    /// The delegated identity to present.
    pub(crate) identity: TlsIdentity,
    /// The pod's address; `None` for a test call.
    pub(crate) source: Option<IpAddr>,
    /// Cancelled when the pod's address is released or reassigned.
    pub(crate) revoked: CancellationToken,
}

impl OutboundCall<'_> {
    /// The identity presented to peers.
    fn identity<'a>(&'a self, context: &'a ProxyContext) -> &'a TlsIdentity {
        self.delegated.as_ref().map_or(&context.identity, |delegated| &delegated.identity)
    }

    fn tls(&self, mtls: &MtlsDial) -> Arc<rustls::ClientConfig> {
        match &self.delegated {
            Some(delegated) => tls::client::with_identity(&mtls.tls, &delegated.identity),
            None => Arc::clone(&mtls.tls),
        }
    }

    /// The pool key: only streams with the same key share a session.
    fn pool_key(&self, context: &ProxyContext) -> PoolKey {
        let origin = self.delegated.as_ref().and_then(|delegated| delegated.source);
        PoolKey { origin, certificate: self.identity(context).certified() }
    }

    /// Migrates a bulk transfer out of its session on request, until the connection is revoked. Returns the reason.
    async fn supervise(
        &self,
        context: &ProxyContext,
        dial: &DialConfig,
        connection: &ConnectionGuard,
        migration: Option<Receiver<Box<MigrationRequest<ClientStream>>>>,
    ) -> RevocationReason {
        tokio::select! {
            why = self.wait_revoked(dial, connection) => why,
            why = migration::migrate_on_request(context, self, dial, migration) => why,
        }
    }

    /// Waits until the connection is revoked, and returns the reason.
    async fn wait_revoked(&self, dial: &DialConfig, connection: &ConnectionGuard) -> RevocationReason {
        let Some(delegated) = &self.delegated else {
            return connection.wait_revoked(&dial.cluster_removed).await;
        };
        tokio::select! {
            over = connection.wait_revoked(&dial.cluster_removed) => over,
            () = delegated.revoked.cancelled() => SOURCE_REASSIGNED,
        }
    }
}

/// Serves a connection of a local application. For a local destination, the caller holds its subscription meanwhile.
pub(crate) async fn serve(
    context: Arc<ProxyContext>,
    mut client: TcpStream,
    from: SocketAddr,
    destination: OutboundDestination,
) {
    let mut replay = ReplayBuffer::default();
    if let Some(service) = http_service(&context, &destination) {
        // Box the future, so that an opaque connection does not need its memory.
        match Box::pin(http::serve(&context, &mut client, from, (&destination, service))).await {
            Some(first_bytes) => replay = ReplayBuffer::with_first_bytes(first_bytes),
            None => return,
        }
    }
    let Some((port, affinity_hash, connection)) = admit(&context, from, &destination) else {
        return reset_on_drop(&client);
    };
    let call = OutboundCall { choices: &port.choices, client: affinity_hash, delegated: None };
    proxy_opaque(&context, &mut client, &mut replay, &call, connection).await;
}

/// The destination's service, if connections to it are handled as HTTP.
fn http_service(context: &ProxyContext, destination: &OutboundDestination) -> Option<ServiceKey> {
    let snapshot = context.current.load();
    snapshot.resolve(destination).filter(|resolved| snapshot.handles_http(&resolved.port))?.service.cloned()
}

/// Resolves the destination of a new connection, and records the connection. Returns the port, the client's affinity hash
/// and the record; `None` if the connection is refused.
fn admit(
    context: &ProxyContext,
    from: SocketAddr,
    destination: &OutboundDestination,
) -> Option<(Arc<OutboundPort>, Option<u64>, ConnectionGuard)> {
    let snapshot = context.current.load();
    let resolved = snapshot.resolve(destination);
    let (is_import, service) = match destination {
        OutboundDestination::Import(import) => (true, Some(&import.service)),
        _ => (false, resolved.as_ref().and_then(|resolved| resolved.service)),
    };
    let count_failure = |reason, why: &str| {
        if let Some(service) = service {
            context.connections.failed(TrafficDirection::Outbound, service, ConnectFailure::new(reason, why));
        }
    };
    if context.is_full(TrafficDirection::Outbound) {
        context.metrics.rejected("too_many_connections");
        count_failure(CallFailureReason::OwnLimit, CONNECTION_LIMIT_MESSAGE);
        return None;
    }
    let configured = service.filter(|service| !is_import || snapshot.outbound.contains_key(*service));
    let connection = context.connections.begin(TrafficDirection::Outbound, configured, from);
    let Some(ResolvedDestination { port, affinity, .. }) = resolved else {
        let why =
            format!("{destination} {}", if is_import { "is not imported here" } else { "has no route" });
        // The connection log names the service only if it is imported, so count this failure for the service separately.
        count_failure(CallFailureReason::NoHealthyUpstream, &why);
        connection.end(ConnectionResult::Refused, why);
        return None;
    };
    Some((port, (affinity == SessionAffinity::ClientIp).then(|| client_hash(from.ip())), connection))
}

/// The ClientIP affinity hash of a local application: the hash of its pod's address. The loopback address is the same in
/// every pod, so it is replaced by a random number that is fixed for this process.
fn client_hash(application: IpAddr) -> u64 {
    static OWN: LazyLock<u64> = LazyLock::new(rand::random);
    let address = application.to_canonical();
    if address.is_loopback() { *OWN } else { stable_hash(address.to_string().as_bytes()) }
}

/// Proxies opaque TCP: one upstream connection or stream for each client connection. The bytes in `replay` are sent first.
pub(crate) async fn proxy_opaque(
    context: &ProxyContext,
    client: &mut TcpStream,
    replay: &mut ReplayBuffer,
    call: &OutboundCall<'_>,
    connection: ConnectionGuard,
) {
    let mut attempts = ConnectAttempts::new(call);
    loop {
        let next = match until(attempts.next(context, &connection), wait_client_reset(client)).await {
            Ok(next) => next,
            Err(why) => return connection.end(ConnectionResult::Failed, why),
        };
        // Of the peer's details keep only the address, so that the connection's future stays small.
        let next = next.map(|(opened, choice, dial)| {
            (opened.upstream, opened.lease, opened.reached.address, choice, dial)
        });
        let Some((upstream, _lease, address, choice, dial)) = next else {
            reset_on_drop(client);
            return connection.fail(ConnectionResult::Refused, attempts.reasons, &attempts.failures);
        };
        let carried =
            relay_upstream(context, call, client, (upstream, choice, dial), &connection, replay).await;
        let Err(RelayFailure { decision, verdict, why, reason }) = carried else {
            return connection.end(ConnectionResult::Closed, "");
        };
        let failure = reason.map(|reason| ConnectFailure::new(reason, &why).at(address));
        if let (Some(failure), RetryDecision::EjectAndRetry | RetryDecision::EjectAndFail) =
            (&failure, decision)
        {
            attempts.eject_and_record(context, choice, &why, failure.clone());
        }
        match decision {
            RetryDecision::EjectAndRetry => {}
            RetryDecision::RetrySameEndpoint => attempts.allow_retry(choice, &why),
            RetryDecision::EjectAndFail | RetryDecision::Fail => {
                reset_on_drop(client);
                return connection.fail(verdict, why, failure.as_slice());
            }
        }
    }
}

async fn relay_upstream(
    context: &ProxyContext,
    call: &OutboundCall<'_>,
    client: &mut TcpStream,
    (mut upstream, choice, dial): (Upstream, &UpstreamChoice, &DialConfig),
    connection: &ConnectionGuard,
    opening: &mut ReplayBuffer,
) -> Result<(), RelayFailure> {
    let traffic = connection.traffic();
    let migration = upstream.migration_requests(context);
    let on_accepted = || record_success(choice, connection);
    let relaying = relay(client, &mut upstream, traffic, opening, on_accepted);
    let failure = match until(relaying, call.supervise(context, dial, connection, migration)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(broken)) => {
            let replay = match broken.has_read_data {
                false => ReplayState::NothingRead,
                true if opening.can_replay(traffic) => ReplayState::Buffered,
                true => ReplayState::Unreplayable,
            };
            let failure = RelayFailure::of(&broken, replay, call.identity(context));
            if broken.side == RelaySide::Tls {
                return Err(failure);
            }
            failure
        }
        Err(revoked) => RelayFailure::revoked(revoked),
    };
    // Reset, so that the peer does not mistake a truncated stream for a complete one.
    upstream.abort();
    Err(failure)
}

/// The connect attempts of one connection: retries, hedging and their results.
struct ConnectAttempts<'a> {
    call: &'a OutboundCall<'a>,
    tried: Vec<bool>,
    count: usize,
    /// The start time of the attempt that connected last.
    began: u64,
    deadline: Instant,
    /// The timeout for one candidate.
    candidate_timeout: Duration,
    reasons: String,
    failures: Vec<ConnectFailure>,
    /// The first failed attempt, for the report of a test call.
    first_failure: Option<Box<FailedAttempt<'a>>>,
    /// The TCP connect time of the successful attempt.
    connect_time: Duration,
    /// Whether a pooled session refused the stream. Other pooled sessions may be just as stale, so the next attempt opens a
    /// new session.
    needs_new_session: bool,
    /// The candidate and the gateway slot to try first, as picked by the request load balancer.
    preferred: Option<(usize, u16)>,
}

/// A failed attempt to reach a candidate.
struct FailedAttempt<'a> {
    choice: &'a UpstreamChoice,
    dial: &'a DialConfig,
    error: DialError,
    took: Duration,
}

/// An upstream candidate that has a valid dial configuration.
#[derive(Clone, Copy)]
struct DialCandidate<'a> {
    index: usize,
    choice: &'a UpstreamChoice,
    dial: &'a DialConfig,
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
enum OutboundAttemptError {
    Stream(io::Error),
    Handshake(DialError),
}

type RunningAttempts<'a, 'f> =
    HedgedAttempts<'f, (DialCandidate<'a>, AttemptKind), Result<OpenedUpstream, OutboundAttemptError>>;
type CandidateAttempt<'a> = HedgedAttempt<(DialCandidate<'a>, AttemptKind)>;

impl<'a> ConnectAttempts<'a> {
    fn new(call: &'a OutboundCall<'a>) -> Self {
        let choices = call.choices;
        // Mark candidates without a valid dial configuration as already tried, so that they are never picked.
        let tried: Vec<bool> = choices.iter().map(|c| c.dial.is_err()).collect();
        let mut reasons = String::new();
        for choice in choices {
            if let Err(unusable) = &choice.dial {
                append_reason(&mut reasons, &format!("{} {}: {unusable}", choice.cluster, choice.via));
            }
        }
        if choices.is_empty() {
            reasons.push_str("this cluster has no route to any of its endpoints");
        }
        let none_usable = tried.iter().all(|tried| *tried);
        let failures = none_usable
            .then(|| ConnectFailure::new(CallFailureReason::NoHealthyUpstream, &reasons))
            .into_iter()
            .collect();
        ConnectAttempts {
            call,
            tried,
            count: 0,
            began: 0,
            deadline: Instant::now() + CALL_TIMEOUT,
            candidate_timeout: CANDIDATE_TIMEOUT,
            reasons,
            failures,
            first_failure: None,
            connect_time: Duration::ZERO,
            needs_new_session: false,
            preferred: None,
        }
    }

    /// Connects to the next candidate that responds; `None` if none is left.
    async fn next(
        &mut self,
        context: &ProxyContext,
        connection: &ConnectionGuard,
    ) -> Option<(OpenedUpstream, &'a UpstreamChoice, &'a DialConfig)> {
        let preferred = self.take_preferred();
        let (candidate, prepared) = self.prepare(context, connection, preferred).await?;
        let (opened, DialCandidate { choice, dial, .. }) = match prepared {
            PreparedAttempt::Ready(opened) => (opened, candidate),
            // Box the future, so that an open connection does not keep the memory for its connect attempts.
            prepared => Box::pin(self.race(context, connection, (candidate, prepared))).await?,
        };
        self.connect_time = opened.connect_time;
        record_upstream(connection, choice, self.call.identity(context), &opened.reached);
        if let UpstreamRoute::ClusterIp(address) = choice.via {
            let reason = "the agent is unreachable, and no cached endpoint responds";
            context.metrics.unresolved_calls.record(address, reason, false);
        }
        if opened.upstream.is_accepted() {
            record_success(choice, connection);
        }
        Some((opened, choice, dial))
    }

    /// Prepares the next connect attempt: to the preselected candidate if there is one, or else to the next candidate.
    /// `None` if the retry limit or the deadline is reached.
    async fn prepare(
        &mut self,
        context: &ProxyContext,
        connection: &ConnectionGuard,
        preselected: Option<(DialCandidate<'a>, PoolPolicy)>,
    ) -> Option<(DialCandidate<'a>, PreparedAttempt)> {
        if self.count >= MAX_ATTEMPTS || Instant::now() >= self.deadline {
            return None;
        }
        let policy = if self.needs_new_session { PoolPolicy::Bypass(None) } else { PoolPolicy::Reuse };
        let (candidate, policy) = preselected.or_else(|| Some((self.choose()?, policy)))?;
        self.count += 1;
        let prepared =
            upstream::prepare(context, self.call, connection, (candidate.choice, candidate.dial), policy)
                .await;
        Some((candidate, prepared))
    }

    /// Runs hedged attempts until one connects, beginning with the prepared one.
    async fn race(
        &mut self,
        context: &ProxyContext,
        connection: &ConnectionGuard,
        first: (DialCandidate<'a>, PreparedAttempt),
    ) -> Option<(OpenedUpstream, DialCandidate<'a>)> {
        let (mut attempts, mut next) = (RunningAttempts::new(), Some(first));
        // Hedge a stalled stream with a new connection to the same candidate and gateway slot (the number in the SNI that
        // selects an endpoint). That shows whether the candidate itself or only an endpoint behind it is unresponsive, and
        // lets a gateway eject that endpoint.
        let (mut reconnect, mut has_stream) = (None, false);
        // The candidate whose pooled stream failed after a hedged attempt had started. It is retried when no other attempt
        // is running.
        let mut deferred: Option<(DialCandidate<'a>, String)> = None;
        // When a gateway is slow and no other candidate is left, retry it once with another slot (the number in the SNI that
        // selects an endpoint). Gateways of earlier releases do not hedge across endpoints by themselves.
        let (mut other_slot, mut has_changed_slot) = (None, false);
        loop {
            if let Some((candidate, prepared)) = next.take() {
                // If a new session is opened as a hedge for a pooled stream that still waits, the new session wins only once
                // the peer has accepted its stream, not at the end of its handshake.
                let must_confirm = std::mem::take(&mut has_stream) && !self.needs_new_session;
                match &prepared {
                    PreparedAttempt::Ready(_) => {}
                    PreparedAttempt::Unconfirmed(opened, _) => {
                        (reconnect, has_stream) =
                            (Some((candidate, PoolPolicy::Bypass(opened.reached.slot))), true);
                    }
                    PreparedAttempt::Connect(plan) => {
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
                    self.allow_retry(candidate.choice, &why);
                }
                HedgeEvent::Finished(winner, Ok(opened)) => {
                    attempts.cancel().for_each(|loser| self.cancelled(context, &loser, &winner));
                    self.began = winner.started_ms;
                    return Some((opened, winner.key.0));
                }
                HedgeEvent::Finished(attempt, Err(OutboundAttemptError::Stream(error))) => {
                    let failed = attempt.key.0;
                    if reconnect.take_if(|(candidate, _)| candidate.index == failed.index).is_some() {
                        self.allow_retry(failed.choice, &tls::error_text(&error));
                    } else {
                        deferred = Some((failed, tls::error_text(&error)));
                    }
                }
                HedgeEvent::Finished(attempt, Err(OutboundAttemptError::Handshake(error))) => {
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
        (context, connection): (&'f ProxyContext, &'f ConnectionGuard),
        (candidate, prepared): (DialCandidate<'a>, PreparedAttempt),
        must_confirm: bool,
    ) where
        'a: 'f,
    {
        match prepared {
            PreparedAttempt::Ready(opened) => {
                attempts.start(
                    (candidate, AttemptKind::Stream),
                    CALLER_HEDGE_DELAY,
                    std::future::ready(Ok(opened)),
                );
            }
            PreparedAttempt::Unconfirmed(opened, stall_timeout) => {
                attempts.start((candidate, AttemptKind::Stream), stall_timeout, confirm(opened));
            }
            PreparedAttempt::Connect(plan) => {
                let DialCandidate { choice, dial, .. } = candidate;
                let (call, deadline) = (self.call, self.deadline_for(choice));
                attempts.start((candidate, AttemptKind::Handshake), CALLER_HEDGE_DELAY, async move {
                    let connecting =
                        upstream::connect(context, call, connection, (choice, dial), plan, deadline);
                    let opened = connecting.await.map_err(OutboundAttemptError::Handshake)?;
                    if must_confirm { confirm(opened).await } else { Ok(opened) }
                });
            }
        }
    }

    fn deadline_for(&self, choice: &UpstreamChoice) -> Instant {
        let timeout =
            if choice.health.is_silent() { SILENT_CANDIDATE_TIMEOUT } else { self.candidate_timeout };
        self.deadline.min(Instant::now() + timeout)
    }

    /// Handles a hedged connect attempt that was cancelled because another one won. Its candidate can be tried again if the
    /// winner fails after all.
    fn cancelled(
        &mut self,
        context: &ProxyContext,
        loser: &CandidateAttempt<'a>,
        winner: &CandidateAttempt<'a>,
    ) {
        let (DialCandidate { index, choice, dial }, kind) = loser.key;
        self.tried[index] = index == winner.key.0.index;
        if kind == AttemptKind::Handshake && index != winner.key.0.index && loser.is_overtaken_by(winner) {
            let why = "another candidate responded first";
            self.eject(context, loser, why);
            self.record_failure(
                choice,
                why,
                ConnectFailure::new(CallFailureReason::UpstreamUnreachable, why).at(&dial.address),
            );
        }
    }

    fn dial_failed(&mut self, context: &ProxyContext, attempt: &CandidateAttempt<'a>, error: DialError) {
        let DialCandidate { choice, dial, .. } = attempt.key.0;
        let hint = match choice.via {
            _ if !error.is_unrecognized() => "",
            UpstreamRoute::Pod(_) => " (the sidecar accepts no local calls to this port)",
            _ => " (the service is not, or no longer, exported there)",
        };
        let why = format!("{error}{hint}");
        let had_no_time = !attempt.is_slow() && Instant::now() >= self.deadline;
        if !error.is_local_exhaustion() && !had_no_time {
            self.eject(context, attempt, &why);
        }
        self.record_failure(
            choice,
            &why,
            ConnectFailure { message: why.clone(), ..ConnectFailure::from_dial_error(&error) },
        );
        self.first_failure
            .get_or_insert_with(|| Box::new(FailedAttempt { choice, dial, error, took: attempt.elapsed() }));
    }

    /// Ejects the candidate of a failed attempt. If the attempt was slow, only a background probe tries the candidate again.
    fn eject(&self, context: &ProxyContext, attempt: &CandidateAttempt<'a>, why: &str) {
        let DialCandidate { choice, dial, .. } = attempt.key.0;
        eject(context, choice, attempt.started_ms, why);
        if !attempt.is_slow() {
            return;
        }
        if let Some(mtls) = &dial.mtls {
            let (address, addresses) = (dial.address.clone(), Arc::clone(&dial.pool.addresses));
            upstream::dialer(context, self.call, mtls).reprobe(
                &choice.health,
                CALLER_HEDGE_DELAY,
                address,
                addresses,
            );
        } else if let UpstreamRoute::Plaintext(address) | UpstreamRoute::ClusterIp(address) = choice.via {
            let mark = context.mark;
            let probe = move || async move { tls::client::connect_to_proxy(address, mark).await.is_ok() };
            reprobe::spawn(&choice.health, CALLER_HEDGE_DELAY, probe);
        }
    }

    fn take_preferred(&mut self) -> Option<(DialCandidate<'a>, PoolPolicy)> {
        let (index, slot) = self.preferred.take()?;
        let choice = self.call.choices.get(index)?;
        (self.tried[index], self.began) = (true, now_ms());
        // If the candidate is half-open, this attempt is its trial.
        choice.health.claim_trial(self.began);
        Some((DialCandidate { index, choice, dial: choice.dial.as_ref().ok()? }, PoolPolicy::ReuseSlot(slot)))
    }

    fn choose(&mut self) -> Option<DialCandidate<'a>> {
        // Keep the last attempt for the cluster IP, so that many stale endpoints cannot use up the retry limit.
        if self.count + 1 == MAX_ATTEMPTS
            && let Some((index, choice)) = self.call.choices.iter().enumerate().next_back()
            && let (UpstreamRoute::ClusterIp(_), Ok(dial), false) =
                (&choice.via, &choice.dial, self.tried[index])
        {
            (self.tried[index], self.began) = (true, now_ms());
            return Some(DialCandidate { index, choice, dial });
        }
        loop {
            let now = now_ms();
            let states: Vec<CandidateState> = (self.call.choices.iter().zip(&self.tried))
                .map(|(c, tried)| CandidateState {
                    priority: c.priority,
                    weight: c.share,
                    state: c.health.state(now),
                    tried: *tried,
                    affinity_hash: c.affinity_hash,
                })
                .collect();
            let at = pick(
                &states,
                self.call.client.map_or_else(|| PickSeed::Random(rand::random()), PickSeed::Client),
            )?;
            let choice = &self.call.choices[at];
            if states[at].state == EjectionState::HalfOpen && !choice.health.claim_trial(now) {
                // Another connection is making the trial attempt on this half-open candidate. The candidate counts as
                // ejected until that trial ends.
                continue;
            }
            (self.tried[at], self.began) = (true, now);
            if let Ok(dial) = &choice.dial {
                return Some(DialCandidate { index: at, choice, dial });
            }
        }
    }

    fn eject_and_record(
        &mut self,
        context: &ProxyContext,
        choice: &UpstreamChoice,
        why: &str,
        failure: ConnectFailure,
    ) {
        eject(context, choice, self.began, why);
        self.record_failure(choice, why, failure);
    }

    /// Allows a retry of this candidate on a new session: a closed session does not count as a failure of the candidate.
    fn allow_retry(&mut self, choice: &UpstreamChoice, why: &str) {
        append_reason(&mut self.reasons, &format!("{} {}: {why}", choice.cluster, choice.via));
        self.needs_new_session = true;
        let at = self.call.choices.iter().position(|one| std::ptr::eq(&**one, choice));
        if let Some(tried) = at.and_then(|at| self.tried.get_mut(at)) {
            *tried = false;
        }
    }

    /// Records a failed candidate without ejecting it.
    fn record_failure(&mut self, choice: &UpstreamChoice, why: &str, failure: ConnectFailure) {
        append_reason(&mut self.reasons, &format!("{} {}: {why}", choice.cluster, choice.via));
        self.failures.push(failure.in_cluster(&choice.cluster));
    }
}

/// Waits until the peer has accepted the stream.
async fn confirm(mut opened: OpenedUpstream) -> Result<OpenedUpstream, OutboundAttemptError> {
    opened.upstream.wait_accepted().await.map_err(OutboundAttemptError::Stream)?;
    Ok(opened)
}

fn eject(context: &ProxyContext, choice: &UpstreamChoice, began: u64, why: &str) {
    if choice.health.record_failure(began, now_ms()) {
        context.metrics.ejections.inc();
        tracing::info!(cluster = %choice.cluster, via = %choice.via, why, "ejected a candidate after a failure");
    }
}

fn append_reason(reasons: &mut String, reason: &str) {
    let separator = if reasons.is_empty() { "" } else { "; " };
    // Writing to a String does not fail.
    let _ = write!(reasons, "{separator}{reason}");
}

/// Records that the application at the other end accepted the connection.
fn record_success(choice: &UpstreamChoice, connection: &ConnectionGuard) {
    choice.health.record_success();
    connection.established();
}

fn record_upstream(
    connection: &ConnectionGuard,
    choice: &UpstreamChoice,
    identity: &TlsIdentity,
    reached: &RemotePeer,
) {
    connection.update(|info| {
        let is_mtls = choice.dial.as_ref().is_ok_and(|dial| dial.mtls.is_some());
        info.sni = is_mtls.then(|| reached.name.clone());
        info.local = is_mtls.then(|| identity.current().spiffe_id);
        info.peer.clone_from(&reached.peer);
        info.cluster = Some(choice.cluster.clone());
        info.upstream = Some(reached.address.to_string());
        info.route = Some(match choice.via {
            UpstreamRoute::Direct(_) | UpstreamRoute::Pod(_) => ConnectionPath::Direct,
            UpstreamRoute::Plaintext(_) | UpstreamRoute::ClusterIp(_) => ConnectionPath::Plaintext,
            UpstreamRoute::Gateway
            | UpstreamRoute::GatewayItself
            | UpstreamRoute::GatewayFor(_)
            | UpstreamRoute::GatewayTo(_) => ConnectionPath::Gateway,
        });
    });
}
