//! The raft loop. It runs on its own thread, so that ticks never wait behind an async task.
//!
//! The ordering invariant, which [`node::run`] and the effect executor keep in every round:
//!
//! 1. messages that need nothing from the disk are sent (a leader's appends travel while it writes its own);
//! 2. entries and hard state are written in one write-ahead log frame and synced (a new commit index alone only if a
//!    revocation is to be applied);
//! 3. messages that depend on that write are sent;
//! 4. a limited batch of committed entries is applied, and the new state is published;
//! 5. proposals and reads are answered;
//! 6. the restart image (the on-disk copy of the applied state) is updated.
//!
//! Group commit follows from the loop: everything that arrives during one round's fsync forms the next round.

mod disk_full;
mod executor;
mod snapshots;

use crate::fault_injection::InjectedFault;
use crate::inbox::{ControlRequest, InboxBatch};
use crate::node::{self, NodeEffect, NodeInput, Proposal, RaftNode};
use crate::replica::ReplicaShared;
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::status::{PeerProgress, RaftRole, RaftStatus};
use crate::store::log::RaftLog;
pub(crate) use disk_full::DiskFullState;
use executor::PendingRequest;
pub(crate) use executor::{EffectExecutor, EffectExecutorParts, restore};
use raft::{ProgressState, StateRole};
use sealane_core::identity::ServerId;
pub(crate) use snapshots::FileSnapshotStore;
pub use snapshots::{SnapshotRecords, SnapshotStore};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A raft loop that did not tick for this long counts as stalled. It may have missed events, above all the agents' lease
/// heartbeats.
const STALL_DETECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader that shuts down waits for another to take over.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Drives a raft node with real time and executes its effects.
pub(crate) struct RaftDriver<M: StateMachine, L: RaftLog> {
    pub(crate) node: RaftNode<L>,
    pub(crate) actor: EffectExecutor<M>,
    pub(crate) shared: Arc<ReplicaShared<M>>,
    pub(crate) tick: Duration,
    /// Maximum number of ticks replayed after a pause. More would only trigger needless elections.
    pub(crate) max_catch_up_ticks: u32,
    pub(crate) status: RaftStatus,
    /// The time of the last raft tick.
    pub(crate) last_tick: Instant,
    /// The retry state while the disk is full.
    pub(crate) disk_full: DiskFullState,
    /// An injected fault, which only the simulator sets to prove that it detects the defect.
    pub(crate) fault: Option<InjectedFault>,
    /// The storage directory's lock, if there is one.
    pub(crate) _lock: Option<sealane_runtime::file::FileLock>,
}

impl<M: StateMachine, L: RaftLog> RaftDriver<M, L> {
    /// Runs until shutdown or a fatal error, and publishes the reason.
    pub(crate) fn run(mut self) {
        let ended = catch_unwind(AssertUnwindSafe(|| self.run_loop()));
        let clean = matches!(ended, Ok(Ok(())));
        let reason = match ended {
            Ok(Ok(())) => "it was shut down".to_owned(),
            Ok(Err(fatal)) => fatal.to_string(),
            Err(panic) => format!(
                "the replica's data is inconsistent: {}. This happens when a server's directory was \
                 restored from an older copy: remove the server with `sealane server remove {}`, and join \
                 it again with an empty directory",
                panic_text(panic.as_ref()),
                self.status.id
            ),
        };
        if clean {
            tracing::info!(server = %self.status.id, "the replica was shut down");
        } else {
            tracing::error!(server = %self.status.id, reason, "the replica stopped because of an error");
        }
        self.shared.inbox.close(&reason);
        let shared = self.shared.clone();
        // Close the storage files before announcing the stop, because a task that waits for the stop might reopen them.
        drop(self);
        shared.stopped.send_replace(Some(reason.into()));
    }

    fn run_loop(&mut self) -> Result<(), FatalReplicaError> {
        let mut transfer_deadline: Option<Instant> = None;
        self.replay()?;
        self.campaign_if_alone()?;
        loop {
            let until = if self.node.has_backlog() { Instant::now() } else { self.next_tick() };
            let work = self.shared.inbox.take(until);
            if work.shutdown && transfer_deadline.is_none() {
                transfer_deadline = Some(Instant::now() + LEADER_TRANSFER_TIMEOUT);
                self.transfer_leadership()?;
            }
            self.step(work, Instant::now(), &mut |_| Ok(()))?;
            if transfer_deadline.is_some_and(|until| !self.leads_others() || Instant::now() >= until) {
                return self.flush_on_shutdown();
            }
        }
    }

    /// Applies the entries that the log has as committed. This comes before any log write, so a full disk cannot interrupt it.
    fn replay(&mut self) -> Result<(), FatalReplicaError> {
        loop {
            self.node.set_state_records(self.actor.state_records());
            self.round(Vec::new())?;
            if !self.node.has_backlog() {
                return Ok(());
            }
        }
    }

    /// If this server is the only raft voter, starts an election at once instead of waiting for the election timeout.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), FatalReplicaError> {
        if self.node.applied().get_conf_state().voters == [self.status.id.0] {
            self.round(vec![NodeInput::Campaign])?;
        }
        Ok(())
    }

    /// The time when the next raft tick is due.
    pub(crate) fn next_tick(&self) -> Instant {
        self.last_tick + self.tick
    }

    /// Runs one iteration of the raft loop with the queued work and the due ticks. `before` sees each effect before it is
    /// executed, and may stop the replica there.
    pub(crate) fn step(
        &mut self,
        work: InboxBatch<M::Reply>,
        now: Instant,
        before: &mut impl FnMut(&NodeEffect) -> Result<(), FatalReplicaError>,
    ) -> Result<(), FatalReplicaError> {
        if self.node.waits_for_space().is_some() {
            return self.wait_for_space(work, now, before);
        }
        let mut inputs = self.inputs(work)?;
        let ticks = self.ticks(now);
        inputs.extend((0..ticks).map(|_| NodeInput::Tick));
        let RaftDriver { node, actor, .. } = self;
        node.set_state_records(actor.state_records());
        node::run(node, inputs, &mut |effect| {
            before(&effect)?;
            actor.act(effect)
        })?;
        self.publish(ticks > 0);
        Ok(())
    }

    fn round(&mut self, inputs: Vec<NodeInput>) -> Result<(), FatalReplicaError> {
        let RaftDriver { node, actor, .. } = self;
        node::run(node, inputs, &mut |effect| actor.act(effect))
    }

    fn flush_on_shutdown(&mut self) -> Result<(), FatalReplicaError> {
        match self.node.last_batch() {
            Some(batch) => {
                let log = self.node.log_mut();
                match log.write(&batch).and_then(|()| log.sync()) {
                    // Ignore a full disk at shutdown: the log's commit index covers every applied revocation, and the
                    // leader knows the rest.
                    Err(error) if error.is_disk_full() => Ok(()),
                    written => written.map_err(FatalReplicaError::new),
                }
            }
            None => Ok(()),
        }
    }

    /// Returns the number of raft ticks that are due, and records a stall if the raft loop did not tick for too long.
    fn ticks(&mut self, now: Instant) -> u32 {
        let since = now.saturating_duration_since(self.last_tick);
        let due = u32::try_from(since.as_nanos() / self.tick.as_nanos().max(1)).unwrap_or(u32::MAX);
        if due == 0 {
            return 0;
        }
        if since > STALL_DETECTION_TIMEOUT {
            self.status.stalls += 1;
            self.status.stalled_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
            tracing::warn!(server = %self.status.id, stalled_ms = self.status.stalled_ms, "the raft loop stalled: the disk or the machine may be overloaded");
        }
        let ticks = due.min(self.max_catch_up_ticks);
        self.last_tick = if due > ticks { now } else { self.last_tick + self.tick * ticks };
        self.status.ticked = now;
        ticks
    }

    /// Converts queued work to inputs. Messages come first, so that a leader's heartbeat is seen before a tick can start an
    /// election.
    fn inputs(&mut self, work: InboxBatch<M::Reply>) -> Result<Vec<NodeInput>, FatalReplicaError> {
        let mut inputs = self.disk_full.take_reports();
        inputs.extend(work.messages.into_iter().map(|m| NodeInput::Message(Box::new(m))));
        for control in work.controls {
            inputs.push(match control {
                ControlRequest::Input(input) => input,
                ControlRequest::Change(kind, server, reply) => {
                    NodeInput::Change(self.actor.register_waiter(PendingRequest::Change(reply)), kind, server)
                }
            });
        }
        if !work.proposals.is_empty() {
            let proposals = work.proposals.into_iter().map(|w| Proposal {
                token: self.actor.register_waiter(PendingRequest::Propose(w.reply)),
                command: w.command,
            });
            let proposals: Vec<Proposal> = proposals.collect();
            if self.fault == Some(InjectedFault::AnsweredBeforeApplied)
                && self.node.raft().state == StateRole::Leader
            {
                self.actor.answer_early(self.node.log().last().index, self.node.raft().term, &proposals)?;
            }
            inputs.push(NodeInput::Propose(proposals));
        }
        if !work.reads.is_empty() {
            let tokens =
                work.reads.into_iter().map(|reply| self.actor.register_waiter(PendingRequest::Read(reply)));
            inputs.push(NodeInput::Read(tokens.collect()));
        }
        Ok(inputs)
    }

    fn leads_others(&self) -> bool {
        self.status.is_leader() && self.status.voters.len() > 1
    }

    /// Transfers leadership to the most up-to-date voter at shutdown, to avoid an election timeout.
    fn transfer_leadership(&mut self) -> Result<(), FatalReplicaError> {
        self.publish(true);
        let others = self.status.progress.iter().filter(|(id, p)| {
            **id != self.status.id && p.active && !p.snapshot && self.status.voters.contains(id)
        });
        let best = others.max_by_key(|(_, p)| p.matched).map(|(id, _)| id.0);
        match best {
            Some(to) if self.leads_others() => self.round(vec![NodeInput::Transfer(to)]),
            _ => Ok(()),
        }
    }

    fn publish(&mut self, ticked: bool) {
        self.refresh();
        let status = &self.status;
        self.shared.status.send_if_modified(|published| {
            let turned = published.differs_notably(status);
            if turned {
                let list =
                    |ids: &[ServerId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
                tracing::info!(
                    server = %status.id,
                    role = %status.role.as_str(),
                    term = status.term,
                    leader = status.leader.map(|l| l.0),
                    voters = %list(&status.voters),
                    learners = %list(&status.learners),
                    full = status.disk_full,
                    "the raft role, leader or members changed"
                );
            }
            let should_publish = turned || ticked;
            if should_publish {
                published.clone_from(status);
            }
            should_publish
        });
    }

    fn refresh(&mut self) {
        let raft = self.node.raft();
        let log = self.node.log();
        let status = &mut self.status;
        status.role = role(raft.state);
        status.term = raft.term;
        status.leader = Some(raft.leader_id).filter(|id| *id != raft::INVALID_ID).map(ServerId);
        status.commit = raft.raft_log.committed;
        status.last = log.last().index;
        status.first = log.truncated().index + 1;
        status.snapshot = self.node.snapshot_index();
        let conf = self.node.applied();
        status.applied = conf.index;
        let conf = conf.get_conf_state();
        let mut voters: Vec<ServerId> =
            conf.voters.iter().chain(&conf.voters_outgoing).copied().map(ServerId).collect();
        voters.sort_unstable();
        voters.dedup();
        status.voters = voters;
        status.learners = conf.learners.iter().chain(&conf.learners_next).copied().map(ServerId).collect();
        status.learners.sort_unstable();
        let leads = raft.state == StateRole::Leader;
        let progress = raft.prs().iter().filter(|_| leads).map(|(id, p)| {
            let active = p.recent_active || *id == status.id.0;
            let snapshot = p.state == ProgressState::Snapshot;
            (ServerId(*id), PeerProgress { matched: p.matched, active, snapshot })
        });
        status.progress = progress.collect();
        status.disk_full = self.node.waits_for_space().map(ToOwned::to_owned);
        if status.disk_full.is_some() {
            // While the disk is full, report this server as a follower without a leader, whatever its raft role was: it
            // takes no part in replication.
            (status.role, status.leader) = (RaftRole::Follower, None);
            status.progress.clear();
        }
    }
}

fn role(state: StateRole) -> RaftRole {
    match state {
        StateRole::Follower => RaftRole::Follower,
        StateRole::PreCandidate => RaftRole::PreCandidate,
        StateRole::Candidate => RaftRole::Candidate,
        StateRole::Leader => RaftRole::Leader,
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()))
        .unwrap_or_else(|| "a panic".to_owned())
}
