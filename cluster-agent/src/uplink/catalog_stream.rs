//! The catalog stream: one session after another.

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

/// How often the store hears from us.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long a server may be silent before another one is tried: it answers heartbeats at once, whatever a write waits for.
/// The leader may not have heard of the last one that was answered. So of a lease, less this and a heartbeat, what is left
/// must do for the way to another server.
const SILENCE: Duration = Duration::from_millis(2_500);
/// How long after its refusal what found no room in the store is tried again at the soonest.
const AGAIN: Duration = Duration::from_secs(60);
/// At one of so many signs of life it is asked who has the roots, where that matters.
const ROOTS: u64 = 2;
/// Where a term's number stands in its sessions' numbers.
const TERM: u32 = 32;
/// How long to stay away where another cluster is the member: only a person ends that.
const OTHER: Duration = Duration::from_secs(30);
/// Messages that may wait for the connection: one write and heartbeats, which are worthless when late.
const OUTGOING: usize = 4;

/// What the loop needs.
#[derive(Debug, Clone)]
pub struct ExportLoop {
    /// The way to the store.
    pub store: Arc<Store>,
    /// This process.
    pub instance: InstanceId,
    /// The number of the session that it opened last: those of a later term have higher ones.
    pub opened: u64,
    /// Of several replicas one exports.
    pub leadership: Leadership,
    /// Who this cluster is.
    pub own: Arc<Own>,
    /// Which Kubernetes cluster it is.
    pub uid: Option<ClusterUid>,
    /// What it exports; `None` until its source was read whole.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// Its lanes.
    pub lanes: watch::Receiver<Arc<Verdicts>>,
    /// Where others reach its gateways.
    pub outside: watch::Receiver<Outside>,
    /// Which of its gateways live.
    pub gateways: watch::Receiver<Living>,
    /// Its roots.
    pub roots: watch::Receiver<Published>,
    /// Where the loop tells what the store answers.
    pub answers: Answers,
    /// Where it tells whether the store has removed this cluster.
    pub removal: Removal,
}

/// Keeps a session open until stopped. It begins once the catalog is known as a whole: a session without one would
/// have the store drop everything.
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
        // The replicas are one instance to the store, in which the sessions of a later term follow those of a former one.
        inner.instance = leadership.agent().unwrap_or(inner.instance);
        inner.opened = inner.opened.max(u64::from(term) << TERM);
        let began = Instant::now();
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            () = leadership.over(term) => {
                tracing::info!(term, "another replica exports from now on");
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
                    "the export stream to the federation ended: trying again"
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

/// Since when the store refuses this agent because of a later session of its own, though no other replica may write.
#[derive(Debug, Default)]
struct Late(Option<Instant>);

impl Late {
    /// Whether that lasts longer than another replica could have held the Lease. Then the Lease went back, and the numbers
    /// of its terms with it: its cluster was restored from a backup.
    fn told(&mut self, error: &StreamError, own: InstanceId, may_write: bool, now: Instant) -> bool {
        let late = may_write && matches!(error, StreamError::Held(by) if by.contains(&own.to_string()));
        self.0 = late.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.duration_since(since) > leader_election::DURATION)
    }
}

/// How long to stay away: a whole lease after another instance shut us out. One that holds the session may be what is
/// left of this agent's former process: that passes soon.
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
                _ => Err(StreamError::Protocol("something else than what it wants".to_owned())),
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
            // Before more is sent, and again: what changed may be nothing to the store.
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
                // What was answered while this process stood still is heard first; what changes all the time holds up no sign
                // of life.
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
                    tracing::warn!(%service, reason = refusal.message, "the federation refuses an export");
                }
                for refusal in done.parts.values().flatten() {
                    tracing::warn!(reason = refusal.message, "the federation refuses a change");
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
            Reply::Opened(_) | Reply::Want(_) => Err(StreamError::Protocol("a second opening".to_owned())),
        }
    }
}

/// The number of the roots that the store has, and a revision at which it had them.
#[derive(Debug, Default)]
struct Stored(Option<(u64, Revision)>);

impl Stored {
    fn follow(&mut self, session: &Session, bundle: &Bundle) {
        if self.0.is_none_or(|(sequence, _)| sequence != bundle.sequence) {
            self.0 = session.stored(bundle).map(|revision| (bundle.sequence, revision));
        }
    }

    /// What a server says of who has these roots.
    fn holders(&self, reply: &Reply) -> Option<(u64, Vec<String>)> {
        let Reply::Heartbeat(wire::HeartbeatAck { holders: Some(holders), .. }) = reply else { return None };
        let (sequence, revision) = self.0?;
        (holders.published == Some(revision.to_wire())).then(|| (sequence, holders.missing.clone()))
    }
}

/// The server's hello, checked.
fn opened(reply: Reply, federation: FederationId) -> Result<wire::Hello, StreamError> {
    let Reply::Opened(opened) = reply else {
        return Err(StreamError::Protocol("something else than an opening".to_owned()));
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
    // A connection that takes nothing for so long is as good as gone.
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
        // Whoever may not write may have been replaced, and a copy of this agent is not this agent.
        assert!(!late.told(&held(own), own, false, after(2 * leader_election::DURATION)));
        assert!(!late.told(&held(other), own, true, after(3 * leader_election::DURATION)));
        assert!(!late.told(&held(other), own, true, after(5 * leader_election::DURATION)));
    }
}
