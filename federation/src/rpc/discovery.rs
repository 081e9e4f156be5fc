//! The discovery stream by which an agent receives its cluster's view: the counterpart of a delta xDS stream between the
//! servers and an agent.
//!
//! Only one delta at a time is in flight. A slow agent just stays at its position in the view's change log, where newer
//! values replace older ones.

use super::checkpoints::{CheckpointCache, CheckpointSender};
use super::leader_timeout::LeaderlessTimer;
use super::stream_limit::ClusterStreamLimiter;
use super::{AuthenticatedAgent, importer_coverage, invalid};
use crate::context::ServerContext;
use crate::metrics::{RpcKind, ViewMessage};
use crate::publish::{
    NotMemberError, ProgressTrigger, PullError, ResumeError, ViewSubscription, latest_state,
};
use crate::summaries::AgentConnection;
use futures::StreamExt;
use sealane_core::time::Revision;
use sealane_core::view::ViewKey;
use sealane_diagnostics::problem::RefusalReason;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::discovery_server::Discovery;
use sealane_proto::federation::v1::watch_reply::Kind;
use sealane_proto::federation::v1::watch_request;
use sealane_proto::{Wire, compat, hello};
use sealane_trust::sha256;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Timeout for the agent's `Subscribe` message, the first on a watch stream.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a lagging server may take to reach the revision that an agent received from another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon an idle client gets a progress message that covers its own cluster's writes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// An idle agent gets a progress message for other clusters' writes only once in this many progress intervals. That is often
/// enough for callers that wait for all clusters to reach a revision, and cheap even with 500 clusters.
const TICKS_PER_GLOBAL_PROGRESS: u64 = 10;

/// Serves [`Discovery`].
#[derive(Debug, Clone)]
pub struct DiscoveryService {
    serving: ServerContext,
    streams: ClusterStreamLimiter,
    checkpoints: CheckpointCache,
}

impl DiscoveryService {
    /// Creates the `Discovery` gRPC service.
    #[must_use]
    pub fn new(serving: ServerContext) -> Self {
        DiscoveryService {
            serving,
            streams: ClusterStreamLimiter::default(),
            checkpoints: CheckpointCache::default(),
        }
    }
}

type WatchReplySender = mpsc::Sender<Result<pb::WatchReply, Status>>;

#[tonic::async_trait]
impl Discovery for DiscoveryService {
    type WatchStream = ReceiverStream<Result<pb::WatchReply, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let agent = self.serving.agent(&request)?;
        let stream_permit = self
            .streams
            .acquire(&agent)
            .map_err(|status| self.serving.refuse_agent(&agent.name, RefusalReason::StreamLimit, status))?;
        // Buffer only one delta. The next is built only after the client's stream has taken the previous one.
        let (answers, stream) = mpsc::channel(1);
        let serving = self.serving.clone();
        let guard = serving.metrics.stream(RpcKind::Watch);
        let requests = request.into_inner();
        let checkpoints = self.checkpoints.clone();
        tokio::spawn(async move {
            let _ends_with_it = (guard, stream_permit);
            let cluster = agent.name.clone();
            let watch = WatchStreamHandler {
                serving: serving.clone(),
                agent,
                requests,
                answers: answers.clone(),
                supports_long_names: false,
                supports_routes: false,
                supports_drains: false,
                checkpoints,
            };
            tokio::select! {
                ended = watch.run() => {
                    if let Err(status) = ended {
                        tracing::info!(%cluster, reason = status.message(), "watch stream ended");
                        serving.metrics.error(RpcKind::Watch);
                        // The agent reports errors of its export stream itself, but it needs this stream for that.
                        let status = match status.code() {
                            tonic::Code::InvalidArgument | tonic::Code::FailedPrecondition | tonic::Code::OutOfRange => {
                                serving.refuse_agent(&cluster, RefusalReason::Protocol, status)
                            }
                            _ => status,
                        };
                        // Give up on sending the status if the client has stopped reading.
                        let _ = timeout(PROGRESS_INTERVAL, answers.send(Err(status))).await;
                    }
                }
                () = answers.closed() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

struct WatchStreamHandler {
    serving: ServerContext,
    agent: AuthenticatedAgent,
    requests: Streaming<pb::WatchRequest>,
    answers: WatchReplySender,
    /// Whether the agent supports cluster names of more than 40 characters.
    supports_long_names: bool,
    /// Whether the agent keeps the routes in its view. Older agents ignore them.
    supports_routes: bool,
    /// Whether the agent keeps the drains, identity grants, required policies and senders of routes in its view.
    supports_drains: bool,
    checkpoints: CheckpointCache,
}

impl WatchStreamHandler {
    fn removed(&self, _: NotMemberError) -> Status {
        self.serving.removal_status(&self.agent, "the cluster was removed from the federation".to_owned())
    }

    fn ended(&self, error: PullError) -> Status {
        match error {
            PullError::NotMember(gone) => self.removed(gone),
            PullError::Lagged(_) => Status::aborted(format!("{error}; subscribe again and compare digests")),
        }
    }

    /// Builds a reply for the agent's watch stream, and counts it in the view metrics.
    fn reply(&self, mut kind: Kind) -> Result<pb::WatchReply, Status> {
        if let Kind::Delta(delta) = &mut kind
            && !self.supports_long_names
        {
            compat::downgrade_view(delta);
        }
        let message = match &kind {
            Kind::Delta(_) => ViewMessage::Delta,
            Kind::Synced(_) => ViewMessage::Synced,
            Kind::Checkpoint(_) | Kind::CheckpointRequest(_) => {
                return Ok(pb::WatchReply { kind: Some(kind) });
            }
            Kind::Subscribed(_) | Kind::ResumeRefused(_) => ViewMessage::Opening,
            Kind::Ask(_) | Kind::Servers(_) | Kind::ImporterCoverage(_) => {
                return Ok(pb::WatchReply { kind: Some(kind) });
            }
        };
        let reply = pb::WatchReply { kind: Some(kind) };
        self.serving.metrics.view_sent(message, prost::Message::encoded_len(&reply));
        Ok(reply)
    }

    async fn read_subscribe(&mut self) -> Result<pb::Subscribe, Status> {
        let late = |_| Status::deadline_exceeded("the client did not send `subscribe` in time");
        let first = timeout(SUBSCRIBE_TIMEOUT, self.requests.message()).await.map_err(late)??;
        match first.and_then(|m| m.kind) {
            Some(watch_request::Kind::Subscribe(subscribe)) => Ok(subscribe),
            _ => Err(Status::invalid_argument("the first message of a watch must be `subscribe`")),
        }
    }

    /// Handles the first `Subscribe`. Restored servers first ask for the agent's membership checkpoint.
    async fn start(&mut self, subscribe: pb::Subscribe) -> Result<ViewSubscription, Status> {
        if self.serving.wants_checkpoint(&subscribe) {
            self.send(Kind::CheckpointRequest(pb::CheckpointRequest {})).await?;
            self.serving.replay_revocations(&self.agent, &mut self.requests).await?;
        }
        let mut watcher = self.watcher().await?;
        self.subscribe(&mut watcher, subscribe).await?;
        Ok(watcher)
    }

    async fn run(mut self) -> Result<(), Status> {
        let subscribe = self.read_subscribe().await?;
        let has = |feature| subscribe.hello.as_ref().is_some_and(|h| hello::has_feature(h, feature));
        [self.supports_long_names, self.supports_routes, self.supports_drains] =
            [hello::FEATURE_LONG_NAMES, hello::FEATURE_ROUTES, hello::FEATURE_DRAINS].map(has);
        let takes_server_list = has(hello::FEATURE_SERVER_LIST);
        let mut connection = self.serving.summaries.connected(self.agent.id, has(hello::FEATURE_SUMMARIES));
        self.serving.check_disk_space()?;
        let mut checkpoints =
            CheckpointSender::new(self.checkpoints.clone(), has(hello::FEATURE_CHECKPOINTS));
        let mut watcher = self.start(subscribe).await?;
        let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Stagger the tick counter by cluster id, so that agents that connected together do not get their progress messages
        // at the same time.
        let mut ticks = self.agent.id.0;
        let (mut more, mut pending) = (true, None);
        let (mut sent_servers, mut leaderless) = (Vec::new(), LeaderlessTimer::default());
        let mut coverage = importer_coverage::changes(self.serving.clone(), self.agent.id);
        loop {
            tokio::select! {
                biased;
                () = self.serving.drain.cancelled() => return Err(Status::unavailable("this server is shutting down")),
                message = self.requests.message() => match message?.map(|m| m.kind) {
                    Some(Some(watch_request::Kind::Subscribe(again))) => {
                        self.subscribe(&mut watcher, again).await?;
                        more = true;
                    }
                    Some(request_kind) => self.handle_request(request_kind, &mut connection)?,
                    None => return Ok(()),
                },
                ask = connection.next_query(), if pending.is_none() => {
                    // Send the next progress message early: `sealane wait` may be waiting for a revision.
                    (pending, ticks) = (Some(Kind::Ask(ask)), TICKS_PER_GLOBAL_PROGRESS - 1);
                }
                list = coverage.next(), if self.supports_routes && pending.is_none() => pending = list.map(Kind::ImporterCoverage),
                changed = watcher.changed(), if !more => {
                    changed.map_err(|gone| self.removed(gone))?;
                    more = true;
                }
                permit = self.answers.reserve(), if more || pending.is_some() => {
                    let permit = permit.map_err(|_| Status::cancelled("the client disconnected"))?;
                    if let Some(ask) = pending.take() {
                        permit.send(self.reply(ask));
                        continue;
                    }
                    // Send the membership checkpoint before the view delta, so that the agent stores both together.
                    if let Some(checkpoint) = checkpoints.take_new(&self.serving) {
                        permit.send(self.reply(Kind::Checkpoint(checkpoint)));
                        // Send the next progress message early. The agent stores a membership checkpoint only on a view
                        // delta or progress message, and no delta may follow.
                        ticks = TICKS_PER_GLOBAL_PROGRESS - 1;
                        continue;
                    }
                    match watcher.pull().map_err(|error| self.ended(error))? {
                        Some(kind) => {
                            if let Some(revision) = completed_revision(&kind) {
                                connection.on_view_sent(revision);
                            }
                            permit.send(self.reply(kind));
                        }
                        None => more = false,
                    }
                }
                _ = progress.tick(), if !more => {
                    self.serving.check_disk_space()?;
                    leaderless.check(&self.serving)?;
                    if takes_server_list && pending.is_none() {
                        pending = self.changed_servers(&mut sent_servers);
                    }
                    if checkpoints.has_new(&self.serving) {
                        more = true;
                        continue;
                    }
                    ticks += 1;
                    let trigger = if ticks.is_multiple_of(TICKS_PER_GLOBAL_PROGRESS) { ProgressTrigger::Any } else { ProgressTrigger::Own };
                    if let Ok(permit) = self.answers.try_reserve()
                        && let Some(kind) = watcher.progress(trigger).map_err(|error| self.ended(error))?
                    {
                        permit.send(self.reply(kind));
                        more = true;
                    }
                }
            }
        }
    }

    /// A message with the federation servers' addresses, if they differ from those last sent to the agent.
    fn changed_servers(&self, sent: &mut Vec<String>) -> Option<Kind> {
        let machine = self.serving.replica.state();
        let state = &machine.1.state;
        let addresses = || state.servers.values().map(|server| &server.address);
        if addresses().eq(sent.iter()) {
            return None;
        }
        *sent = addresses().cloned().collect();
        Some(Kind::Servers(pb::ServerList {
            revision: Some(state.meta.revision.to_wire()),
            addresses: sent.clone(),
        }))
    }

    /// Handles an agent's messages other than `Subscribe`.
    fn handle_request(
        &self,
        request_kind: Option<watch_request::Kind>,
        connection: &mut AgentConnection,
    ) -> Result<(), Status> {
        match request_kind {
            Some(watch_request::Kind::Applied(applied)) => self.applied(applied)?,
            Some(watch_request::Kind::Summary(summary)) => connection.on_summary(summary),
            Some(watch_request::Kind::Answer(answer)) => connection.on_response(answer),
            Some(watch_request::Kind::CheckpointReport(_)) => {
                return Err(Status::invalid_argument("checkpoint_report: was not requested"));
            }
            Some(watch_request::Kind::Subscribe(_)) | None => {
                return Err(Status::invalid_argument("kind: is missing, or comes from a newer protocol"));
            }
        }
        Ok(())
    }

    /// Creates the view watcher, after the view publisher has caught up with the state in which the agent's cluster is a
    /// member.
    async fn watcher(&self) -> Result<ViewSubscription, Status> {
        let latest = latest_state(&self.serving.replica);
        let watching = self.serving.publisher.watch_async(self.agent.id, latest);
        let watching = self.serving.admission.count_waiting(self.agent.id, watching).await;
        watching.map_err(|e| Status::internal(e.to_string()))?.map_err(|gone| self.removed(gone))
    }

    /// Waits, with a timeout, until this server has applied a log index and published the views for it.
    async fn wait_published(&self, index: u64) {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let is_applied = self.serving.replica.wait_applied(index, deadline).await.is_ok();
        if is_applied && self.serving.publisher.head().index < index {
            self.serving.publisher.advance_async(latest_state(&self.serving.replica)).await;
        }
    }

    /// The scope that a resume token must match to resume. It covers the cluster, the server version and the agent's features,
    /// because each can change the view that the agent holds for the same state. Raise the number after "view" in the hashed text
    /// whenever the view computation changes.
    fn scope(&self) -> Vec<u8> {
        let (federation, cluster, version) =
            (self.serving.federation, self.agent.id, env!("CARGO_PKG_VERSION"));
        let names = if self.supports_long_names { " with long names" } else { "" };
        let routes = if self.supports_routes { " with routes" } else { "" };
        let drains = if self.supports_drains { " with drains" } else { "" };
        sha256(
            format!("view 4 of {federation} for cluster {cluster} by {version}{names}{routes}{drains}")
                .as_bytes(),
        )
        .to_vec()
    }

    async fn send(&self, kind: Kind) -> Result<(), Status> {
        self.answers.send(self.reply(kind)).await.map_err(|_| Status::cancelled("the client disconnected"))
    }

    async fn subscribe(
        &self,
        watcher: &mut ViewSubscription,
        subscribe: pb::Subscribe,
    ) -> Result<(), Status> {
        let hello = Some(self.serving.negotiate_hello(subscribe.hello.as_ref())?);
        let (cluster, scope) = (self.agent.name.to_string(), self.scope());
        let subscribed = Kind::Subscribed(pb::Subscribed { hello, cluster, scope });
        let Some(token) = subscribe.resume else {
            // Process and free the digests of the view items that the agent holds before replying, so that they do not stay
            // in memory while a stalled client blocks the send.
            watcher.restart(parse_held_digests(subscribe.held)?).map_err(|gone| self.removed(gone))?;
            return self.send(subscribed).await;
        };
        self.send(subscribed).await?;
        match self.resume(watcher, token).await? {
            Ok(()) => Ok(()),
            Err(reason) => self.send(Kind::ResumeRefused(pb::ResumeRefused { reason })).await,
        }
    }

    async fn resume(
        &self,
        watcher: &mut ViewSubscription,
        token: pb::ResumeToken,
    ) -> Result<Result<(), String>, Status> {
        if token.federation != self.serving.federation.0 {
            return Ok(Err("the resume token is from another federation".to_owned()));
        }
        let after: Revision = field::required(token.revision, "resume.revision").map_err(|e| invalid(&e))?;
        // After a restore, refuse to resume until all clusters have republished: the agent's last view is more complete than
        // the restored one.
        if after.generation < self.serving.replica.state().1.revision().generation
            && let Some(cluster) = self.serving.cluster_awaited_after_restore()
        {
            return Err(Status::unavailable(format!(
                "the federation was restored, and cluster {cluster} has not sent its exports again yet"
            )));
        }
        if token.scope != self.scope() {
            return Ok(Err(
                "the resume token is from another cluster's view, or from another version of the server"
                    .to_owned(),
            ));
        }
        let mut waited = false;
        loop {
            match watcher.resume(after).map_err(|gone| self.removed(gone))? {
                Ok(()) => return Ok(Ok(())),
                Err(error @ (ResumeError::Compacted { .. } | ResumeError::Between { .. })) => {
                    return Ok(Err(error.to_string()));
                }
                Err(ResumeError::Ahead { .. }) if !waited => {
                    waited = true;
                    self.wait_published(after.index).await;
                }
                // The agent has a newer revision than this server. Fail as unavailable instead of moving it back to an older
                // one: another server may be further ahead.
                Err(error @ ResumeError::Ahead { .. }) => return Err(Status::unavailable(error.to_string())),
            }
        }
    }

    fn applied(&self, applied: pb::Applied) -> Result<(), Status> {
        let revision: Revision =
            field::required(applied.revision, "applied.revision").map_err(|e| invalid(&e))?;
        let error = applied.error;
        let changed =
            self.serving.leasing.on_view_applied(self.agent.id, revision, error.clone(), applied.version);
        if changed && !error.is_empty() {
            tracing::warn!(cluster = %self.agent.name, %revision, error, "an agent reports a problem in its cluster");
        }
        Ok(())
    }
}

/// The view revision that the agent reaches with this message, if it is the last delta of an update.
fn completed_revision(kind: &Kind) -> Option<Revision> {
    match kind {
        Kind::Delta(delta) if !delta.more => Revision::from_wire(delta.revision?).ok(),
        _ => None,
    }
}

fn parse_held_digests(digests: Vec<pb::ItemDigest>) -> Result<BTreeMap<ViewKey, [u8; 32]>, Status> {
    let one = |item: pb::ItemDigest| {
        let key: ViewKey = field::required(item.key, "held.key").map_err(|e| invalid(&e))?;
        Ok((key, field::hash(&item.digest, "held.digest").map_err(|e| invalid(&e))?))
    };
    digests.into_iter().map(one).collect()
}
