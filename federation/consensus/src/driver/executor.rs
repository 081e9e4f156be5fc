//! Executes raft's effects (its output actions): sends messages, applies entries to the state machine and its restart image
//! (the on-disk copy of the applied state), answers waiting callers, and handles snapshot files.

use crate::driver::snapshots::SnapshotStore;
use crate::error::{MembershipChangeError, ProposeError, ReadIndexError};
use crate::fault_injection::InjectedFault;
use crate::inbox::ProposeReply;
use crate::node::{CommittedEntry, NodeEffect, NodeInput, Proposal, RequestOutcome, RequestToken};
use crate::replica::{AppliedRound, ReplicaShared};
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::store::image::{AbandonReason, MAX_IMAGE_RECORDS, RestartImageStore};
use crate::store::log::LogPosition;
use crate::store::snapshot::{SnapshotError, SnapshotFileHeader};
use crate::transport::RaftTransport;
use crate::wire;
use raft::eraftpb::{ConfState, Message, MessageType, SnapshotMetadata};
use sealane_core::identity::{FederationId, ServerId};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The reply channel of a caller that waits for a proposal, a read or a membership change.
pub(super) enum PendingRequest<R> {
    Propose(ProposeReply<R>),
    Read(oneshot::Sender<Result<u64, ReadIndexError>>),
    Change(oneshot::Sender<Result<u64, MembershipChangeError>>),
}

/// Executes the raft node's effects: its output actions, such as sending messages and applying entries.
pub(crate) struct EffectExecutor<M: StateMachine> {
    machine: M,
    applied: SnapshotMetadata,
    image: Box<dyn RestartImageStore>,
    /// Whether the state has outgrown the restart image. It stays set until the next start.
    has_outgrown_image: bool,
    transport: Arc<dyn RaftTransport>,
    shared: Arc<ReplicaShared<M>>,
    snapshots: Arc<dyn SnapshotStore>,
    federation: FederationId,
    version: u32,
    fault: Option<InjectedFault>,
    waiters: HashMap<RequestToken, PendingRequest<M::Reply>>,
    next_token: RequestToken,
}

/// The arguments for creating an `EffectExecutor`.
pub(crate) struct EffectExecutorParts<M: StateMachine> {
    pub(crate) machine: M,
    pub(crate) applied: SnapshotMetadata,
    pub(crate) image: Box<dyn RestartImageStore>,
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) shared: Arc<ReplicaShared<M>>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) federation: FederationId,
    pub(crate) version: u32,
    pub(crate) fault: Option<InjectedFault>,
}

impl<M: StateMachine> EffectExecutor<M> {
    pub(crate) fn new(parts: EffectExecutorParts<M>) -> Self {
        let EffectExecutorParts {
            machine,
            applied,
            image,
            transport,
            shared,
            snapshots,
            federation,
            version,
            fault,
        } = parts;
        let (waiters, next_token) = (HashMap::new(), 0);
        EffectExecutor {
            has_outgrown_image: false,
            machine,
            applied,
            image,
            transport,
            shared,
            snapshots,
            federation,
            version,
            fault,
            waiters,
            next_token,
        }
    }

    pub(super) fn state_records(&self) -> u64 {
        self.machine.record_count()
    }

    /// Registers a caller that waits for a raft request's result. Returns the token that identifies the request.
    pub(super) fn register_waiter(&mut self, waiter: PendingRequest<M::Reply>) -> RequestToken {
        self.next_token += 1;
        self.waiters.insert(self.next_token, waiter);
        self.next_token
    }

    /// Handles a full disk: discards the restart image (the on-disk copy of the applied state), which can be rebuilt, and
    /// answers all waiting callers with an unknown outcome.
    pub(super) fn release_disk_space(&mut self) {
        self.image.abandon(AbandonReason::DiskFull);
        let waiters = std::mem::take(&mut self.waiters);
        waiters.into_values().for_each(|waiter| respond(waiter, RequestOutcome::Unknown));
    }

    /// Executes one output action of the raft node, such as sending messages or applying committed entries.
    pub(super) fn act(&mut self, effect: NodeEffect) -> Result<(), FatalReplicaError> {
        match effect {
            NodeEffect::Send(messages) => messages.into_iter().for_each(|m| self.send(m)),
            NodeEffect::Apply(committed, conf_state) => self.apply(committed, conf_state)?,
            NodeEffect::Install(metadata) => self.install(metadata)?,
            NodeEffect::Answer(token, outcome) => self.answer(token, outcome),
            NodeEffect::BuildSnapshot(truncated) => self.build_snapshot(truncated),
            NodeEffect::Persist(_) | NodeEffect::Compact(_) => {
                return Err(FatalReplicaError::new("a log effect reached the executor, which has no log"));
            }
        }
        Ok(())
    }

    fn send(&self, message: Message) {
        let to = ServerId(message.to);
        if message.get_msg_type() != MessageType::MsgSnapshot {
            if let Some(message) = wire::message_to_wire(message) {
                self.transport.send(to, message);
            }
            return;
        }
        let metadata = message.get_snapshot().get_metadata();
        let at = LogPosition { index: metadata.index, term: metadata.term };
        let Some(message) = wire::message_to_wire(message) else { return };
        if let Err(error) = self.snapshots.send(at, to, message, self.transport.as_ref()) {
            tracing::warn!(%error, peer = %to, "cannot send a snapshot");
            self.shared.inbox.report(NodeInput::SnapshotSent(to.0, false));
        }
    }

    fn apply(
        &mut self,
        committed: Vec<CommittedEntry>,
        conf_state: ConfState,
    ) -> Result<(), FatalReplicaError> {
        let (Some(first), Some(last)) = (committed.first(), committed.last()) else { return Ok(()) };
        let (first, last, term) = (first.index, last.index, last.term);
        let mut dirty = Vec::new();
        let mut replies = Vec::with_capacity(committed.len());
        let mut waiting = Vec::new();
        for CommittedEntry { index, term, command, token } in committed {
            let Some(command) = command else { continue };
            let applied = self.machine.apply(index, term, &command)?;
            dirty.extend(applied.dirty);
            if let Some(token) = token {
                waiting.push((token, index, applied.reply.clone()));
            }
            replies.push((index, applied.reply));
        }
        (self.applied.index, self.applied.term) = (last, term);
        self.applied.set_conf_state(conf_state);
        self.publish(first, replies, false);
        for (token, index, reply) in waiting {
            if let Some(PendingRequest::Propose(caller)) = self.waiters.remove(&token) {
                // Ignore the send error if the caller has stopped waiting.
                let _ = caller.send(Ok((index, reply)));
            }
        }
        if self.keeps_image() {
            self.image
                .apply(dirty, &self.applied, self.machine.min_version())
                .map_err(FatalReplicaError::new)?;
        }
        Ok(())
    }

    /// Whether the restart image is to be updated. Abandons it when the state has outgrown it.
    fn keeps_image(&mut self) -> bool {
        if !self.has_outgrown_image && self.machine.record_count() > MAX_IMAGE_RECORDS {
            self.has_outgrown_image = true;
            self.image.abandon(AbandonReason::LargeState);
        }
        !self.has_outgrown_image
    }

    fn publish(&self, first: u64, replies: Vec<(u64, M::Reply)>, reset: bool) {
        let last = self.applied.index;
        self.shared.state.store(Arc::new((last, self.machine.clone())));
        self.shared.applied.send_replace(last);
        let round = AppliedRound { first, last, machine: self.machine.clone(), replies, reset };
        // Ignore the send error: it only means that nobody subscribes to the applied entries.
        let _ = self.shared.rounds.send(Arc::new(round));
    }

    fn install(&mut self, metadata: SnapshotMetadata) -> Result<(), FatalReplicaError> {
        let at = LogPosition { index: metadata.index, term: metadata.term };
        tracing::info!(index = at.index, term = at.term, "installing a snapshot");
        (self.machine, _) = restore(self.snapshots.as_ref(), at, self.version)?;
        self.applied = metadata;
        if self.keeps_image() {
            let (mut records, needs) = (self.machine.records(), self.machine.min_version());
            self.image.replace(&mut records, &self.applied, needs).map_err(FatalReplicaError::new)?;
        }
        self.publish(at.index, Vec::new(), true);
        Ok(())
    }

    fn answer(&mut self, token: RequestToken, outcome: RequestOutcome) {
        if let Some(waiter) = self.waiters.remove(&token) {
            respond(waiter, outcome);
        }
    }

    /// Writes a snapshot from a clone of the state machine, on its own thread.
    fn build_snapshot(&self, truncated: LogPosition) {
        let (machine, mut metadata) = (self.machine.clone(), self.applied.clone());
        if self.fault == Some(InjectedFault::SnapshotWithoutConfState) {
            metadata.set_conf_state(ConfState::default());
        }
        let (snapshots, federation, shared) = (self.snapshots.clone(), self.federation, self.shared.clone());
        let write = move || {
            let header = SnapshotFileHeader { metadata, min_version: machine.min_version(), federation };
            let built = snapshots.write(&header, &mut machine.records(), truncated);
            let built = built.map(|covered| (header.metadata, covered.index));
            shared
                .inbox
                .report(NodeInput::SnapshotBuilt(built.map_err(|error| log_snapshot_error(&error)).ok()));
        };
        if let Err(error) = self.snapshots.spawn_background(Box::new(write)) {
            log_snapshot_error(&error);
            self.shared.inbox.report(NodeInput::SnapshotBuilt(None));
        }
    }

    /// Injected fault: answers commands from a state machine that runs ahead of the commit index.
    pub(super) fn answer_early(
        &mut self,
        mut index: u64,
        term: u64,
        proposals: &[Proposal],
    ) -> Result<(), FatalReplicaError> {
        let mut ahead = self.machine.clone();
        for Proposal { token, command } in proposals {
            index += 1;
            let reply = ahead.apply(index, term, command)?.reply;
            if let Some(PendingRequest::Propose(caller)) = self.waiters.remove(token) {
                let _ = caller.send(Ok((index, reply)));
            }
        }
        Ok(())
    }
}

fn log_snapshot_error(error: &SnapshotError) {
    tracing::warn!(%error, "cannot write a snapshot; the log grows until one is written");
}

/// Restores the state machine from a snapshot, and returns it with the snapshot's metadata.
pub(crate) fn restore<M: StateMachine>(
    snapshots: &dyn SnapshotStore,
    at: LogPosition,
    version: u32,
) -> Result<(M, SnapshotMetadata), FatalReplicaError> {
    let (header, records) = snapshots.read(at).map_err(FatalReplicaError::new)?;
    if header.position() != at {
        return Err(FatalReplicaError::new(format!(
            "the snapshot file for entry {} contains another snapshot: restore its original name, or remove it",
            at.index
        )));
    }
    let min_version = header.min_version;
    if min_version > version {
        return Err(FatalReplicaError::new(format!(
            "the snapshot at entry {} needs version {min_version} of the command set, and this build has {version}: \
             start a newer build",
            at.index
        )));
    }
    Ok((M::restore(records.map(|record| record.map_err(FatalReplicaError::new)))?, header.metadata))
}

fn respond<R>(waiter: PendingRequest<R>, outcome: RequestOutcome) {
    // Ignore the send error if the caller has stopped waiting.
    match waiter {
        PendingRequest::Propose(caller) => drop(caller.send(Err(propose_error(outcome)))),
        PendingRequest::Read(caller) => drop(caller.send(match outcome {
            RequestOutcome::Read(index) => Ok(index),
            RequestOutcome::Busy => Err(ReadIndexError::Busy),
            _ => Err(ReadIndexError::Expired),
        })),
        PendingRequest::Change(caller) => drop(caller.send(change_result(outcome))),
    }
}

fn propose_error(outcome: RequestOutcome) -> ProposeError {
    match outcome {
        RequestOutcome::NotLeader(leader) => ProposeError::NotLeader { leader: leader.map(ServerId) },
        RequestOutcome::Busy => ProposeError::Busy,
        _ => ProposeError::Unknown,
    }
}

fn change_result(outcome: RequestOutcome) -> Result<u64, MembershipChangeError> {
    match outcome {
        RequestOutcome::Changed(index) => Ok(index),
        RequestOutcome::NotLeader(leader) => {
            Err(MembershipChangeError::NotLeader { leader: leader.map(ServerId) })
        }
        RequestOutcome::Busy => Err(MembershipChangeError::Busy),
        RequestOutcome::Refused(why) => Err(MembershipChangeError::Refused(why)),
        RequestOutcome::Unknown | RequestOutcome::Read(_) | RequestOutcome::ReadExpired => {
            Err(MembershipChangeError::Unknown)
        }
    }
}
