//! The public API of consensus: a handle to one replica.
//!
//! Guarantees:
//!
//! - A proposal that returns `Ok` is applied here and durable on a majority. [`ProposeError::Unknown`] means that it may or
//!   may not be applied, so only an idempotent command can be retried. Every other error means that it never entered the
//!   log.
//! - [`Replica::state`] never blocks and never goes backwards, except across a restart. It may be stale: for a linearizable
//!   read, call [`Replica::read_index`] first.
//! - [`Replica::subscribe`] yields every applied round in order, or a lag error, after which `state()` has everything.

use crate::error::{MAX_COMMAND_BYTES, MembershipChangeError, ProposeError, ReadIndexError};
use crate::inbox::{ControlRequest, QueuedProposal, RaftInbox};
use crate::node::NodeInput;
use crate::state_machine::StateMachine;
use crate::status::{PeerProgress, RaftStatus};
use crate::transport::ReplicaLink;
use arc_swap::ArcSwap;
use bytes::Bytes;
use raft::eraftpb::ConfChangeType;
use sealane_core::identity::ServerId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// How far behind the commit index a learner may be when it becomes a voter.
const MAX_LEARNER_LAG: u64 = 64;
/// The delay before retrying a membership change while another is in progress.
const MEMBERSHIP_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The commands applied in one iteration of the raft loop.
#[derive(Debug, Clone)]
pub struct AppliedRound<M: StateMachine> {
    /// The first log index applied in this round (one iteration of the raft loop).
    pub first: u64,
    /// The last log index applied in this round (one iteration of the raft loop). It is the applied index of `machine`.
    pub last: u64,
    /// The state machine after these entries were applied.
    pub machine: M,
    /// The commands' indexes and replies, in order. Raft's internal entries are not listed.
    pub replies: Vec<(u64, M::Reply)>,
    /// Whether an installed snapshot replaced the state. The log entries that the snapshot covers are not reported to
    /// subscribers.
    pub reset: bool,
}

/// The state shared between the replica handle and the raft loop.
pub(crate) struct ReplicaShared<M: StateMachine> {
    pub(crate) inbox: Arc<RaftInbox<M::Reply>>,
    pub(crate) state: ArcSwap<(u64, M)>,
    pub(crate) applied: watch::Sender<u64>,
    /// The commit index in the log at the start.
    pub(crate) stored_commit: u64,
    pub(crate) rounds: broadcast::Sender<Arc<AppliedRound<M>>>,
    pub(crate) status: watch::Sender<RaftStatus>,
    pub(crate) stopped: watch::Sender<Option<Arc<str>>>,
}

/// A handle on a replica. Cheap to clone. The replica runs until [`Replica::shutdown`] or until it must stop.
pub struct Replica<M: StateMachine> {
    pub(crate) shared: Arc<ReplicaShared<M>>,
    pub(crate) link: ReplicaLink,
}

impl<M: StateMachine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Replica { shared: self.shared.clone(), link: self.link.clone() }
    }
}

impl<M: StateMachine> Replica<M> {
    /// This server's id.
    pub fn id(&self) -> ServerId {
        self.link.id()
    }

    /// The entry point for messages from peers.
    pub fn link(&self) -> ReplicaLink {
        self.link.clone()
    }

    fn stop_reason(&self) -> String {
        self.shared.inbox.closed().map_or_else(|| "it ended".to_owned(), |r| r.to_string())
    }

    /// The leader, if one is known.
    pub fn leader(&self) -> Option<ServerId> {
        self.shared.status.borrow().leader
    }

    /// Commits and applies a command, and returns its index and reply. The command is ordered when this function is called,
    /// not when the future is awaited.
    pub fn propose(
        &self,
        command: Bytes,
    ) -> impl Future<Output = Result<(u64, M::Reply), ProposeError>> + use<M> {
        let (reply, answer) = oneshot::channel();
        let accepted = match command.len() {
            ..=MAX_COMMAND_BYTES => self.shared.inbox.propose(QueuedProposal { command, reply }),
            _ => Err(ProposeError::TooLarge),
        };
        async move {
            accepted?;
            // The raft loop may have stopped after accepting the command and before replying.
            answer.await.unwrap_or(Err(ProposeError::Unknown))
        }
    }

    /// The applied index and the state. Lock-free.
    pub fn state(&self) -> Arc<(u64, M)> {
        self.shared.state.load_full()
    }

    /// Watches the applied index.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    /// Subscribes to every round (the entries applied in one raft loop iteration) from now on. A slow subscriber gets a lag
    /// error and can resync from `state()`.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedRound<M>>> {
        self.shared.rounds.subscribe()
    }

    /// Linearizable read barrier: waits until the state has every write acknowledged before this call. Returns the index.
    pub async fn read_index(&self, deadline: Instant) -> Result<u64, ReadIndexError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inbox.read(reply)?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(read)) => read,
            Ok(Err(_)) => Err(ReadIndexError::Stopped(self.stop_reason())),
            Err(_) => Err(ReadIndexError::Expired),
        }
    }

    /// Waits until the state has reached an index.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), ReadIndexError> {
        let mut applied = self.applied();
        match timeout_at(deadline, applied.wait_for(|at| *at >= index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadIndexError::Stopped(self.stop_reason())),
            Err(_) => Err(ReadIndexError::Expired),
        }
    }

    /// Waits until the replica has applied what its log had as committed at the start. That needs no other server, and
    /// includes every revocation that the replica has ever applied.
    ///
    /// # Errors
    /// Returns the reason if the replica stops before that. Its state must then not be served.
    pub async fn replayed(&self) -> Result<(), ReadIndexError> {
        let mut status = self.status();
        tokio::select! {
            biased;
            _ = status.wait_for(|now| now.applied >= self.shared.stored_commit) => Ok(()),
            reason = self.stopped() => Err(ReadIndexError::Stopped(reason)),
        }
    }

    /// Watches the replica's status.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.subscribe()
    }

    async fn change(
        &self,
        kind: ConfChangeType,
        server: ServerId,
        deadline: Instant,
    ) -> Result<u64, MembershipChangeError> {
        loop {
            let (reply, answer) = oneshot::channel();
            if !self.shared.inbox.control(ControlRequest::Change(kind, server.0, reply)) {
                return Err(self
                    .shared
                    .inbox
                    .closed()
                    .map_or(MembershipChangeError::Busy, |r| MembershipChangeError::Stopped(r.to_string())));
            }
            match timeout_at(deadline, answer).await {
                Ok(Ok(Err(MembershipChangeError::Busy)))
                    if Instant::now() + MEMBERSHIP_RETRY_DELAY < deadline =>
                {
                    tokio::time::sleep(MEMBERSHIP_RETRY_DELAY).await;
                }
                Ok(Ok(done)) => return done,
                Ok(Err(_)) => return Err(MembershipChangeError::Unknown),
                Err(_) => return Err(MembershipChangeError::Expired),
            }
        }
    }

    /// Adds a server as a learner, unless it is a member. Only on the leader; may be repeated.
    pub async fn add_learner(
        &self,
        server: ServerId,
        deadline: Instant,
    ) -> Result<(), MembershipChangeError> {
        if self.shared.status.borrow().is_member(server) {
            return Ok(());
        }
        self.change(ConfChangeType::AddLearnerNode, server, deadline).await.map(drop)
    }

    /// Waits until a learner has replicated nearly all committed entries. Only on the leader.
    pub async fn caught_up(&self, server: ServerId, deadline: Instant) -> Result<(), MembershipChangeError> {
        let mut status = self.status();
        // Raft marks a new server as active, so only a nonzero matched index proves that it is running.
        let near =
            |p: &PeerProgress, commit| p.active && p.matched > 0 && p.matched + MAX_LEARNER_LAG >= commit;
        let caught_up = |s: &RaftStatus| {
            !s.is_leader()
                || s.voters.contains(&server)
                || s.progress.get(&server).is_some_and(|p| near(p, s.commit))
        };
        match timeout_at(deadline, status.wait_for(caught_up)).await {
            Ok(Ok(s)) if !s.is_leader() => Err(MembershipChangeError::NotLeader { leader: s.leader }),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipChangeError::Stopped(self.stop_reason())),
            Err(_) => Err(MembershipChangeError::NotCaughtUp { server }),
        }
    }

    /// Promotes a learner to voter, after this replica has applied log index `as_of`. Fails if the server was removed by
    /// then. Works only on the leader, and is safe to repeat.
    pub async fn promote(
        &self,
        server: ServerId,
        as_of: u64,
        deadline: Instant,
    ) -> Result<(), MembershipChangeError> {
        let mut status = self.status();
        let now = match timeout_at(deadline, status.wait_for(|s| s.applied >= as_of)).await {
            Ok(Ok(now)) => now.clone(),
            Ok(Err(_)) => return Err(MembershipChangeError::Stopped(self.stop_reason())),
            Err(_) => return Err(MembershipChangeError::Expired),
        };
        if now.voters.contains(&server) {
            return Ok(());
        }
        // Refuse to promote a server that is no longer a learner: it was removed, and raft would add it again.
        if now.is_leader() && !now.learners.contains(&server) {
            return Err(MembershipChangeError::Refused(format!(
                "server {server} was removed before it became a voter"
            )));
        }
        self.change(ConfChangeType::AddNode, server, deadline).await.map(drop)
    }

    /// Removes a server. Only on the leader, which does not remove itself: transfer leadership first.
    pub async fn remove_server(
        &self,
        server: ServerId,
        deadline: Instant,
    ) -> Result<(), MembershipChangeError> {
        let now = self.shared.status.borrow().clone();
        if now.is_leader() && !now.is_member(server) {
            return Ok(());
        }
        self.change(ConfChangeType::RemoveNode, server, deadline).await.map(drop)
    }

    /// Hands leadership to a voter that is up to date.
    pub async fn transfer_leader(
        &self,
        to: ServerId,
        deadline: Instant,
    ) -> Result<(), MembershipChangeError> {
        let mut status = self.status();
        let now = status.borrow_and_update().clone();
        if now.leader == Some(to) {
            return Ok(());
        }
        if !now.is_leader() {
            return Err(MembershipChangeError::NotLeader { leader: now.leader });
        }
        if !now.voters.contains(&to) {
            return Err(MembershipChangeError::Refused(format!("server {to} is not a voter")));
        }
        self.shared.inbox.control(ControlRequest::Input(NodeInput::Transfer(to.0)));
        match timeout_at(deadline, status.wait_for(|s| s.leader == Some(to))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipChangeError::Stopped(self.stop_reason())),
            Err(_) => Err(MembershipChangeError::Expired),
        }
    }

    /// Shuts the replica down. A leader transfers leadership first, and pending writes are flushed to storage.
    pub async fn shutdown(&self) {
        self.shared.inbox.shutdown();
        self.stopped().await;
    }

    /// Waits until the replica has stopped, and returns the reason. The process should then exit.
    pub async fn stopped(&self) -> String {
        let mut stopped = self.shared.stopped.subscribe();
        match stopped.wait_for(Option::is_some).await {
            Ok(reason) => reason.as_deref().unwrap_or_default().to_owned(),
            Err(_) => self.stop_reason(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
