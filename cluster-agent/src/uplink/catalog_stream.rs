//! The catalog stream, which publishes this cluster's catalog in successive sessions.

use super::catalog_diff::Upward;
use super::catalog_session::Session;
use super::catalog_status::Answers;
use super::{FIRST, MAX_MESSAGE, MOST, OPENING, StreamError, TTL};
use crate::health::gateways::Outside;
use sealane_agent_identity::federation_client::Store;
use sealane_agent_identity::removal::Removal;
use sealane_agent_identity::root_rotation::reconciler::Published;
use sealane_agent_k8s::leader_election::{self, Leadership};
use sealane_agent_model::catalog::{Catalog, Own};
use sealane_agent_model::gateway_state::Living;
use sealane_agent_model::lanes::Verdicts;
use sealane_core::identity::{FederationId, InstanceId, SessionId};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ClusterUid;
use sealane_core::time::Revision;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::catalog_client::CatalogClient;
use sealane_proto::federation::v1::export_reply::Kind as Reply;
use sealane_proto::federation::v1::export_request::Kind as Request;
use sealane_proto::{Wire, compat, hello};
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long a server may be silent before the agent fails over. It answers heartbeats immediately, even while a write is
/// pending. The raft leader may have missed the last answered heartbeat, so the lease minus this timeout and one heartbeat
/// must suffice to reach another server.
const SILENCE: Duration = Duration::from_millis(2_500);
/// The minimum time before a change that exceeded a quota is retried.
const AGAIN: Duration = Duration::from_secs(60);
/// While it matters, one in this many heartbeats asks which clusters have the roots.
const ROOTS: u64 = 2;
/// The bit position of the leader term within a session number.
const TERM: u32 = 32;
/// The retry delay while another Kubernetes cluster is the member of this name. Only an operator can resolve that.
const OTHER: Duration = Duration::from_secs(30);
/// Fits one write and a few heartbeats. Late heartbeats are useless.
const OUTGOING: usize = 4;

/// The inputs and outputs of the catalog stream.
#[derive(Debug, Clone)]
pub struct ExportLoop {
    /// The federation client.
    pub store: Arc<Store>,
    /// The instance id of this agent process.
    pub instance: InstanceId,
    /// The number of the last opened session. Sessions of a later term have higher numbers.
    pub opened: u64,
    /// Only the leader exports.
    pub leadership: Leadership,
    /// This cluster's identity and settings.
    pub own: Arc<Own>,
    /// The UID of the Kubernetes cluster.
    pub uid: Option<ClusterUid>,
    /// The catalog; `None` until the initial sync.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// The lane verdicts.
    pub lanes: watch::Receiver<Arc<Verdicts>>,
    /// The gateways' external addresses.
    pub outside: watch::Receiver<Outside>,
    /// The gateways' liveness.
    pub gateways: watch::Receiver<Living>,
    /// The cluster's roots.
    pub roots: watch::Receiver<Published>,
    /// Publishes the server's responses.
    pub answers: Answers,
    /// Publishes whether this cluster was removed.
    pub removal: Removal,
}

/// Keeps a session open until stopped. It waits for the complete catalog first, because an incomplete one would make the
/// servers drop exports.
pub async fn keep_exporting(mut inner: ExportLoop, stop: CancellationToken) {
    let mut backoff = Backoff::new(FIRST, MOST);
    tokio::select! {
        () = stop.cancelled() => return,
        ready = inner.catalog.wait_for(Option::is_some) => if ready.is_err() { return },
    }
    tokio::select! {
        () = stop.cancelled() => return,
        known = inner.outside.wait_for(Option::is_some) => if known.is_err() { return },
    }
    let mut leadership = inner.leadership.clone();
    let mut late = Late::default();
    loop {
        let term = tokio::select! {
            () = stop.cancelled() => return,
            term = leadership.begun() => term,
        };
        // To the servers all replicas are one instance, whose sessions are ordered by term.
        inner.instance = leadership.agent().unwrap_or(inner.instance);
        inner.opened = inner.opened.max(u64::from(term) << TERM);
        let began = Instant::now();
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            () = leadership.over(term) => {
                tracing::info!(term, "another replica is now the leader and publishes the catalog");
                inner.answers.lost("another replica exports".to_owned());
                continue;
            }
            ended = inner.session() => ended,
        };
        let Err(error) = ended;
        let error = error.of(&inner.store);
        if began.elapsed() > MOST {
            backoff.reset();
        }
        let pause = pause(&error, &mut backoff);
        let instance = inner.instance;
        if late.told(&error, instance, leadership.may_write(), Instant::now()) {
            inner.opened += 1 << TERM;
        }
        match &error {
            StreamError::Fenced(by) => {
                tracing::warn!(
                    %instance, reason = by,
                    "another agent of this cluster took over the session with the federation"
                );
            }
            StreamError::Held(by) => {
                tracing::warn!(
                    %instance, reason = by, retry_in = ?pause,
                    "another agent of this cluster has the session with the federation"
                );
            }
            StreamError::OtherCluster(said) => {
                tracing::error!(
                    reason = said, retry_in = ?pause,
                    "another Kubernetes cluster is a member of the federation under this name"
                );
            }
            StreamError::Removed { said, .. } => inner.removal.told(&inner.store.membership().cluster, said),
            _ => {
                tracing::info!(
                    error = %error, retry_in = ?pause,
                    "the export stream to the federation ended: retrying"
                )
            }
        }
        inner.answers.lost(error.to_string());
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Tracks since when the servers have rejected this leader in favor of a higher-numbered session of the same instance.
#[derive(Debug, Default)]
struct Late(Option<Instant>);

impl Late {
    /// Whether the rejection has lasted longer than another replica could have held the Lease. Then the Lease's terms went
    /// backwards, because the cluster was restored from a backup.
    fn told(&mut self, error: &StreamError, own: InstanceId, may_write: bool, now: Instant) -> bool {
        let late = may_write && matches!(error, StreamError::Held(by) if by.contains(&own.to_string()));
        self.0 = late.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.duration_since(since) > leader_election::DURATION)
    }
}

/// The delay before reconnecting. After being fenced it is a whole lease. A held session may be a leftover of this agent's
/// previous process, which ends soon.
fn pause(error: &StreamError, backoff: &mut Backoff) -> Duration {
    match error {
        StreamError::Fenced(_) => TTL + backoff.pause(),
        StreamError::OtherCluster(_) => OTHER,
        _ => backoff.pause(),
    }
}

impl ExportLoop {
    fn upward(&mut self, server: &wire::Hello) -> Upward {
        let catalog = self.catalog.borrow_and_update().clone().unwrap_or_default();
        let lanes = self.lanes.borrow_and_update().clone();
        let outside = self.outside.borrow_and_update().clone().unwrap_or_default();
        self.own = self.own.with_roots(&self.roots.borrow_and_update().bundle).with_gateways(&outside);
        let mut living = self.gateways.borrow_and_update().clone();
        if !hello::has(server, hello::DRAINING_GATEWAYS) {
            living = living.with_draining_as_ready();
        }
        let gateways = self.own.gateway_records(&living);
        Upward { own: self.own.clone(), catalog, lanes, gateways }
    }

    async fn session(&mut self) -> Result<std::convert::Infallible, StreamError> {
        self.opened += 1;
        let id = SessionId::numbered(self.opened, sealane_trust::random()?);
        let federation = self.store.membership().federation;
        let (sender, receiver) = mpsc::channel(OUTGOING);
        let open = wire::Open {
            hello: Some(hello::hello(Some(federation))),
            session: id.0.to_vec(),
            instance: self.instance.0.to_vec(),
            uid: self.uid.as_ref().map(ToString::to_string),
        };
        send(&sender, Request::Open(open)).await?;
        let mut client = CatalogClient::new(self.store.channel()?).max_decoding_message_size(MAX_MESSAGE);
        let opening = async {
            let mut replies = client.export(ReceiverStream::new(receiver)).await?.into_inner();
            let server = opened(next(&mut replies).await?, federation)?;
            let digested = self.upward(&server);
            send(&sender, Request::Digests(digested.digests())).await?;
            match next(&mut replies).await? {
                Reply::Want(want) => Ok((replies, Session::begin(digested, want)?, server)),
                _ => Err(StreamError::Protocol("something else than the list of wanted parts".to_owned())),
            }
        };
        let (replies, session, server) =
            timeout(OPENING, opening).await.unwrap_or(Err(StreamError::Silent(OPENING)))?;
        self.answers.opened(id);
        self.removal.over();
        tracing::info!(session = %id, "the session with the federation is open");
        self.converse(session, server, sender, replies).await
    }

    async fn converse(
        &mut self,
        mut session: Session,
        server: wire::Hello,
        sender: mpsc::Sender<wire::ExportRequest>,
        mut replies: Streaming<wire::ExportReply>,
    ) -> Result<std::convert::Infallible, StreamError> {
        let mut heartbeat = interval(HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut again = interval_at(Instant::now() + AGAIN, AGAIN);
        let mut beats = 0;
        let mut stored = Stored::default();
        let mut heard = Instant::now();
        loop {
            let desired = self.upward(&server);
            // Acknowledge both before and after the next write: a change may need no write at all.
            self.acknowledge(&mut session);
            stored.follow(&session, &desired.own.bundle);
            if let Some(mut write) = session.next(&desired) {
                if !hello::has(&server, hello::LONG_NAMES) {
                    compat::write(&mut write);
                }
                send(&sender, Request::Write(write)).await?;
            }
            self.acknowledge(&mut session);
            tokio::select! {
                // Handle replies first, in case this process was paused. Heartbeats precede changes, so constant changes
                // cannot starve them.
                biased;
                reply = next(&mut replies) => {
                    heard = Instant::now();
                    let reply = reply?;
                    if let Some((sequence, missing)) = stored.holders(&reply) {
                        self.answers.held(sequence, missing);
                    }
                    self.on_reply(&mut session, reply)?;
                }
                () = sleep_until(heard + SILENCE) => return Err(StreamError::Silent(SILENCE)),
                _ = heartbeat.tick() => {
                    beats += 1;
                    let asks = self.roots.borrow().matters && beats % ROOTS == 1;
                    let published = stored.0.filter(|_| asks).map(|(_, revision)| revision.to_wire());
                    send(&sender, Request::Heartbeat(wire::Heartbeat { number: beats, published })).await?;
                }
                _ = again.tick() => session.again(),
                changed = self.catalog.changed() => changed.map_err(|_| StreamError::Ended)?,
                changed = self.lanes.changed() => changed.map_err(|_| StreamError::Ended)?,
                () = watch_ext::next(&mut self.outside) => {}
                () = watch_ext::next(&mut self.gateways) => {}
                () = watch_ext::next(&mut self.roots) => {}
            }
        }
    }

    fn acknowledge(&self, session: &mut Session) {
        if let Some((catalog, revision)) = session.settle() {
            self.answers.settled(&catalog.shards, revision);
        }
    }

    fn on_reply(&self, session: &mut Session, reply: Reply) -> Result<(), StreamError> {
        match reply {
            Reply::Written(written) => {
                let done = session.on_written(written)?;
                for (service, refusal) in done.services.iter().filter_map(|(s, r)| Some((s, r.as_ref()?))) {
                    tracing::warn!(%service, reason = refusal.message, "the federation rejected an export");
                }
                for refusal in done.parts.values().flatten() {
                    tracing::warn!(reason = refusal.message, "the federation rejected a change");
                }
                self.answers.written(done);
                Ok(())
            }
            Reply::Heartbeat(ack) => {
                self.answers.heard();
                if let Some(expiring) = ack.expiring {
                    self.answers.expire(expiring.sentences);
                }
                Ok(())
            }
            Reply::Opened(_) | Reply::Want(_) => {
                Err(StreamError::Protocol("duplicate opening message".to_owned()))
            }
        }
    }
}

/// The sequence number of the bundle that the servers have, and a revision at which they had it.
#[derive(Debug, Default)]
struct Stored(Option<(u64, Revision)>);

impl Stored {
    fn follow(&mut self, session: &Session, bundle: &Bundle) {
        if self.0.is_none_or(|(sequence, _)| sequence != bundle.sequence) {
            self.0 = session.stored(bundle).map(|revision| (bundle.sequence, revision));
        }
    }

    /// The server's report of which clusters lack this bundle.
    fn holders(&self, reply: &Reply) -> Option<(u64, Vec<String>)> {
        let Reply::Heartbeat(wire::HeartbeatAck { holders: Some(holders), .. }) = reply else { return None };
        let (sequence, revision) = self.0?;
        (holders.published == Some(revision.to_wire())).then(|| (sequence, holders.missing.clone()))
    }
}

/// Validates the server's hello.
fn opened(reply: Reply, federation: FederationId) -> Result<wire::Hello, StreamError> {
    let Reply::Opened(opened) = reply else {
        return Err(StreamError::Protocol("something else than an opening message".to_owned()));
    };
    let theirs = opened.hello.unwrap_or_default();
    hello::negotiate(&hello::hello(None), &theirs).map_err(sealane_agent_model::view::ViewError::from)?;
    match hello::federation(&theirs)? {
        Some(id) if id == federation => Ok(theirs),
        found => Err(sealane_agent_model::view::ViewError::WrongFederation {
            found: found.map_or_else(|| "none".to_owned(), |id| id.to_string()),
            pinned: federation,
        }
        .into()),
    }
}

async fn send(sender: &mpsc::Sender<wire::ExportRequest>, kind: Request) -> Result<(), StreamError> {
    let message = wire::ExportRequest { kind: Some(kind) };
    // A connection that accepts nothing for this long counts as dead.
    match timeout(SILENCE, sender.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(StreamError::Ended),
        Err(_) => Err(StreamError::Silent(SILENCE)),
    }
}

async fn next(replies: &mut Streaming<wire::ExportReply>) -> Result<Reply, StreamError> {
    let message = replies.message().await?.ok_or(StreamError::Ended)?;
    message.kind.ok_or_else(|| StreamError::Protocol("an empty message".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::reply::SessionError;

    #[test]
    fn who_was_fenced_stays_away_for_a_lease() {
        let status = |code, text: &str| StreamError::from(tonic::Status::new(code, text));
        let pauses = |error: StreamError| pause(&error, &mut Backoff::new(FIRST, MOST)) >= TTL;
        assert!(pauses(status(
            tonic::Code::FailedPrecondition,
            "fenced: a newer session writes this catalog"
        )));
        let held = "held: agent instance 01 holds the session of this cluster";
        assert!(!pauses(status(tonic::Code::FailedPrecondition, held)));
        assert!(!pauses(status(tonic::Code::FailedPrecondition, "expected write 2, got 3")));
        assert!(!pauses(status(tonic::Code::Unavailable, "no leader")));
    }

    #[test]
    fn an_agent_that_its_own_later_session_shuts_out_overtakes_it_once_no_other_replica_can_have_opened_it() {
        let (own, other) = (InstanceId([1; 16]), InstanceId([2; 16]));
        let held = |by: InstanceId| {
            let error = SessionError::Fenced { by, since_ms: 9 };
            StreamError::from(tonic::Status::failed_precondition(format!("held: {error}")))
        };
        let begun = Instant::now();
        let after = |duration| begun + duration;
        let mut late = Late::default();
        assert!(!late.told(&held(own), own, true, begun));
        assert!(!late.told(&held(own), own, true, after(leader_election::DURATION)));
        assert!(late.told(&held(own), own, true, after(leader_election::DURATION + FIRST)));
        // A replica that may not write may have been replaced, and a copy of this agent is a different instance.
        assert!(!late.told(&held(own), own, false, after(2 * leader_election::DURATION)));
        assert!(!late.told(&held(other), own, true, after(3 * leader_election::DURATION)));
        assert!(!late.told(&held(other), own, true, after(5 * leader_election::DURATION)));
    }
}
