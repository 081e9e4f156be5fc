//! The way of every write: to the local replica when it leads, else one hop to the leader.
//!
//! Law: a command is answered when it is applied, or refused, or its fate is said to be unknown. Every command of ours
//! is one that the state knows again (a session's sequence, an administrator's key, a token with its key), so that
//! this server may retry through an election, and so may its client afterwards.

pub mod clock;

use crate::metrics::{Metrics, Outcome};
use crate::replication::forward::Forwarder;
use crate::replication::peers::Peers;
use crate::replication::state_machine::Machine;
use bytes::Bytes;
use clock::Clock;
use sealane_core::command::{Action, Command};
use sealane_core::identity::{Principal, ServerId};
use sealane_core::reply::Reply;
use sealane_core::time::{Millis, Revision};
use sealane_federation_consensus::error::ProposeError;
use sealane_federation_consensus::replica::Replica;
use sealane_federation_consensus::transport::grpc::Dial;
use sealane_proto::Wire;
use sealane_runtime::backoff::{Backoff, Jitter};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long a write is tried again while there is no leader.
const PATIENCE: Duration = Duration::from_secs(5);
/// The first pause between two tries, doubled each time.
const PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(320);
/// How long one hop may take while no other server leads.
const HOP: Duration = Duration::from_secs(4);
/// How long a former leader's answers may still be on their way once another leads.
const LAST_WORDS: Duration = Duration::from_millis(20);

/// Why a write has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// There was no leader for long; nothing was written.
    #[error("the federation has no leader at the moment. Nothing was written: try again")]
    NoLeader,
    /// Leadership changed while the write was under way.
    #[error("it is not known whether the write was done, or still will be: repeat it with the same key")]
    Unknown,
    /// Too much is under way.
    #[error("the federation has too many unfinished writes. Nothing was written: try again later")]
    Busy,
    /// The disk of the server that had to write it is full. Another server may lead soon.
    #[error(
        "the disk of the federation server is full. Nothing was written: make room on it, then try again"
    )]
    Full,
    /// The command is larger than the log takes.
    #[error("{0}")]
    Refused(String),
    /// This server is about to end.
    #[error("this server stopped: {0}")]
    Stopped(String),
}

impl WriteError {
    /// Whether another try may do better.
    #[must_use]
    pub fn may_pass(&self) -> bool {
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

/// A write that was applied.
#[derive(Debug, Clone, PartialEq)]
pub struct Written {
    /// Where in the log.
    pub index: u64,
    /// What it was answered.
    pub reply: Reply,
}

/// Writes commands. Clones share it.
#[derive(Debug, Clone)]
pub struct Writer {
    replica: ReplicaHandle,
    forwarder: Arc<Forwarder>,
    metrics: Arc<Metrics>,
    clock: Arc<Clock>,
}

/// The replica, which does not print.
#[derive(Clone)]
struct ReplicaHandle(Replica<Machine>);

impl std::fmt::Debug for ReplicaHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replica of server {}", self.0.id())
    }
}

/// A command of a time as bytes, checked to be one that every replica takes.
///
/// # Errors
/// When it breaks a rule of its message.
pub fn command(at: Millis, principal: Option<Principal>, action: Action) -> Result<Bytes, WriteError> {
    // In the lowest version that has all of it: a federation is not above what its oldest server understands.
    let command = Command { min_version: action.version(), at, principal, action };
    command.encode_checked().map(Bytes::from).map_err(|e| WriteError::Refused(e.to_string()))
}

impl Writer {
    /// Writes through this replica.
    #[must_use]
    pub fn new(replica: Replica<Machine>, peers: Arc<Peers>, metrics: Arc<Metrics>) -> Self {
        Self::dialling(Arc::new(move |leader| peers.channel(leader).ok()), replica, metrics)
    }

    /// The same, with a way to the other servers.
    pub(crate) fn dialling(dial: Dial, replica: Replica<Machine>, metrics: Arc<Metrics>) -> Self {
        let (forwarder, clock) = (Arc::new(Forwarder::new(dial)), Arc::default());
        Writer { replica: ReplicaHandle(replica), forwarder, metrics, clock }
    }

    /// The servers' common time.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// A command of now as bytes.
    ///
    /// # Errors
    /// When it breaks a rule of its message, or some servers could not apply it; or the servers' clocks were not compared
    /// yet. One that is years ahead would push the time of the log there, which never goes back.
    pub fn command(&self, principal: Option<Principal>, action: Action) -> Result<Bytes, WriteError> {
        self.understood(&action)?;
        command(self.clock.common().ok_or(WriteError::NoLeader)?, principal, action)
    }

    /// The revision of an index, by this server's generation.
    #[must_use]
    pub fn revision(&self, index: u64) -> Revision {
        let generation = self.replica.0.state().1.revision().generation;
        Revision { generation, index }
    }

    /// Has an action committed and applied; tries again for some seconds while there is no leader.
    ///
    /// # Errors
    /// When it was refused before the log, or there was no leader all that time.
    pub async fn write(&self, principal: Option<Principal>, action: Action) -> Result<Written, WriteError> {
        self.clock.agreed().await;
        self.retry(self.command(principal, action)?).await
    }

    /// Whether the servers agreed on a version that has this.
    fn understood(&self, action: &Action) -> Result<(), WriteError> {
        let (needs, at) = (action.version(), self.replica.0.state().1.state.meta.cluster_version);
        // 0: this server has not heard of the federation's beginning yet, and whoever leads has.
        if at == 0 || needs <= at {
            return Ok(());
        }
        Err(WriteError::Refused(format!(
            "this needs command version {needs}, but the federation is at version {at}: upgrade every server, then run \
             `sealane server raise-version`"
        )))
    }

    /// The same for a command that is bytes already.
    ///
    /// # Errors
    /// As [`Writer::write`].
    pub async fn retry(&self, command: Bytes) -> Result<Written, WriteError> {
        let end = Instant::now() + PATIENCE;
        let mut backoff = Backoff::new(PAUSE, LONGEST_PAUSE).with_jitter(Jitter::None);
        let mut may_be_done = false;
        loop {
            let pause = backoff.pause();
            match self.attempt(command.clone()).await {
                Err(error) if error.may_pass() && Instant::now() + pause < end => {
                    may_be_done |= error == WriteError::Unknown;
                    self.leader_or(Instant::now() + pause).await;
                }
                // A leader sends a command to the others before it finds that its disk is full.
                Err(WriteError::Full) if may_be_done => return Err(WriteError::Unknown),
                done => return done,
            }
        }
    }

    /// Tries once. What is tried first is committed first, as far as it is committed at all.
    ///
    /// # Errors
    /// When this server and the leader that it knows of could not have it committed.
    pub async fn attempt(&self, command: Bytes) -> Result<Written, WriteError> {
        let started = Instant::now();
        let (replica, end) = (&self.replica.0, started + HOP);
        let result = match replica.leader().filter(|leader| *leader != replica.id()) {
            Some(leader) => tokio::select! {
                biased;
                outcome = timeout_at(end, self.forwarder.forward(leader, command)) => {
                    outcome.unwrap_or(Err(WriteError::Unknown))
                }
                () = self.succeeded(leader) => Err(WriteError::Unknown),
            },
            None => match replica.propose(command).await {
                Ok((index, reply)) => Ok(Written { index, reply }),
                Err(error) => Err(local(&error)),
            },
        };
        let outcome = match result.as_ref().err() {
            None => Outcome::Applied,
            Some(WriteError::NoLeader | WriteError::Full | WriteError::Stopped(_)) => Outcome::NoLeader,
            Some(WriteError::Unknown) => Outcome::Unknown,
            Some(WriteError::Busy) => Outcome::Busy,
            Some(WriteError::Refused(_)) => Outcome::Refused,
        };
        self.metrics.proposal(outcome, started.elapsed());
        result
    }

    /// Waits until another leads and what this one answered has come. One that was lost without a word answers nothing,
    /// and its connection breaks long after its successor's election.
    async fn succeeded(&self, leader: ServerId) {
        let mut status = self.replica.0.status();
        // Where the replica ended there is nobody to wait for either.
        let _ = status.wait_for(|s| s.leader.is_some_and(|now| now != leader)).await;
        sleep(LAST_WORDS).await;
    }

    /// Waits until the leader that is known changes, at most until then.
    async fn leader_or(&self, until: Instant) {
        let mut status = self.replica.0.status();
        let before = status.borrow_and_update().leader;
        let changed = status.wait_for(|s| s.leader.is_some() && s.leader != before);
        if timeout_at(until, changed).await.is_ok_and(|r| r.is_err()) {
            sleep_until(until).await;
        }
    }
}

fn local(error: &ProposeError) -> WriteError {
    match error {
        ProposeError::NotLeader { .. } => WriteError::NoLeader,
        ProposeError::Unknown => WriteError::Unknown,
        ProposeError::Busy => WriteError::Busy,
        ProposeError::Full => WriteError::Full,
        ProposeError::TooLarge => WriteError::Refused(error.to_string()),
        ProposeError::Stopped(why) => WriteError::Stopped(why.clone()),
    }
}
