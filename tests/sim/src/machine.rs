//! Wraps the state machine for the simulator: records each applied command, and keeps an incremental hash of the state.

use super::trace::{digest, mix};
use sealane_core::command::{Action, AdminAction, Command};
use sealane_core::identity::SessionId;
use sealane_core::reply::Reply;
use sealane_core::state::{State, UserRole};
use sealane_federation::replication::state_machine::FederationMachine;
use sealane_federation_consensus::state_machine::{
    AppliedCommand, FatalReplicaError, KeyValueRecord, LazyValue, StateMachine,
};
use sealane_proto::Wire;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of commands between full invariant checks.
const COMMANDS_PER_CHECK: u64 = 64;
/// The key of the metadata record. It holds the revision and the clock, so every command changes it.
const META_RECORD_KEY: &[u8] = &[1];

/// Identifies a client's request across retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientOp {
    /// A catalog write, identified by its session's origin and its sequence number. A resumed session keeps both.
    Write(SessionId, u64),
    /// The opening of a catalog session.
    Open(SessionId),
    /// An admin command, identified by its idempotency key.
    Admin([u8; 16]),
    /// A command that is not a catalog write, a session opening or an admin command.
    Other,
}

impl ClientOp {
    /// Identifies the client request that a command's action came from.
    pub(super) fn of(action: &Action) -> ClientOp {
        match action {
            Action::Catalog { session, sequence, .. } => ClientOp::Write(session.renumbered(0), *sequence),
            Action::OpenSession { session, .. } => ClientOp::Open(*session),
            Action::Admin { key, .. } => ClientOp::Admin(*key),
            _ => ClientOp::Other,
        }
    }
}

/// One command as a replica applied it.
#[derive(Debug, Clone)]
pub(super) struct JournalEntry {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) op: ClientOp,
    pub(super) digest: u64,
    /// Whether the command changed anything in the state besides its revision.
    pub(super) effect: bool,
    /// Whether the command revoked a user.
    pub(super) revoked_user: bool,
    /// The hash of the state after the command.
    pub(super) hash: u64,
    /// The number of revoked administrators after the command.
    pub(super) revoked_admins: usize,
    /// The invariant violations that the domain's checker found.
    pub(super) violations: Vec<String>,
}

/// The commands that a server applied in the current iteration of its raft driver loop.
#[derive(Debug, Clone, Default)]
pub(super) struct ApplyJournal(Arc<Mutex<Vec<JournalEntry>>>);

impl ApplyJournal {
    pub(super) fn take(&self) -> Vec<JournalEntry> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn push(&self, entry: JournalEntry) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(entry);
    }
}

thread_local! {
    /// The apply journal of the simulated server that is currently running. It is thread-local because
    /// `StateMachine::restore` cannot take it as an argument.
    static CURRENT: RefCell<ApplyJournal> = RefCell::default();
}

/// Makes every state machine that this thread restores from now on record its applied commands in the given server's
/// journal.
pub(super) fn enter(journal: &ApplyJournal) {
    CURRENT.with_borrow_mut(|current| *current = journal.clone());
}

/// The instrumented state machine, which records each applied command. Its clones serve only reads and record nothing.
#[derive(Debug)]
pub(super) struct ObservedMachine {
    machine: FederationMachine,
    tracker: Option<StateHashTracker>,
}

#[derive(Debug)]
struct StateHashTracker {
    journal: ApplyJournal,
    sums: BTreeMap<Vec<u8>, u64>,
    sum: u64,
}

impl StateHashTracker {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let new = value.map(|value| mix(digest(key) ^ mix(digest(value))));
        let old = match new {
            Some(new) => self.sums.insert(key.to_vec(), new),
            None => self.sums.remove(key),
        };
        self.sum = self.sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
    }
}

impl Clone for ObservedMachine {
    fn clone(&self) -> Self {
        ObservedMachine { machine: self.machine.clone(), tracker: None }
    }
}

/// Hashes a state from all of its records.
pub(super) fn hash_of(records: impl Iterator<Item = KeyValueRecord>) -> u64 {
    let mut tracker = StateHashTracker { journal: ApplyJournal::default(), sums: BTreeMap::new(), sum: 0 };
    records.for_each(|(key, value)| tracker.set(&key, Some(&value)));
    tracker.sum
}

impl ObservedMachine {
    /// The state machine's current state.
    pub(super) fn state(&self) -> &State {
        &self.machine.state
    }
}

fn check_invariants(state: &State) -> Vec<String> {
    sealane_core::diagnostics::invariants::check(state).iter().map(ToString::to_string).collect()
}

fn count_revoked_admins(state: &State) -> usize {
    state.users.values().filter(|user| user.id.role == UserRole::Admin && user.certificate.is_none()).count()
}

impl StateMachine for ObservedMachine {
    type Reply = Reply;

    fn apply(
        &mut self,
        index: u64,
        term: u64,
        command: &[u8],
    ) -> Result<AppliedCommand<Reply>, FatalReplicaError> {
        let applied = self.machine.apply(index, term, command)?;
        let Some(tracker) = &mut self.tracker else { return Ok(applied) };
        for (key, value) in &applied.dirty {
            tracker.set(key, value.as_ref().map(LazyValue::encode).as_deref());
        }
        let action = Command::decode(command).map_err(FatalReplicaError::new)?.action;
        let effect = applied.dirty.iter().any(|(key, _)| key != META_RECORD_KEY);
        let violations = if index.is_multiple_of(COMMANDS_PER_CHECK) {
            check_invariants(&self.machine.state)
        } else {
            Vec::new()
        };
        tracker.journal.push(JournalEntry {
            index,
            term,
            op: ClientOp::of(&action),
            digest: digest(command),
            effect,
            revoked_user: matches!(action, Action::Admin { action: AdminAction::RevokeUser { .. }, .. })
                && applied.reply == Reply::Done,
            hash: tracker.sum,
            revoked_admins: count_revoked_admins(&self.machine.state),
            violations,
        });
        Ok(applied)
    }

    fn is_revocation(command: &[u8]) -> bool {
        FederationMachine::is_revocation(command)
    }

    fn records(&self) -> Box<dyn Iterator<Item = KeyValueRecord> + Send + '_> {
        self.machine.records()
    }

    fn restore<I>(records: I) -> Result<Self, FatalReplicaError>
    where
        I: Iterator<Item = Result<KeyValueRecord, FatalReplicaError>>,
    {
        let machine = FederationMachine::restore(records)?;
        let mut tracker =
            StateHashTracker { journal: CURRENT.with_borrow(Clone::clone), sums: BTreeMap::new(), sum: 0 };
        machine.records().for_each(|(key, value)| tracker.set(&key, Some(&value)));
        Ok(ObservedMachine { machine, tracker: Some(tracker) })
    }

    fn min_version(&self) -> u32 {
        self.machine.min_version()
    }
}
