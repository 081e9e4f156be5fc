//! One export stream: it opens a session, compares digests, then carries ordered writes and heartbeats.
//!
//! Writes are pipelined up to `MAX_IN_FLIGHT_WRITES`, and answered in order once applied. A write interrupted by an election
//! is retried after all earlier ones are answered. The state deduplicates by sequence number.

mod digests;
mod open;

pub(super) use digests::DigestCache;

use super::leader_timeout::LeaderlessTimer;
use super::{AuthenticatedAgent, invalid, refused, unexpected};
use crate::admission::AgentTimeout;
use crate::context::ServerContext;
use crate::identity::expiry;
use crate::replication::writer::{CommittedWrite, WriteError};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use sealane_core::command::{Action, CatalogChange, LONG_NAMES_VERSION, MAX_CATALOG_CHANGES};
use sealane_core::identity::SessionId;
use sealane_core::reply::{CatalogError, Reply};
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::export_reply::Kind as Answer;
use sealane_proto::federation::v1::export_request::Kind;
use sealane_trust::clock;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// The idle timeout of an export stream. It is several heartbeats longer than the lease TTL.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum pipelined writes: enough to keep a fast writer busy during a quorum round trip.
const MAX_IN_FLIGHT_WRITES: usize = 32;
/// Certificate expiry warnings go out once in this many heartbeats, about once a minute.
const HEARTBEATS_PER_EXPIRY_WARNING: u64 = 60;

pub(super) struct ExportStreamHandler {
    serving: ServerContext,
    agent: AuthenticatedAgent,
    requests: Streaming<pb::ExportRequest>,
    answers: mpsc::Sender<Result<pb::ExportReply, Status>>,
    opened: OpenedSessionCell,
    digests: DigestCache,
    agent_timeout: AgentTimeout,
    /// Whether the agent supports long cluster names, but was told that the federation does not yet.
    long_names_withheld: bool,
    /// The first command version with parts of exports that the agent can send, but was told that the federation does not store.
    withheld_version: Option<u32>,
    leaderless: LeaderlessTimer,
}

/// The id of the agent session that an export stream opened, shared with the task that closes the session.
pub(super) type OpenedSessionCell = Arc<OnceLock<SessionId>>;

/// A write's sequence number, its encoded command, and the result of its attempt.
struct WriteAttempt {
    sequence: u64,
    command: Bytes,
    result: Result<CommittedWrite, WriteError>,
}

type InFlightWrites = FuturesOrdered<BoxFuture<'static, WriteAttempt>>;

impl ExportStreamHandler {
    pub(super) fn new(
        serving: ServerContext,
        agent: AuthenticatedAgent,
        requests: Streaming<pb::ExportRequest>,
        answers: mpsc::Sender<Result<pb::ExportReply, Status>>,
        opened: OpenedSessionCell,
        digests: DigestCache,
    ) -> Self {
        ExportStreamHandler {
            serving,
            agent,
            requests,
            answers,
            opened,
            digests,
            agent_timeout: AgentTimeout::FiveSeconds,
            long_names_withheld: false,
            withheld_version: None,
            leaderless: LeaderlessTimer::default(),
        }
    }

    pub(super) async fn run(mut self) -> Result<(), Status> {
        let session = self.open().await?;
        let mut window = InFlightWrites::new();
        // The retry, if one is in progress, of the oldest catalog write that the agent has no reply to yet.
        let mut retrying: Option<BoxFuture<'static, WriteAttempt>> = None;
        let mut last_received = Instant::now();
        loop {
            let has_capacity = window.len() < MAX_IN_FLIGHT_WRITES;
            tokio::select! {
                biased;
                () = self.serving.drain.cancelled() => return Err(shutdown_status()),
                attempt = async { retrying.as_mut().expect("guarded").await }, if retrying.is_some() => {
                    retrying = None;
                    self.reply_to_write(attempt).await?;
                }
                Some(attempt) = window.next(), if retrying.is_none() => match needs_retry(&attempt) {
                    true => retrying = Some(self.retry(attempt)),
                    false => self.reply_to_write(attempt).await?,
                },
                message = self.requests.message(), if has_capacity => {
                    last_received = Instant::now();
                    match message? {
                        Some(message) => self.handle_request(session, message, &mut window).await?,
                        None => return self.finish(window, retrying).await,
                    }
                }
                () = tokio::time::sleep_until(last_received + IDLE_TIMEOUT), if has_capacity => return Err(idle_status()),
            }
        }
    }

    /// Answers the writes still in flight after the client closed its side.
    async fn finish(
        &self,
        mut window: InFlightWrites,
        retrying: Option<BoxFuture<'static, WriteAttempt>>,
    ) -> Result<(), Status> {
        if let Some(retrying) = retrying {
            self.reply_to_write(retrying.await).await?;
        }
        while let Some(attempt) = window.next().await {
            let attempt = if needs_retry(&attempt) { self.retry(attempt).await } else { attempt };
            self.reply_to_write(attempt).await?;
        }
        Ok(())
    }

    async fn send(&self, kind: Answer) -> Result<(), Status> {
        let sent = self.answers.send(Ok(pb::ExportReply { kind: Some(kind) })).await;
        sent.map_err(|_| Status::cancelled("the client disconnected"))
    }

    async fn handle_request(
        &mut self,
        session: SessionId,
        message: pb::ExportRequest,
        window: &mut InFlightWrites,
    ) -> Result<(), Status> {
        self.serving.check_disk_space()?;
        self.check_session(session)?;
        self.serving.leasing.on_heartbeat(self.agent.id, session);
        match message.kind {
            Some(Kind::Heartbeat(beat)) => {
                self.leaderless.check(&self.serving)?;
                let holders = match beat.published {
                    Some(published) => self.serving.holders(&self.agent, published)?,
                    None => None,
                };
                let (number, expiring) = (beat.number, self.expiry_warnings(beat.number));
                self.send(Answer::Heartbeat(pb::HeartbeatAck { number, holders, expiring })).await
            }
            Some(Kind::Digests(digests)) => {
                let want = self.want(session, digests).await?;
                self.send(Answer::Want(want)).await
            }
            Some(Kind::Write(write)) => {
                let (sequence, command) = self.command(session, write)?;
                let writer = self.serving.writer.clone();
                let write = move |command| async move { writer.attempt(command).await };
                window.push_back(self.submit(sequence, command, write));
                Ok(())
            }
            Some(Kind::Open(_)) => Err(Status::invalid_argument("the session is already open")),
            None => Err(Status::invalid_argument("kind: is missing, or comes from a newer protocol")),
        }
    }

    /// The certificate expiry warnings for this heartbeat, if they are due. The agent shows them in its cluster.
    fn expiry_warnings(&self, number: u64) -> Option<pb::Expiring> {
        (number % HEARTBEATS_PER_EXPIRY_WARNING == 1).then(|| {
            let warning = expiry::own_warnings(&self.serving.pki, clock::now()).into_iter();
            let id = self.serving.id;
            pb::Expiring {
                sentences: warning.map(|warning| format!("federation server {id}: {warning}")).collect(),
            }
        })
    }

    /// Checks that the session is still the cluster's current one, so that an agent whose session was replaced learns that
    /// at its next heartbeat, not only at its next write.
    fn check_session(&self, session: SessionId) -> Result<(), Status> {
        if self.long_names_withheld && self.serving.supports_long_names() {
            return Err(Status::aborted(
                "the federation now supports long cluster names: open a new session and send the importers again",
            ));
        }
        if self.withheld_version.is_some_and(|version| self.serving.supports(version)) {
            return Err(Status::aborted(
                "the federation now stores routes and policy names: open a new session and send them",
            ));
        }
        let machine = self.serving.replica.state();
        let cluster = machine.1.state.clusters.get(&self.agent.id);
        let cluster = cluster.ok_or_else(|| catalog_error_status(&CatalogError::NotMember))?;
        match &cluster.session {
            Some(current) if current.id == session => Ok(()),
            _ => Err(catalog_error_status(&CatalogError::Fenced)),
        }
    }

    fn command(&self, session: SessionId, write: pb::Write) -> Result<(u64, Bytes), Status> {
        if write.changes.len() > MAX_CATALOG_CHANGES {
            let rule = format!(
                "changes: {} were sent, but the limit per write is {MAX_CATALOG_CHANGES}",
                write.changes.len()
            );
            return Err(Status::invalid_argument(rule));
        }
        let changes = write.changes.into_iter().enumerate().map(|(at, change)| {
            CatalogChange::from_wire(change).map_err(|e| invalid(&e.within(&format!("changes[{at}]"))))
        });
        let version = self.serving.replica.state().1.state.meta.cluster_version;
        let changes =
            changes.map(|change| Ok(change?.downgrade_to(version))).collect::<Result<Vec<_>, Status>>()?;
        let (cluster, sequence) = (self.agent.id, write.sequence);
        let action = Action::Catalog { cluster, session, sequence, changes };
        // Reject long cluster names while older servers cannot decode them, because they would stop those servers. The agent
        // was told not to send any.
        if action.version() >= LONG_NAMES_VERSION && !self.serving.supports_long_names() {
            return Err(Status::failed_precondition("a cluster is named by more than 40 characters"));
        }
        Ok((sequence, self.serving.writer.command(Some(self.agent.principal()), action)?))
    }

    /// Compares the agent's catalog digests with the replicated state, and returns the parts that the agent must resend.
    async fn want(&mut self, session: SessionId, digests: pb::Digests) -> Result<pb::Want, Status> {
        let comparison = self.digests.clone().compare(self.serving.state(), self.agent.id, digests);
        let want = self.keep_waiting(session, comparison).await??;
        self.serving.leasing.renew(self.agent.id, session);
        want.ok_or_else(|| self.serving.removal_status(&self.agent, "the cluster was removed".to_owned()))
    }

    /// Passes a command to `write` when the admission control allows it.
    fn submit<F>(
        &self,
        sequence: u64,
        command: Bytes,
        write: impl FnOnce(Bytes) -> F,
    ) -> BoxFuture<'static, WriteAttempt>
    where
        F: Future<Output = Result<CommittedWrite, WriteError>> + Send + 'static,
    {
        let (admission, cluster, write) =
            (self.serving.admission.clone(), self.agent.id, write(command.clone()));
        Box::pin(async move {
            let result = admission.admit_write(cluster, command.len(), write).await;
            WriteAttempt { sequence, command, result: result.unwrap_or(Err(WriteError::Unknown)) }
        })
    }

    fn retry(&self, attempt: WriteAttempt) -> BoxFuture<'static, WriteAttempt> {
        let writer = self.serving.writer.clone();
        self.submit(
            attempt.sequence,
            attempt.command,
            move |command| async move { writer.retry(command).await },
        )
    }

    /// Sends the agent the result of a completed catalog write.
    async fn reply_to_write(&self, attempt: WriteAttempt) -> Result<(), Status> {
        let written = attempt.result?;
        match written.reply {
            Reply::Catalog(Ok(result)) => {
                let revision = Some(self.serving.writer.revision(written.index).to_wire());
                let (sequence, result) = (attempt.sequence, Some(result.to_wire()));
                self.send(Answer::Written(pb::Written { sequence, revision, result })).await
            }
            Reply::Catalog(Err(error)) => Err(catalog_error_status(&error)),
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }
}

/// Whether a write failed but may succeed now that all earlier ones are applied.
fn needs_retry(attempt: &WriteAttempt) -> bool {
    match &attempt.result {
        Err(error) => error.is_retryable(),
        Ok(written) => matches!(written.reply, Reply::Catalog(Err(CatalogError::Gap { .. }))),
    }
}

fn shutdown_status() -> Status {
    Status::unavailable("this server is shutting down")
}

fn idle_status() -> Status {
    Status::deadline_exceeded("the agent sent nothing for 15 s, but must send a heartbeat every second")
}

fn catalog_error_status(error: &CatalogError) -> Status {
    match error {
        CatalogError::NotMember => Status::permission_denied(error.to_string()),
        CatalogError::Fenced => Status::failed_precondition(format!("fenced: {error}")),
        CatalogError::Gap { .. } => Status::failed_precondition(error.to_string()),
        CatalogError::Expired => Status::aborted(format!("{error}; open a new session and compare digests")),
    }
}
