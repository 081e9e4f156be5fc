//! The start of an export stream: the agent waits for admission, and opens or resumes its session.

use super::{ExportStreamHandler, IDLE_TIMEOUT, idle_status, shutdown_status};
use crate::admission::AgentTimeout;
use crate::context::ServerContext;
use crate::lease::HEARTBEAT_INTERVAL;
use crate::rpc::{AuthenticatedAgent, invalid, refused, unexpected};
use sealane_core::command::Action;
use sealane_core::command::{OWNERSHIP_VERSION, ROUTES_VERSION};
use sealane_core::identity::{InstanceId, SessionId};
use sealane_core::reply::{Reply, SessionError};
use sealane_core::state::Session;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::export_reply::Kind as Answer;
use sealane_proto::federation::v1::export_request::Kind;
use sealane_proto::hello;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tonic::Status;

/// Timeout for the agent's `Open` message, the first on an export stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this server may take to apply a write that it acknowledged.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(15);

impl ExportStreamHandler {
    pub(super) async fn open(&mut self) -> Result<SessionId, Status> {
        let late = |_| Status::deadline_exceeded("the agent did not send `open` in time");
        let first = timeout(OPEN_TIMEOUT, self.requests.message()).await.map_err(late)??;
        let Some(pb::ExportRequest { kind: Some(Kind::Open(open)) }) = first else {
            return Err(Status::invalid_argument("the first message of an export stream must be `open`"));
        };
        self.serving.check_disk_space()?;
        let hello = self.negotiate(open.hello.as_ref())?;
        let session = SessionId(field::id(&open.session, "session").map_err(|e| invalid(&e))?);
        let instance = InstanceId(field::id(&open.instance, "instance").map_err(|e| invalid(&e))?);
        let uid = field::optional_name(open.uid.as_deref(), "uid").map_err(|e| invalid(&e))?;
        // Drop the Kubernetes cluster's UID if the federation is below command version 2, which cannot store it.
        let uid = uid.filter(|_| self.serving.replica.state().1.state.meta.cluster_version >= 2);
        let resume = open.resume.filter(|_| hello::has_feature(&hello, hello::FEATURE_SESSION_RESUME));
        // A session that will be resumed needs no digests. This server may not have applied its last write yet.
        let is_new = resume.is_none()
            || !self.stored_session().is_some_and(|stored| stored.id.has_same_origin(session));
        let hashing = is_new.then(|| self.hash_catalog());
        let (serving, agent, opened) = (self.serving.clone(), self.agent.clone(), self.opened.clone());
        let write = async {
            let action = Action::OpenSession { cluster: agent.id, session, instance, uid, resume };
            let index = write_session(&serving, &agent, instance, action).await?;
            tracing::info!(cluster = %agent.name, %session, %instance, resume_after = resume, "opened a session");
            // An export stream opens only one session, so storing its id in the `OnceLock` cannot fail.
            opened.set(session).unwrap_or_default();
            // The agent's catalog is compared with this server's state, which must include the session.
            let applied = serving.replica.wait_applied(index, Instant::now() + LOCAL_APPLY_TIMEOUT).await;
            applied.map_err(|_| {
                Status::unavailable("this server has not caught up with the others: try another server")
            })
        };
        let admitted = serving.admission.admit_session(agent.id, self.agent_timeout, hashing, write);
        self.keep_waiting(session, admitted)
            .await?
            .map_err(|overloaded| Status::unavailable(overloaded.to_string()))??;
        let resumed = resume.is_some()
            && self.stored_session().is_some_and(|stored| stored.id == session && stored.sequence > 0);
        serving.leasing.renew(self.agent.id, session);
        self.send(Answer::Opened(pb::Opened { hello: Some(hello), resumed })).await?;
        Ok(session)
    }

    /// Returns this server's hello, and notes the agent's features.
    fn negotiate(&mut self, theirs: Option<&pb::Hello>) -> Result<pb::Hello, Status> {
        let ours = self.serving.negotiate_hello(theirs)?;
        let agent_has = |feature| theirs.is_some_and(|theirs| hello::has_feature(theirs, feature));
        let is_withheld = |feature| agent_has(feature) && !hello::has_feature(&ours, feature);
        self.long_names_withheld = is_withheld(hello::FEATURE_LONG_NAMES);
        let versions =
            [(hello::FEATURE_ROUTES, ROUTES_VERSION), (hello::FEATURE_OWNERSHIP, OWNERSHIP_VERSION)];
        self.withheld_version =
            versions.into_iter().find(|(feature, _)| is_withheld(feature)).map(|(_, version)| version);
        if agent_has(hello::FEATURE_ADMISSION_QUEUE) {
            self.agent_timeout = AgentTimeout::ServerSilence;
        }
        Ok(ours)
    }

    fn stored_session(&self) -> Option<Session> {
        self.serving.replica.state().1.state.clusters.get(&self.agent.id)?.session.clone()
    }

    fn hash_catalog(&self) -> impl Future<Output = ()> + use<> {
        let (serving, digests, cluster) = (self.serving.clone(), self.digests.clone(), self.agent.id);
        async move { digests.prepare(serving.state(), cluster).await }
    }

    /// Runs work for which the agent waits. Meanwhile the agent keeps its lease, and learns that this server is alive.
    pub(super) async fn keep_waiting<T>(
        &mut self,
        session: SessionId,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let (mut work, mut last_received) = (pin!(work), Instant::now());
        let mut ticks = interval_at(last_received + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let takes_queued = self.agent_timeout == AgentTimeout::ServerSilence;
        self.serving.leasing.on_waiting(self.agent.id, session);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                () = self.serving.drain.cancelled() => return Err(shutdown_status()),
                message = self.requests.message(), if takes_queued => {
                    let message = message?.ok_or_else(|| Status::cancelled("the client disconnected"))?;
                    if !matches!(message.kind, Some(Kind::Heartbeat(_))) {
                        return Err(Status::invalid_argument("a waiting agent may send only heartbeats"));
                    }
                    last_received = Instant::now();
                    self.serving.leasing.on_waiting(self.agent.id, session);
                }
                // An older agent sends nothing while it waits, but ends its stream when it gives up.
                _ = ticks.tick() => {
                    if !takes_queued {
                        self.serving.leasing.on_waiting(self.agent.id, session);
                        continue;
                    }
                    self.leaderless.check(&self.serving)?;
                    // Never block here: `work` may be given a permit, for which other agents wait.
                    let queued = self.answers.try_send(Ok(pb::ExportReply { kind: Some(Answer::Queued(pb::Queued {})) }));
                    if queued.is_err() || last_received.elapsed() > IDLE_TIMEOUT {
                        return Err(idle_status());
                    }
                }
            }
        }
    }
}

/// Commits a new session, and returns its index in the log.
async fn write_session(
    serving: &ServerContext,
    agent: &AuthenticatedAgent,
    instance: InstanceId,
    action: Action,
) -> Result<u64, Status> {
    let written = serving.writer.write(Some(agent.principal()), action).await?;
    let (prefix, reason) = match written.reply {
        Reply::Session(Ok(())) => return Ok(written.index),
        Reply::Session(Err(error @ SessionError::NotMember)) => {
            return Err(Status::permission_denied(error.to_string()));
        }
        Reply::Session(Err(SessionError::ClusterUidMismatch(other))) => ("other-cluster", other.to_string()),
        Reply::Session(Err(error)) => ("held", error.to_string()),
        Reply::Refused(refusal) => return Err(refused(&refusal)),
        _ => return Err(unexpected()),
    };
    tracing::warn!(cluster = %agent.name, %instance, %reason, "refused to open a session");
    Err(Status::failed_precondition(format!("{prefix}: {reason}")))
}
