//! Three nodes whose messages are delivered in order when a test says so. Random faults are the simulator's job.

use super::super::*;
use crate::store::log::RaftLogError;
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::io::ErrorKind;
use std::path::PathBuf;

/// An in-memory log. These tests are too short for snapshots, so it never drops entries.
#[derive(Debug)]
struct MemLog {
    hard_state: HardState,
    entries: Vec<Entry>,
    /// The index up to which the node asked this test log to compact, if it did.
    compacted: Option<u64>,
    /// Whether the disk has no space.
    full: bool,
    syncs: usize,
}

impl RaftLog for MemLog {
    fn hard_state(&self) -> HardState {
        self.hard_state.clone()
    }

    fn truncated(&self) -> LogPosition {
        LogPosition { index: 1, term: 1 }
    }

    fn last(&self) -> LogPosition {
        self.entries.last().map_or(self.truncated(), |e| LogPosition { index: e.index, term: e.term })
    }

    fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(2) {
            Some(at) => self.entries.get(at as usize).map(|e| e.term),
            None => (index == 1).then_some(1),
        }
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, RaftLogError> {
        let mut entries = self.entries[low as usize - 2..high as usize - 2].to_vec();
        raft::util::limit_size(&mut entries, Some(max_bytes));
        Ok(entries)
    }

    fn write(&mut self, batch: &LogBatch) -> Result<(), RaftLogError> {
        if self.full {
            let (doing, path) = ("write", PathBuf::new());
            return Err(RaftLogError::Io { doing, path, source: ErrorKind::StorageFull.into() });
        }
        assert_eq!(batch.reset, None);
        for entry in &batch.entries {
            self.entries.truncate(entry.index as usize - 2);
            self.entries.push(entry.clone());
        }
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), RaftLogError> {
        self.syncs += 1;
        Ok(())
    }

    fn compact(&mut self, index: u64) -> Result<(), RaftLogError> {
        self.compacted = Some(index);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.entries.iter().map(|e| e.data.len() as u64).sum()
    }
}

/// The applied commands with their log indexes.
type AppliedCommands = Vec<(u64, Bytes)>;

/// Three nodes and the messages in flight between them.
#[derive(Default)]
pub(super) struct TestNetwork {
    nodes: BTreeMap<u64, RaftNode<MemLog>>,
    histories: BTreeMap<u64, AppliedCommands>,
    in_flight: VecDeque<Message>,
    cut: BTreeSet<u64>,
    tick: u64,
    tokens: RequestToken,
    answers: BTreeMap<RequestToken, RequestOutcome>,
    acknowledged: BTreeSet<RequestToken>,
    transcript: String,
}

fn node(id: u64, seed: u64, voters: Vec<u64>) -> RaftNode<MemLog> {
    let mut hard_state = HardState::default();
    (hard_state.term, hard_state.commit) = (1, 1);
    let mut founding = SnapshotMetadata::default();
    (founding.index, founding.term) = (1, 1);
    founding.mut_conf_state().set_voters(voters);
    let log = MemLog { hard_state, entries: Vec::new(), compacted: None, full: false, syncs: 0 };
    let is_revocation = |command: &[u8]| command.starts_with(b"revoke");
    let start = NodeStart {
        id,
        log,
        applied: founding.clone(),
        snapshot: Some(founding),
        seed,
        is_revocation,
        fault: None,
    };
    RaftNode::new(start, NodeConfig::default()).unwrap()
}

impl TestNetwork {
    pub(super) fn new(seed: u64) -> Self {
        Self::with_voters(seed, &[1, 2, 3])
    }

    /// The other nodes are no members.
    pub(super) fn with_voters(seed: u64, voters: &[u64]) -> Self {
        let nodes = (1..=3).map(|id| (id, node(id, seed, voters.to_vec()))).collect();
        let histories = (1..=3).map(|id| (id, AppliedCommands::new())).collect();
        TestNetwork { nodes, histories, ..TestNetwork::default() }
    }

    pub(super) fn transcript(&self) -> &str {
        &self.transcript
    }

    fn record(&mut self, line: fmt::Arguments<'_>) {
        writeln!(self.transcript, "{:4} {line}", self.tick).unwrap();
    }

    pub(super) fn step(&mut self, id: u64, inputs: Vec<NodeInput>) {
        let mut node = self.nodes.remove(&id).unwrap();
        let before = (node.raft().term, node.raft().state);
        let mut act = |effect| {
            self.act(id, effect);
            Ok(())
        };
        // A node with a full disk takes no inputs and retries its write instead.
        let waits = node.waits_for_space().is_some();
        let done = if waits { resume(&mut node, &mut act) } else { run(&mut node, inputs, &mut act) };
        done.unwrap();
        let after = (node.raft().term, node.raft().state);
        self.nodes.insert(id, node);
        if before != after {
            self.record(format_args!("{id} is {:?} in term {}", after.1, after.0));
        }
    }

    fn act(&mut self, id: u64, effect: NodeEffect) {
        match effect {
            NodeEffect::Send(messages) => messages.into_iter().for_each(|m| self.send(id, m)),
            NodeEffect::Apply(committed, _) => committed.into_iter().for_each(|c| self.apply(id, c)),
            NodeEffect::Answer(token, outcome) => {
                self.record(format_args!("{id} answers {token}: {outcome:?}"));
                assert_eq!(self.answers.insert(token, outcome), None);
            }
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, from: u64, message: Message) {
        let (to, kind) = (message.to, message.get_msg_type());
        let (term, index, entries) = (message.term, message.index, message.entries.len());
        self.record(format_args!(
            "{from} -> {to} {kind:?} term {term} index {index} entries {entries} reject {}",
            message.reject
        ));
        self.in_flight.push_back(message);
    }

    fn apply(&mut self, id: u64, CommittedEntry { index, command, token, .. }: CommittedEntry) {
        if let Some(token) = token {
            self.record(format_args!("{id} acknowledges {token} at {index}"));
            self.acknowledged.insert(token);
        }
        let history = self.histories.get_mut(&id).unwrap();
        history.extend(command.map(|command| (index, command)));
    }

    fn deliver(&mut self, message: Message) {
        let (from, to) = (message.from, message.to);
        if self.cut.contains(&from) || self.cut.contains(&to) || !self.nodes.contains_key(&to) {
            self.step(from, vec![NodeInput::Unreachable(to)]);
        } else {
            self.step(to, vec![NodeInput::Message(Box::new(message))]);
        }
    }

    /// Delivers messages in order until none is in flight.
    pub(super) fn settle(&mut self) {
        while let Some(next) = self.in_flight.pop_front() {
            self.deliver(next);
        }
    }

    /// Like `settle`, but each node gets all its messages in one round, as a busy server does. No node may be cut off.
    pub(super) fn settle_in_batches(&mut self) {
        while !self.in_flight.is_empty() {
            let mut inputs: BTreeMap<u64, Vec<NodeInput>> = BTreeMap::new();
            for message in self.in_flight.drain(..) {
                inputs.entry(message.to).or_default().push(NodeInput::Message(Box::new(message)));
            }
            for (id, inputs) in inputs {
                self.step(id, inputs);
            }
        }
    }

    pub(super) fn ticks(&mut self, count: u64) {
        for _ in 0..count {
            self.tick += 1;
            (1..=3).for_each(|id| self.step(id, vec![NodeInput::Tick]));
            self.settle();
        }
    }

    /// Ticks one node alone until its election timeout, and delivers the resulting messages.
    pub(super) fn time_out(&mut self, id: u64) {
        while self.nodes[&id].raft().state == StateRole::Follower {
            self.step(id, vec![NodeInput::Tick]);
        }
        self.settle();
    }

    pub(super) fn has_backlog(&self, id: u64) -> bool {
        self.nodes[&id].has_backlog()
    }

    pub(super) fn until_leader(&mut self) {
        while !self.nodes.values().any(RaftNode::is_leader) {
            assert!(self.tick < 1_000, "no leader");
            self.ticks(1);
        }
    }

    /// The leader of the latest term.
    pub(super) fn leader(&self) -> u64 {
        let leaders = self.nodes.iter().filter(|(_, node)| node.is_leader());
        *leaders.max_by_key(|(_, node)| node.raft().term).unwrap().0
    }

    pub(super) fn term(&self, id: u64) -> u64 {
        self.nodes[&id].raft().term
    }

    /// Takes the number of a server's syncs since the last call.
    pub(super) fn take_syncs(&mut self, id: u64) -> usize {
        std::mem::take(&mut self.nodes.get_mut(&id).unwrap().log_mut().syncs)
    }

    /// The number of entries that a server has applied, and would not replay after a crash.
    pub(super) fn applied_beyond_stored_commit(&self, id: u64) -> u64 {
        let node = &self.nodes[&id];
        node.applied.index.saturating_sub(node.log().hard_state.commit)
    }

    /// Makes a server's disk full, or frees it.
    pub(super) fn set_full(&mut self, id: u64, full: bool) {
        self.nodes.get_mut(&id).unwrap().log_mut().full = full;
    }

    /// Pretends that the leader sent `server` a snapshot at that server's last replicated index, and limits the log that the
    /// leader normally retains to `tail_bytes`.
    pub(super) fn track_catch_up(&mut self, leader: u64, server: u64, tail_bytes: u64) {
        let node = self.nodes.get_mut(&leader).unwrap();
        node.config.tail_bytes = tail_bytes;
        let matched = node.raft().prs().get(server).unwrap().matched;
        node.catching_up.sent(server, matched, node.ticks);
    }

    /// Compacts the log of a server whose disk is full, assuming that snapshots cover it up to index `covered`. Returns the
    /// compaction index.
    pub(super) fn make_room(&mut self, id: u64, covered: u64) -> Option<u64> {
        let node = self.nodes.get_mut(&id).unwrap();
        node.covered = covered;
        compact_for_space(node).unwrap();
        node.log().compacted
    }

    /// Whether the leader is retaining log entries for followers that are catching up from a snapshot.
    pub(super) fn has_catch_up_followers(&self, leader: u64) -> bool {
        self.nodes[&leader].catching_up.needed_after().is_some()
    }

    pub(super) fn cut(&mut self, id: u64) {
        self.cut.insert(id);
    }

    pub(super) fn heal(&mut self, id: u64) {
        self.cut.remove(&id);
    }

    fn token(&mut self) -> RequestToken {
        self.tokens += 1;
        self.tokens
    }

    pub(super) fn propose(&mut self, id: u64, command: &str) -> RequestToken {
        let token = self.token();
        let command = Bytes::from(format!("{command}-{token}"));
        self.step(id, vec![NodeInput::Propose(vec![Proposal { token, command }])]);
        token
    }

    pub(super) fn read(&mut self, id: u64) -> RequestToken {
        let token = self.token();
        self.step(id, vec![NodeInput::Read(vec![token])]);
        token
    }

    pub(super) fn change(&mut self, id: u64, kind: ConfChangeType, server: u64) -> RequestToken {
        let token = self.token();
        self.step(id, vec![NodeInput::Change(token, kind, server)]);
        token
    }

    pub(super) fn answer(&self, token: RequestToken) -> Option<&RequestOutcome> {
        self.answers.get(&token)
    }

    pub(super) fn acknowledged(&self, token: RequestToken) -> bool {
        self.acknowledged.contains(&token)
    }

    /// The commands that every node has applied.
    pub(super) fn agreed(&self) -> Vec<&[u8]> {
        let histories: Vec<&AppliedCommands> = self.histories.values().collect();
        assert!(histories.iter().all(|history| *history == histories[0]), "{histories:?}");
        histories[0].iter().map(|(_, command)| &command[..]).collect()
    }
}
