//! The write path: proposes a command to the local replica if it is the leader, or else forwards it one hop to the leader.
//!
//! Invariant: a write returns when its command is applied or rejected, or reports that the outcome is unknown. The state
//! deduplicates every command (by session sequence number, administrator's idempotency key, or token and key). So this
//! server may retry during an election, and its client may retry afterwards.

pub mod clock;

use crate::metrics::{ServerMetrics, WriteOutcome};
use crate::replication::forward::LeaderForwarder;
use crate::replication::peers::PeerChannels;
use crate::replication::state_machine::FederationMachine;
use bytes::Bytes;
use clock::AgreedClock;
use sealane_core::command::{Action, Command};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::reply::Reply;
use sealane_core::time::{Millis, Revision};
use sealane_federation_consensus::error::ProposeError;
use sealane_federation_consensus::replica::Replica;
use sealane_federation_consensus::transport::grpc::PeerDialer;
use sealane_proto::Wire;
use sealane_runtime::backoff::{Backoff, Jitter};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long a write is retried while there is no leader.
const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial backoff between attempts. It doubles after each attempt, until the leader changes.
const INITIAL_RETRY_BACKOFF: Duration = Duration::from_millis(20);
const MAX_RETRY_BACKOFF: Duration = Duration::from_millis(320);
/// The timeout for a forwarded write while the leader does not change.
pub(crate) const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for in-flight replies from the previous leader after a new one is elected.
const OLD_LEADER_GRACE_PERIOD: Duration = Duration::from_millis(20);

/// The reason why a write failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// No leader was elected before the timeout; nothing was written.
    #[error("the federation has no leader at the moment. Nothing was written: try again")]
    NoLeader,
    /// The leader changed while the write was in flight, so its outcome is unknown.
    #[error("the outcome of the write is not known, and it may still be applied: retry it with the same key")]
    Unknown,
    /// Too many writes are in flight.
    #[error("the federation has too many pending writes. Nothing was written: try again later")]
    Busy,
    /// The leader's disk is full. Another server may become leader soon.
    #[error(
        "the disk of the federation server is full. Nothing was written: free up disk space, then try again"
    )]
    Full,
    /// The command was rejected before it reached the log, for example because it is too large.
    #[error("{0}")]
    Refused(String),
    /// This server is shutting down.
    #[error("this server stopped: {0}")]
    Stopped(String),
}

impl WriteError {
    /// Whether a retry may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, WriteError::NoLeader | WriteError::Unknown | WriteError::Busy | WriteError::Full)
    }
}

impl From<WriteError> for tonic::Status {
    fn from(error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::NoLeader | WriteError::Full | WriteError::Stopped(_) => {
                tonic::Status::unavailable(message)
            }
            WriteError::Unknown => tonic::Status::aborted(message),
            WriteError::Busy => tonic::Status::resource_exhausted(message),
            WriteError::Refused(_) => tonic::Status::invalid_argument(message),
        }
    }
}

/// The result of a write that was committed and applied.
#[derive(Debug, Clone, PartialEq)]
pub struct CommittedWrite {
    /// The log index of the command.
    pub index: u64,
    /// The state machine's reply to the command.
    pub reply: Reply,
}

/// Writes commands to the Raft log. Clones share the same state.
#[derive(Debug, Clone)]
pub struct CommandWriter {
    replica: ReplicaHandle,
    forwarder: Arc<LeaderForwarder>,
    metrics: Arc<ServerMetrics>,
    clock: Arc<AgreedClock>,
}

/// Wraps the replica to give it a `Debug` implementation.
#[derive(Clone)]
struct ReplicaHandle(Replica<FederationMachine>);

impl std::fmt::Debug for ReplicaHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replica of server {}", self.0.id())
    }
}

/// Encodes a command with the given timestamp, and checks that every replica will accept it.
///
/// # Errors
/// Fails if the command does not pass validation.
pub fn command(at: Millis, principal: Option<Principal>, action: Action) -> Result<Bytes, WriteError> {
    // Use the lowest command version that can express the action, because the federation's command version is at most that
    // of its oldest server.
    let command = Command { min_version: action.version(), at, principal, action };
    command.encode_checked().map(Bytes::from).map_err(|e| WriteError::Refused(e.to_string()))
}

impl CommandWriter {
    /// Creates a writer that writes through `replica`.
    #[must_use]
    pub fn new(
        replica: Replica<FederationMachine>,
        peers: Arc<PeerChannels>,
        metrics: Arc<ServerMetrics>,
    ) -> Self {
        Self::with_dialer(Arc::new(move |leader| peers.channel(leader).ok()), replica, metrics)
    }

    /// Like `new`, with a custom dialer for the other servers.
    pub(crate) fn with_dialer(
        dial: PeerDialer,
        replica: Replica<FederationMachine>,
        metrics: Arc<ServerMetrics>,
    ) -> Self {
        let (forwarder, clock) = (Arc::new(LeaderForwarder::new(dial)), Arc::default());
        CommandWriter { replica: ReplicaHandle(replica), forwarder, metrics, clock }
    }

    /// The clock that the servers agree on.
    #[must_use]
    pub fn clock(&self) -> &AgreedClock {
        &self.clock
    }

    /// Encodes a command with the current agreed time.
    ///
    /// # Errors
    /// Fails if the command is invalid, if some servers could not apply it, or if the servers' clocks have not been compared
    /// yet. A clock that is years ahead would advance the log's time, which never goes back.
    pub fn command(&self, principal: Option<Principal>, action: Action) -> Result<Bytes, WriteError> {
        self.check_command_version(&action)?;
        command(self.clock.agreed_now().ok_or(WriteError::NoLeader)?, principal, action)
    }

    /// Builds a revision from a raft log index and the revision generation of this server's state.
    #[must_use]
    pub fn revision(&self, index: u64) -> Revision {
        let generation = self.replica.0.state().1.revision().generation;
        Revision { generation, index }
    }

    /// Commits and applies an action. Retries for a few seconds while there is no leader.
    ///
    /// # Errors
    /// Fails if the command is rejected before it reaches the log, or if no leader is elected in time.
    pub async fn write(
        &self,
        principal: Option<Principal>,
        action: Action,
    ) -> Result<CommittedWrite, WriteError> {
        self.clock.agreed().await;
        self.retry(self.command(principal, action)?).await
    }

    /// Checks that the federation's command version supports the action.
    fn check_command_version(&self, action: &Action) -> Result<(), WriteError> {
        let (needs, at) = (action.version(), self.replica.0.state().1.state.meta.cluster_version);
        // Skip the check at command version 0: it only means that this server has not yet applied the federation's
        // initialization, which the leader has.
        if at == 0 || needs <= at {
            return Ok(());
        }
        Err(WriteError::Refused(format!(
            "this needs command version {needs}, but the federation is at version {at}: upgrade every server, then run \
             `sealane server raise-version`"
        )))
    }

    /// Commits and applies an encoded command, with retries.
    ///
    /// # Errors
    /// Fails in the same cases as `write`.
    pub async fn retry(&self, command: Bytes) -> Result<CommittedWrite, WriteError> {
        let deadline = Instant::now() + WRITE_RETRY_TIMEOUT;
        let mut backoff = Backoff::new(INITIAL_RETRY_BACKOFF, MAX_RETRY_BACKOFF).with_jitter(Jitter::None);
        let mut may_be_done = false;
        loop {
            let (pause, leader) = (backoff.next_delay(), self.replica.0.leader());
            match self.attempt(command.clone()).await {
                Err(error) if error.is_retryable() && Instant::now() + pause < deadline => {
                    may_be_done |= error == WriteError::Unknown;
                    self.wait_for_leader_change_until(leader, Instant::now() + pause).await;
                    if self.replica.0.leader() != leader {
                        backoff.reset();
                    }
                }
                // Report an unknown outcome: an earlier attempt may have been committed, because a leader replicates a
                // command before it finds that its own disk is full.
                Err(WriteError::Full) if may_be_done => return Err(WriteError::Unknown),
                done => return done,
            }
        }
    }

    /// Makes one attempt to commit a command. Commands that are committed keep the order of their attempts.
    ///
    /// # Errors
    /// Fails if neither this server nor the known leader could commit the command.
    pub async fn attempt(&self, command: Bytes) -> Result<CommittedWrite, WriteError> {
        let started = Instant::now();
        let (replica, deadline) = (&self.replica.0, started + FORWARD_TIMEOUT);
        let result = match replica.leader().filter(|leader| *leader != replica.id()) {
            Some(leader) => tokio::select! {
                biased;
                outcome = timeout_at(deadline, self.forwarder.forward(leader, command)) => {
                    outcome.unwrap_or(Err(WriteError::Unknown))
                }
                () = self.wait_for_new_leader(leader) => Err(WriteError::Unknown),
            },
            None => match replica.propose(command).await {
                Ok((index, reply)) => Ok(CommittedWrite { index, reply }),
                Err(error) => Err(from_propose_error(&error)),
            },
        };
        let outcome = match result.as_ref().err() {
            None => WriteOutcome::Applied,
            Some(WriteError::NoLeader | WriteError::Full | WriteError::Stopped(_)) => WriteOutcome::NoLeader,
            Some(WriteError::Unknown) => WriteOutcome::Unknown,
            Some(WriteError::Busy) => WriteOutcome::Busy,
            Some(WriteError::Refused(_)) => WriteOutcome::Refused,
        };
        self.metrics.proposal(outcome, started.elapsed());
        result
    }

    /// Waits until another server is leader and the old leader's replies have had time to arrive. A leader that vanishes
    /// never replies, and its connection breaks long after its successor is elected.
    async fn wait_for_new_leader(&self, leader: ServerId) {
        let mut status = self.replica.0.status();
        // If the replica has stopped, there is no new leader to wait for.
        let _ = status.wait_for(|s| s.leader.is_some_and(|now| now != leader)).await;
        sleep(OLD_LEADER_GRACE_PERIOD).await;
    }

    /// Waits until a leader other than `before` is known, or until `until`.
    async fn wait_for_leader_change_until(&self, before: Option<ServerId>, until: Instant) {
        let mut status = self.replica.0.status();
        let changed = status.wait_for(|s| s.leader.is_some() && s.leader != before);
        if timeout_at(until, changed).await.is_ok_and(|r| r.is_err()) {
            sleep_until(until).await;
        }
    }
}

fn from_propose_error(error: &ProposeError) -> WriteError {
    match error {
        ProposeError::NotLeader { .. } => WriteError::NoLeader,
        ProposeError::Unknown => WriteError::Unknown,
        ProposeError::Busy => WriteError::Busy,
        ProposeError::Full => WriteError::Full,
        ProposeError::TooLarge => WriteError::Refused(error.to_string()),
        ProposeError::Stopped(why) => WriteError::Stopped(why.clone()),
    }
}
