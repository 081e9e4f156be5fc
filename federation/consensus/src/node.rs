//! The raft step machine: wraps `RawNode` and turns inputs into one ordered list of effects.
//!
//! No clock, I/O or randomness: time is [`NodeInput::Tick`], the disk is [`NodeEffect::Persist`], and election timeouts come
//! from a seed. Invariant: effects are executed in order, and a [`NodeEffect::Persist`] is the last of its list. Once it is
//! durable, [`NodeInput::Persisted`] yields the effects that depend on it. [`run`] does exactly this. On a full disk the
//! node pauses, as on a very slow disk, until [`resume`] writes the batch.
//!
//! A new commit index is written with the next batch, so it costs no sync. Invariant: a revocation is applied only after a commit
//! index that covers it is durable. So a server that restarts alone replays every revocation that it has enforced.
//!
//! A proposal is answered when it is applied. It is refused with [`RequestOutcome::NotLeader`] or [`RequestOutcome::Busy`]
//! only if it was never appended. If leadership is lost after the append, the outcome is reported as unknown.

mod election_backoff;
mod log_retention;
mod logger;
mod read_index;
mod storage;

use crate::fault_injection::InjectedFault;
use crate::state_machine::FatalReplicaError;
use crate::store::log::{LogBatch, LogPosition, RaftLog, RaftLogError};
use crate::wire;
use bytes::Bytes;
use election_backoff::ElectionBackoff;
use log_retention::{CatchUpTracker, FollowerProgress};
use raft::eraftpb::{
    ConfChangeType, ConfState, Entry, EntryType, HardState, Message, MessageType, SnapshotMetadata,
};
use raft::{LightReady, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};
use read_index::PendingReads;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use storage::LogStore;

/// Ticks to wait before retrying a failed snapshot.
const BUILD_RETRY_TICKS: u64 = 400;

/// Identifies the caller that waits for an outcome.
pub(crate) type RequestToken = u64;

/// A large state gets a snapshot after one log entry for this many records, or after this many bytes of log for each record.
/// Either takes about as long to replay as the snapshot takes to load.
const RECORDS_PER_SNAPSHOT_ENTRY: u64 = 4;
const SNAPSHOT_BYTES_PER_RECORD: u64 = 512;

/// A round takes no further batch of committed entries once it has applied this many bytes. Heartbeats and their responses are
/// handled between rounds, so one long round would cause an election.
const APPLY_BATCH_BYTES: u64 = 256 << 10;

/// Raft timeouts and snapshot thresholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeConfig {
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The minimum election timeout in ticks. The maximum is twice that.
    pub election_ticks: usize,
    /// The number of entries applied since the last snapshot that triggers a new snapshot of a small state.
    pub snapshot_entries: u64,
    /// The number of bytes applied since the last snapshot that triggers a new snapshot of a small state.
    pub snapshot_bytes: u64,
    /// The number of log entries kept before a snapshot, for followers that were briefly offline.
    pub tail_entries: u64,
    /// Maximum total size in bytes of the entries kept by `tail_entries`.
    pub tail_bytes: u64,
    /// Maximum entries kept for followers that were sent a snapshot, until they have caught up.
    pub catch_up_entries: u64,
    /// Maximum total size in bytes of the entries kept by `catch_up_entries`.
    pub catch_up_bytes: u64,
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeConfig {
            heartbeat_ticks: 4,
            election_ticks: 20,
            snapshot_entries: 10_000,
            snapshot_bytes: 32 << 20,
            tail_entries: 5_000,
            tail_bytes: 32 << 20,
            // Enough log entries for eight minutes at 1,000 changes a second. Each retained entry takes about 150 bytes of
            // memory.
            catch_up_entries: 500_000,
            catch_up_bytes: 1 << 30,
        }
    }
}

/// The initial state of a raft node.
#[derive(Debug)]
pub(crate) struct NodeStart<L> {
    pub(crate) id: u64,
    pub(crate) log: L,
    /// The index and term of the last applied log entry, and the raft membership at that entry.
    pub(crate) applied: SnapshotMetadata,
    /// The latest verified snapshot file.
    pub(crate) snapshot: Option<SnapshotMetadata>,
    /// The random seed. It must differ in every run.
    pub(crate) seed: u64,
    /// The state machine's `is_revocation`.
    pub(crate) is_revocation: fn(&[u8]) -> bool,
    /// A deliberate defect, for the simulator to find.
    pub(crate) fault: Option<InjectedFault>,
}

/// A command to append to the raft log.
#[derive(Debug, Clone)]
pub(crate) struct Proposal {
    pub(crate) token: RequestToken,
    pub(crate) command: Bytes,
}

/// An input to the node.
#[derive(Debug)]
pub(crate) enum NodeInput {
    /// One tick passed.
    Tick,
    /// A validated message from a peer. A snapshot message is passed only after its file is verified on disk.
    Message(Box<Message>),
    /// Commands to propose.
    Propose(Vec<Proposal>),
    /// Linearizable reads that need a read index.
    Read(Vec<RequestToken>),
    /// A change of membership.
    Change(RequestToken, ConfChangeType, u64),
    /// Transfer leadership to the given server.
    Transfer(u64),
    /// Start an election now, because this is the only voter.
    Campaign,
    /// A message to the given server was lost.
    Unreachable(u64),
    /// Whether a snapshot was delivered to the given server.
    SnapshotSent(u64, bool),
    /// A snapshot file was written: its metadata, and the index up to which snapshot files cover the log. `None` if writing
    /// failed.
    SnapshotBuilt(Option<(SnapshotMetadata, u64)>),
    /// The log batch from the last effect list is durable.
    Persisted,
}

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    /// The proposal was not appended to the log, because this node is not the leader. Holds the leader's id, if known.
    NotLeader(Option<u64>),
    /// The proposal was not appended to the log, because too many entries are pending.
    Busy,
    /// The command may or may not be applied.
    Unknown,
    /// A change of membership was applied at this index.
    Changed(u64),
    /// The membership change is invalid for the current configuration.
    Refused(String),
    /// The read may proceed: up to this index, the state contains every write acknowledged before the read arrived.
    Read(u64),
    /// No leader confirmed the read in time.
    ReadExpired,
}

/// A committed log entry to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommittedEntry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The command that the log entry carries. `None` for raft's internal entries.
    pub(crate) command: Option<Bytes>,
    /// The request token that identifies the caller who proposed this entry and waits for its result, if any.
    pub(crate) token: Option<RequestToken>,
}

/// An action for the driver to execute, in list order.
#[derive(Debug)]
pub(crate) enum NodeEffect {
    /// Send these messages.
    Send(Vec<Message>),
    /// Make this batch durable, then step [`NodeInput::Persisted`].
    Persist(LogBatch),
    /// Replace the state machine with the contents of the snapshot file.
    Install(SnapshotMetadata),
    /// Apply these entries. The `ConfState` is the membership after them.
    Apply(Vec<CommittedEntry>, ConfState),
    /// Reply to a waiting caller.
    Answer(RequestToken, RequestOutcome),
    /// Write the current state machine to a snapshot file, then step [`NodeInput::SnapshotBuilt`]. The position is the log's
    /// truncation point; snapshot files older than it are obsolete.
    BuildSnapshot(LogPosition),
    /// Compact the log up to this index.
    Compact(u64),
}

/// What waits for a log batch to be persisted.
enum InFlight {
    /// A raft `Ready`, and the snapshot that it installs.
    Ready(Box<Ready>, Option<SnapshotMetadata>),
    /// Committed entries with a revocation, which wait for their commit index.
    Committed(Vec<Entry>),
}

/// The raft step machine: turns inputs into effects.
pub(crate) struct RaftNode<L: RaftLog> {
    raw: RawNode<LogStore<L>>,
    config: NodeConfig,
    effects: Vec<NodeEffect>,
    in_flight: Option<InFlight>,
    /// The batch for `in_flight`, until it becomes the last effect of the step.
    next_batch: Option<LogBatch>,
    /// The batch that failed on a full disk, and the error text.
    unwritten: Option<(LogBatch, String)>,
    /// A commit index that is not yet persisted. It is written with the next batch.
    unsaved: Option<HardState>,
    applied: LogPosition,
    pending: BTreeMap<u64, RequestToken>,
    reads: PendingReads,
    building: bool,
    /// Snapshot files cover the log up to this index.
    covered: u64,
    catching_up: CatchUpTracker,
    ticks: u64,
    /// The node does not request a new snapshot before this raft tick.
    build_after: u64,
    bytes_since_snapshot: u64,
    /// The commit index in the log at the start. No snapshot is written until the log is replayed up to it.
    stored_commit: u64,
    /// The bytes of the entries that this round has applied.
    round_bytes: u64,
    /// Whether the previous round left committed entries to this one.
    is_applying_backlog: bool,
    /// The size of the state machine; see `set_state_records`.
    state_records: u64,
    seed: u64,
    draws: u64,
    election_backoff: ElectionBackoff,
    timeout: usize,
    term_and_role: (u64, StateRole),
    is_revocation: fn(&[u8]) -> bool,
    fault: Option<InjectedFault>,
}

/// Runs one round: steps a node and executes its effects in order. The driver and the simulator share this function and
/// differ only in `act`.
pub(crate) fn run<L: RaftLog>(
    node: &mut RaftNode<L>,
    inputs: Vec<NodeInput>,
    act: &mut impl FnMut(NodeEffect) -> Result<(), FatalReplicaError>,
) -> Result<(), FatalReplicaError> {
    node.is_applying_backlog = node.has_backlog();
    node.round_bytes = 0;
    let effects = VecDeque::from(node.step(inputs));
    execute_effects(node, effects, act)
}

/// Retries the log write that failed on a full disk, then executes the raft node's resulting effects.
pub(crate) fn resume<L: RaftLog>(
    node: &mut RaftNode<L>,
    act: &mut impl FnMut(NodeEffect) -> Result<(), FatalReplicaError>,
) -> Result<(), FatalReplicaError> {
    match node.unwritten.take() {
        Some((batch, _)) => execute_effects(node, VecDeque::from([NodeEffect::Persist(batch)]), act),
        None => Ok(()),
    }
}

fn execute_effects<L: RaftLog>(
    node: &mut RaftNode<L>,
    mut effects: VecDeque<NodeEffect>,
    act: &mut impl FnMut(NodeEffect) -> Result<(), FatalReplicaError>,
) -> Result<(), FatalReplicaError> {
    while let Some(effect) = effects.pop_front() {
        match effect {
            NodeEffect::Persist(batch) => match persist(node, &batch) {
                Ok(()) => effects.extend(node.step(vec![NodeInput::Persisted])),
                // `Persist` is always the last effect in a list, so pausing on a full disk leaves no other effect
                // unexecuted.
                Err(error) if error.is_disk_full() => node.unwritten = Some((batch, error.to_string())),
                Err(error) => return Err(FatalReplicaError::new(error)),
            },
            NodeEffect::Compact(index) => compact_log(node, index)?,
            other => act(other)?,
        }
    }
    Ok(())
}

/// On a full disk, compacts the log entries that were kept for lagging followers. Another leader will bring those followers
/// up to date.
pub(crate) fn compact_for_space<L: RaftLog>(node: &mut RaftNode<L>) -> Result<(), FatalReplicaError> {
    node.catching_up.clear();
    match node.compactable_index() {
        Some(index) => compact_log(node, index),
        None => Ok(()),
    }
}

fn compact_log<L: RaftLog>(node: &mut RaftNode<L>, index: u64) -> Result<(), FatalReplicaError> {
    match node.log_mut().compact(index) {
        Err(error) if error.is_disk_full() => {
            tracing::warn!(%error, "cannot compact the log, because the disk is full");
            Ok(())
        }
        done => done.map_err(FatalReplicaError::new),
    }
}

fn persist<L: RaftLog>(node: &mut RaftNode<L>, batch: &LogBatch) -> Result<(), RaftLogError> {
    let skip_fsync = node.fault == Some(InjectedFault::NoFsync);
    let log = node.log_mut();
    log.write(batch)?;
    if skip_fsync { Ok(()) } else { log.sync() }
}

fn raft_config(id: u64, applied: u64, config: &NodeConfig) -> raft::Config {
    raft::Config {
        id,
        applied,
        heartbeat_tick: config.heartbeat_ticks,
        election_tick: config.election_ticks,
        min_election_tick: config.election_ticks,
        max_election_tick: config.election_ticks * 2,
        max_size_per_msg: 256 << 10,
        max_inflight_msgs: 128,
        check_quorum: true,
        pre_vote: true,
        read_only_option: raft::ReadOnlyOption::Safe,
        max_uncommitted_size: 32 << 20,
        max_committed_size_per_ready: APPLY_BATCH_BYTES,
        ..raft::Config::default()
    }
}

/// Picks a randomized election timeout from `ticks` to below twice that. Each voter draws from its own set of values, chosen
/// by its rank and two ticks apart from the others where possible. Two simultaneous candidates would split the vote and cost
/// another timeout.
fn election_timeout(ticks: usize, rank: Option<(usize, usize)>, drawn: u64) -> usize {
    let drawn = |below: usize| usize::try_from(drawn % below.max(1) as u64).unwrap_or(0);
    ticks
        + match rank {
            Some((at, voters)) => {
                let apart = (ticks / voters).clamp(1, 2);
                let laps = ticks / (apart * voters);
                apart * (at + voters * drawn(laps)) % ticks
            }
            None => drawn(ticks),
        }
}

/// The pseudo-random value at position `number` of the sequence for `seed` (splitmix64).
fn draw(seed: u64, number: u64) -> u64 {
    let mut z = seed.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl<L: RaftLog> RaftNode<L> {
    /// Creates a node that resumes from its log and state machine.
    pub(crate) fn new(start: NodeStart<L>, config: NodeConfig) -> Result<Self, FatalReplicaError> {
        let NodeStart { id, log, applied, snapshot, seed, is_revocation, fault } = start;
        let position = LogPosition { index: applied.index, term: applied.term };
        let stored_commit = log.hard_state().commit;
        let store = LogStore {
            log,
            conf_state: applied.get_conf_state().clone(),
            applied: applied.index,
            snapshot,
            wanted: Cell::new(false),
        };
        let raft = raft_config(id, applied.index, &config);
        let raw = RawNode::new(&raft, store, &logger::logger()).map_err(FatalReplicaError::new)?;
        let mut node = RaftNode {
            raw,
            config,
            effects: Vec::new(),
            in_flight: None,
            next_batch: None,
            unwritten: None,
            unsaved: None,
            applied: position,
            pending: BTreeMap::new(),
            reads: PendingReads::new(id, draw(seed, u64::MAX)),
            building: false,
            covered: 0,
            catching_up: CatchUpTracker::default(),
            ticks: 0,
            build_after: 0,
            bytes_since_snapshot: 0,
            stored_commit,
            round_bytes: 0,
            is_applying_backlog: false,
            state_records: 0,
            seed: seed ^ id.wrapping_mul(0xa24b_aed4_963e_e407),
            draws: 0,
            election_backoff: ElectionBackoff::default(),
            timeout: 0,
            term_and_role: (0, StateRole::Follower),
            is_revocation,
            fault,
        };
        node.redraw_election_timeout();
        node.fix_timeout();
        Ok(node)
    }

    /// Handles inputs and returns the resulting effects.
    pub(crate) fn step(&mut self, inputs: Vec<NodeInput>) -> Vec<NodeEffect> {
        for input in inputs {
            self.handle_input(input);
            self.on_role_change();
        }
        self.advance();
        self.request_snapshot_if_due();
        self.effects.extend(self.next_batch.take().map(NodeEffect::Persist));
        std::mem::take(&mut self.effects)
    }

    fn handle_input(&mut self, input: NodeInput) {
        match input {
            NodeInput::Tick => self.tick(),
            // Drop a read index request on a non-leader: raft would forward it under the requester's id, which the leader
            // rejects from another sender. The requester retries.
            NodeInput::Message(m) if m.get_msg_type() == MessageType::MsgReadIndex && !self.is_leader() => {}
            NodeInput::Message(message) => self.receive(*message),
            NodeInput::Propose(proposals) => self.propose(proposals),
            NodeInput::Read(tokens) if self.fault == Some(InjectedFault::ReadUnconfirmed) => {
                let index = self.applied.index;
                self.effects
                    .extend(tokens.into_iter().map(|t| NodeEffect::Answer(t, RequestOutcome::Read(index))));
            }
            NodeInput::Read(tokens) => {
                let context = self.reads.open(tokens);
                self.raw.read_index(context);
            }
            NodeInput::Change(token, kind, server) => self.change(token, kind, server),
            NodeInput::Transfer(to) => self.raw.transfer_leader(to),
            NodeInput::Campaign => self.campaign(),
            NodeInput::Unreachable(server) => self.raw.report_unreachable(server),
            NodeInput::SnapshotSent(to, true) => self.raw.report_snapshot(to, SnapshotStatus::Finish),
            NodeInput::SnapshotSent(to, false) => {
                self.catching_up.lost(to);
                self.raw.report_snapshot(to, SnapshotStatus::Failure);
            }
            NodeInput::SnapshotBuilt(built) => self.snapshot_built(built),
            NodeInput::Persisted => self.persisted(),
        }
    }

    fn receive(&mut self, message: Message) {
        let is_outdated_pre_vote = message.get_msg_type() == MessageType::MsgRequestPreVote
            && !self.raw.raft.raft_log.is_up_to_date(message.index, message.log_term);
        // Raft rejects messages such as those from a non-member or a stale term. That is harmless.
        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "raft rejected a message");
        }
        // The sender ignored this node's pre-vote if its leader lease had not yet expired, and its own log is too old to win.
        // Ask it again now, instead of after another election timeout.
        if is_outdated_pre_vote && self.raw.raft.state == StateRole::PreCandidate {
            self.campaign();
        }
    }

    fn campaign(&mut self) {
        if let Err(error) = self.raw.campaign() {
            tracing::debug!(%error, "raft did not start an election");
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        let raft = &mut self.raw.raft;
        let factor = self.election_backoff.tick(raft.term, raft.leader_id != 0, self.config.election_ticks);
        if !self.ticks.is_multiple_of(factor.into()) {
            // This tick counts for heartbeats, but not for elections and the leader's quorum check.
            raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
        }
        if self.is_leader() || !self.is_applying_backlog {
            self.raw.tick();
        } else if self.raw.raft.election_elapsed < self.config.election_ticks {
            // Let the leader's lease expire, so that this node votes, but do not campaign: as leader it could answer no write
            // before the backlog's end, and each campaign reads all unapplied entries.
            self.raw.raft.election_elapsed += 1;
        }
        let (expired, again) = self.reads.tick();
        self.effects.extend(expired.into_iter().map(|t| NodeEffect::Answer(t, RequestOutcome::ReadExpired)));
        if let Some(context) = again {
            self.raw.read_index(context);
        }
        self.leave_joint_if_stuck();
        self.release_catch_up_log();
    }

    /// Compacts the log that was kept for catching-up followers once they no longer need it.
    fn release_catch_up_log(&mut self) {
        // A follower has caught up once all entries that it lacks are among the recent entries that the log keeps anyway.
        let enough = self.tail(self.config.tail_entries, self.config.tail_bytes);
        let raft = &self.raw.raft;
        let left = self.catching_up.update(self.ticks, enough, |server| {
            let progress = raft.prs().get(server)?;
            Some(FollowerProgress {
                matched: progress.matched,
                snapshot_in_flight: progress.state == ProgressState::Snapshot,
            })
        });
        if left {
            self.compact();
        }
    }

    /// Proposes leaving a stuck joint configuration. Raft leaves one by itself, unless the leader that entered it was lost
    /// before applying that entry.
    fn leave_joint_if_stuck(&mut self) {
        let raft = &self.raw.raft;
        let stuck = !self.raw.store().conf_state.voters_outgoing.is_empty()
            && raft.state == StateRole::Leader
            && !raft.has_pending_conf();
        if stuck {
            // Ignore a failed append: it fails only while too many entries are uncommitted, and the next tick tries again to
            // leave the joint configuration.
            let _ = self.append(vec![change_entry(Vec::new())]);
        }
    }

    fn leader(&self) -> Option<u64> {
        Some(self.raw.raft.leader_id).filter(|id| *id != raft::INVALID_ID)
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Appends entries as leader. Returns the first index, or `None` if raft drops them all.
    fn append(&mut self, entries: Vec<Entry>) -> Option<u64> {
        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(entries.into());
        // Step one `MsgPropose` instead of calling `RawNode::propose` per entry: each follower then gets one append for all
        // entries.
        self.raw.raft.step(message).ok().map(|()| first)
    }

    fn propose(&mut self, proposals: Vec<Proposal>) {
        if proposals.is_empty() {
            return;
        }
        if !self.is_leader() {
            let leader = self.leader();
            let refused =
                proposals.into_iter().map(|p| NodeEffect::Answer(p.token, RequestOutcome::NotLeader(leader)));
            self.effects.extend(refused);
            return;
        }
        let (tokens, entries): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|p| (p.token, command_entry(p.command))).unzip();
        match self.append(entries) {
            Some(first) => self.pending.extend((first..).zip(tokens)),
            None => {
                self.effects.extend(tokens.into_iter().map(|t| NodeEffect::Answer(t, RequestOutcome::Busy)))
            }
        }
    }

    fn change(&mut self, token: RequestToken, kind: ConfChangeType, server: u64) {
        let raft = &self.raw.raft;
        let joint = !self.raw.store().conf_state.voters_outgoing.is_empty();
        let outcome = if !self.is_leader() {
            RequestOutcome::NotLeader(self.leader())
        } else if joint || raft.has_pending_conf() {
            RequestOutcome::Busy
        } else if kind == ConfChangeType::RemoveNode && server == raft.id {
            RequestOutcome::Refused(
                "the leader cannot remove itself: transfer leadership to another server first".to_owned(),
            )
        } else {
            match self.append(vec![change_entry(wire::conf_change_bytes(kind, server))]) {
                Some(index) => {
                    self.pending.insert(index, token);
                    return;
                }
                None => RequestOutcome::Busy,
            }
        };
        self.effects.push(NodeEffect::Answer(token, outcome));
    }

    /// Handles a change of term or role: draws the next election timeout, and fails pending proposals after losing
    /// leadership.
    fn on_role_change(&mut self) {
        let now = (self.raw.raft.term, self.raw.raft.state);
        if now != self.term_and_role {
            self.term_and_role = now;
            self.redraw_election_timeout();
            if now.1 != StateRole::Leader {
                self.catching_up.clear();
                let lost = std::mem::take(&mut self.pending);
                self.effects
                    .extend(lost.into_values().map(|t| NodeEffect::Answer(t, RequestOutcome::Unknown)));
            }
        }
        self.fix_timeout();
    }

    fn redraw_election_timeout(&mut self) {
        self.draws += 1;
        let drawn = draw(self.seed, self.draws);
        let voters: BTreeSet<u64> = self.raw.raft.prs().conf().voters().ids().iter().collect();
        // Rotate the voters' election timeout ranks by term, so that all voters agree on who campaigns first without
        // messages.
        let turn = usize::try_from(self.raw.raft.term % voters.len().max(1) as u64).unwrap_or(0);
        let at = voters.iter().position(|id| *id == self.raw.raft.id);
        let rank = at.map(|at| ((at + turn) % voters.len(), voters.len()));
        self.timeout = election_timeout(self.config.election_ticks, rank, drawn);
    }

    /// Overwrites the election timeout that raft draws from the thread's RNG with our seeded one.
    fn fix_timeout(&mut self) {
        if self.raw.raft.randomized_election_timeout() != self.timeout {
            self.raw.raft.set_randomized_election_timeout(self.timeout);
        }
    }

    /// Turns raft's pending `Ready` output into effects for the driver. Stops at the first log batch that must be persisted.
    fn advance(&mut self) {
        while self.in_flight.is_none() && self.round_bytes < APPLY_BATCH_BYTES && self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.send(ready.take_messages());
            for read in ready.take_read_states() {
                self.reads.confirm(&read.request_ctx, read.index);
            }
            let snapshot = Some(ready.snapshot()).filter(|s| s.get_metadata().index > 0);
            let snapshot = snapshot.map(|s| s.get_metadata().clone());
            if let Some(hard_state) = ready.hs() {
                self.unsaved = Some(hard_state.clone());
            }
            let entries = ready.take_entries();
            let vote_alone = entries.is_empty() && self.fault == Some(InjectedFault::VoteNotPersisted);
            let must_sync = (ready.must_sync() && !vote_alone)
                || snapshot.is_some()
                || self.needs_durable_commit(ready.committed_entries());
            if self.fault == Some(InjectedFault::PromisedBeforePersisted) {
                self.send(ready.take_persisted_messages());
            }
            if must_sync {
                let reset = snapshot.as_ref().map(|m| LogPosition { index: m.index, term: m.term });
                self.next_batch = Some(LogBatch { reset, entries, hard_state: self.unsaved.take() });
                self.in_flight = Some(InFlight::Ready(Box::new(ready), snapshot));
                return;
            }
            self.finish(ready, snapshot);
        }
        self.answer_reads();
    }

    /// Whether these entries have a revocation that the log's commit index does not cover. A change of membership counts as one.
    fn needs_durable_commit(&self, committed: &[Entry]) -> bool {
        let durable = self.log().hard_state().commit;
        let revokes = |entry: &Entry| {
            entry.get_entry_type() != EntryType::EntryNormal || (self.is_revocation)(&entry.data)
        };
        self.fault != Some(InjectedFault::CommitNotPersisted)
            && committed.iter().any(|entry| entry.index > durable && revokes(entry))
    }

    fn persisted(&mut self) {
        match self.in_flight.take() {
            Some(InFlight::Ready(ready, snapshot)) => self.finish(*ready, snapshot),
            Some(InFlight::Committed(entries)) => {
                self.apply(entries);
                self.raw.advance_apply_to(self.applied.index);
            }
            None => {}
        }
    }

    fn finish(&mut self, mut ready: Ready, snapshot: Option<SnapshotMetadata>) {
        if let Some(metadata) = snapshot {
            self.install(metadata);
        }
        self.send(ready.take_persisted_messages());
        let committed = ready.take_committed_entries();
        self.apply(committed);
        let light = self.raw.advance_append(ready);
        self.finish_light(light);
        self.raw.advance_apply_to(self.applied.index);
        self.on_role_change();
    }

    fn finish_light(&mut self, mut light: LightReady) {
        if self.fault == Some(InjectedFault::LightReadyDropped) {
            return;
        }
        if light.commit_index().is_some() {
            self.unsaved = Some(self.raw.raft.hard_state());
        }
        self.send(light.take_messages());
        let committed = light.take_committed_entries();
        if self.needs_durable_commit(&committed) {
            self.unsaved = None;
            let hard_state = Some(self.raw.raft.hard_state());
            self.next_batch = Some(LogBatch { hard_state, ..LogBatch::default() });
            self.in_flight = Some(InFlight::Committed(committed));
        } else {
            self.apply(committed);
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages.iter().filter(|m| m.get_msg_type() == MessageType::MsgSnapshot) {
            self.catching_up.sent(message.to, message.get_snapshot().get_metadata().index, self.ticks);
        }
        if !messages.is_empty() {
            self.effects.push(NodeEffect::Send(messages));
        }
    }

    fn install(&mut self, metadata: SnapshotMetadata) {
        self.applied = LogPosition { index: metadata.index, term: metadata.term };
        self.bytes_since_snapshot = 0;
        let store = self.raw.mut_store();
        store.conf_state = metadata.get_conf_state().clone();
        store.snapshot = Some(metadata.clone());
        self.effects.push(NodeEffect::Install(metadata));
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last() else { return };
        self.applied = LogPosition { index: last.index, term: last.term };
        let mut answers = Vec::new();
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            self.bytes_since_snapshot += entry.data.len() as u64;
            self.round_bytes += entry.data.len() as u64;
            let token = self.pending.remove(&entry.index);
            let (index, term) = (entry.index, entry.term);
            let normal = entry.get_entry_type() == EntryType::EntryNormal;
            let (command, token) = if normal && !entry.data.is_empty() {
                (Some(entry.data), token)
            } else {
                // When raft refuses a proposed membership change, it appends an empty normal entry instead. Reply `Busy` to
                // the proposer in that case.
                let outcome = if normal { RequestOutcome::Busy } else { self.apply_change(&entry) };
                answers.extend(token.map(|t| NodeEffect::Answer(t, outcome)));
                (None, None)
            };
            committed.push(CommittedEntry { index, term, command, token });
        }
        let conf_state = self.raw.store().conf_state.clone();
        self.effects.push(NodeEffect::Apply(committed, conf_state));
        self.effects.append(&mut answers);
    }

    fn apply_change(&mut self, entry: &Entry) -> RequestOutcome {
        let change = match wire::conf_change_from_bytes(&entry.data) {
            Ok(change) => change,
            Err(error) => return RequestOutcome::Refused(error.to_string()),
        };
        match self.raw.apply_conf_change(&change) {
            Ok(conf_state) => {
                self.raw.mut_store().conf_state = conf_state;
                RequestOutcome::Changed(entry.index)
            }
            Err(error) => {
                tracing::warn!(%error, index = entry.index, "a change of membership does not match the current members");
                RequestOutcome::Refused(error.to_string())
            }
        }
    }

    fn answer_reads(&mut self) {
        let ready = self.reads.ready(self.applied.index);
        self.effects.extend(
            ready.into_iter().map(|(token, index)| NodeEffect::Answer(token, RequestOutcome::Read(index))),
        );
    }

    /// Sets the size of the state machine. The snapshot thresholds grow with it, so that the snapshots' cost for each write stays
    /// constant.
    pub(crate) fn set_state_records(&mut self, records: u64) {
        self.state_records = records;
    }

    fn request_snapshot_if_due(&mut self) {
        let wanted = self.raw.store().wanted.take();
        let covered = self.raw.store().snapshot.as_ref().map_or(0, |m| m.index);
        let since = self.applied.index.saturating_sub(covered);
        let due = since >= self.config.snapshot_entries.max(self.state_records / RECORDS_PER_SNAPSHOT_ENTRY)
            || self.bytes_since_snapshot
                >= self.config.snapshot_bytes.max(self.state_records * SNAPSHOT_BYTES_PER_RECORD);
        let able = !self.building && self.in_flight.is_none() && self.ticks >= self.build_after;
        if able && self.applied.index >= self.stored_commit.max(1) && (wanted || due) {
            self.building = true;
            self.bytes_since_snapshot = 0;
            let truncated = self.raw.store().log.truncated();
            self.effects.push(NodeEffect::BuildSnapshot(truncated));
        }
    }

    fn snapshot_built(&mut self, built: Option<(SnapshotMetadata, u64)>) {
        self.building = false;
        let Some((metadata, covered)) = built else {
            self.build_after = self.ticks + BUILD_RETRY_TICKS;
            return;
        };
        let store = self.raw.mut_store();
        // Do not replace a newer snapshot that was installed in the meantime.
        if store.snapshot.as_ref().is_none_or(|m| m.index < metadata.index) {
            store.snapshot = Some(metadata);
        }
        self.covered = covered;
        self.compact();
    }

    fn compact(&mut self) {
        let index = self.compactable_index();
        self.effects.extend(index.map(NodeEffect::Compact));
    }

    /// The index up to which the log can be compacted, if it advanced: what snapshots cover, minus what followers may still
    /// need.
    fn compactable_index(&self) -> Option<u64> {
        let config = &self.config;
        let mut to = self.covered.min(self.tail(config.tail_entries, config.tail_bytes));
        if let Some(needed) = self.catching_up.needed_after() {
            to = to.min(needed.max(self.tail(config.catch_up_entries, config.catch_up_bytes)));
        }
        (to > self.raw.store().log.truncated().index).then_some(to)
    }

    /// The log index at which the retained tail of the log starts. The tail has at most `entries` entries and about `bytes`
    /// bytes.
    fn tail(&self, entries: u64, bytes: u64) -> u64 {
        let log = &self.raw.store().log;
        let stored = log.last().index - log.truncated().index;
        let average = log.bytes().checked_div(stored);
        let retained = average.map_or(0, |average| entries.min(bytes / average.max(1)));
        self.applied.index.saturating_sub(retained)
    }

    /// The batch to write at a clean shutdown: a commit index that is not yet persisted.
    pub(crate) fn last_batch(&mut self) -> Option<LogBatch> {
        let hard_state = self.unsaved.take()?;
        Some(LogBatch { hard_state: Some(hard_state), ..LogBatch::default() })
    }

    /// Whether the last round stopped at [`APPLY_BATCH_BYTES`], so that the next one has work without any input.
    pub(crate) fn has_backlog(&self) -> bool {
        self.round_bytes >= APPLY_BATCH_BYTES && self.raw.has_ready()
    }

    /// The disk-full error while the node is paused. A paused node takes no inputs.
    pub(crate) fn waits_for_space(&self) -> Option<&str> {
        self.unwritten.as_ref().map(|(_, why)| why.as_str())
    }

    /// The raft log.
    pub(crate) fn log(&self) -> &L {
        &self.raw.store().log
    }

    /// The mutable raft log, which [`run`] writes to.
    pub(crate) fn log_mut(&mut self) -> &mut L {
        &mut self.raw.mut_store().log
    }

    /// The index and term of the last applied log entry, and the raft membership at that entry.
    pub(crate) fn applied(&self) -> SnapshotMetadata {
        let mut metadata = SnapshotMetadata::default();
        (metadata.index, metadata.term) = (self.applied.index, self.applied.term);
        metadata.set_conf_state(self.raw.store().conf_state.clone());
        metadata
    }

    /// The index of the latest snapshot file.
    pub(crate) fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot.as_ref().map_or(0, |m| m.index)
    }

    /// Read-only access to raft's state.
    pub(crate) fn raft(&self) -> &raft::Raft<LogStore<L>> {
        &self.raw.raft
    }
}

fn command_entry(command: Bytes) -> Entry {
    Entry { data: command, ..Entry::default() }
}

fn change_entry(change: Vec<u8>) -> Entry {
    Entry { entry_type: EntryType::EntryConfChangeV2, data: change.into(), ..Entry::default() }
}

#[cfg(test)]
mod tests;
