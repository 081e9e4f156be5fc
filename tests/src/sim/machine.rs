//! Wraps the state machine for the simulator: records each applied command, and keeps an incremental hash of the state.

use super::trace::{digest, mix};
use sealane_core::command::{Action, AdminAction, Command};
use sealane_core::identity::SessionId;
use sealane_core::reply::Reply;
use sealane_core::state::State;
use sealane_federation::replication::state_machine::Machine;
use sealane_federation_consensus::state_machine::{Applied, Fatal, Record, StateMachine};
use sealane_proto::Wire;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of commands between full invariant checks.
const LOOK_EVERY: u64 = 64;
/// The key of the metadata record. It holds the revision and the clock, so every command changes it.
const META: &[u8] = &[1];

/// Identifies a client's request across retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Op {
    /// A catalog write, by session and sequence number.
    Write(SessionId, u64),
    /// Opening a session.
    Open(SessionId),
    /// An admin command, by idempotency key.
    Admin([u8; 16]),
    /// Any other command.
    Other,
}

impl Op {
    /// Classifies an action.
    pub(super) fn of(action: &Action) -> Op {
        match action {
            Action::Catalog { session, sequence, .. } => Op::Write(*session, *sequence),
            Action::OpenSession { session, .. } => Op::Open(*session),
            Action::Admin { key, action: AdminAction::CreateToken { .. } } => Op::Admin(*key),
            _ => Op::Other,
        }
    }
}

/// One command as a replica applied it.
#[derive(Debug, Clone)]
pub(super) struct Noted {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) op: Op,
    pub(super) digest: u64,
    /// Whether the command changed more than the revision.
    pub(super) effect: bool,
    /// The hash of the state after the command.
    pub(super) hash: u64,
    /// The invariant violations that the domain's checker found.
    pub(super) notes: Vec<String>,
}

/// The commands that a server applied in the current round.
#[derive(Debug, Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Vec<Noted>>>);

impl Journal {
    pub(super) fn take(&self) -> Vec<Noted> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn push(&self, noted: Noted) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(noted);
    }
}

thread_local! {
    /// The journal of the server that is running. It is thread-local because `restore` takes no extra argument.
    static CURRENT: RefCell<Journal> = RefCell::default();
}

/// Makes new machines use this server's journal.
pub(super) fn enter(journal: &Journal) {
    CURRENT.with_borrow_mut(|current| *current = journal.clone());
}

/// The instrumented state machine. Clones are for readers and record nothing.
#[derive(Debug)]
pub(super) struct Observed {
    machine: Machine,
    watch: Option<Watch>,
}

#[derive(Debug)]
struct Watch {
    journal: Journal,
    sums: BTreeMap<Vec<u8>, u64>,
    sum: u64,
}

impl Watch {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let new = value.map(|value| mix(digest(key) ^ mix(digest(value))));
        let old = match new {
            Some(new) => self.sums.insert(key.to_vec(), new),
            None => self.sums.remove(key),
        };
        self.sum = self.sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
    }
}

impl Clone for Observed {
    fn clone(&self) -> Self {
        Observed { machine: self.machine.clone(), watch: None }
    }
}

/// Hashes a state from all of its records.
pub(super) fn hash_of(records: impl Iterator<Item = Record>) -> u64 {
    let mut watch = Watch { journal: Journal::default(), sums: BTreeMap::new(), sum: 0 };
    records.for_each(|(key, value)| watch.set(&key, Some(&value)));
    watch.sum
}

impl Observed {
    /// The state machine's current state.
    pub(super) fn state(&self) -> &State {
        &self.machine.state
    }
}

fn look(state: &State) -> Vec<String> {
    sealane_core::diagnostics::invariants::check(state).iter().map(ToString::to_string).collect()
}

impl StateMachine for Observed {
    type Reply = Reply;

    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<Applied<Reply>, Fatal> {
        let applied = self.machine.apply(index, term, command)?;
        let Some(watch) = &mut self.watch else { return Ok(applied) };
        for (key, value) in &applied.dirty {
            watch.set(key, value.as_deref());
        }
        let op = Command::decode(command).map(|c| Op::of(&c.action)).map_err(Fatal::new)?;
        let effect = applied.dirty.iter().any(|(key, _)| key != META);
        let notes = if index.is_multiple_of(LOOK_EVERY) { look(&self.machine.state) } else { Vec::new() };
        watch.journal.push(Noted {
            index,
            term,
            op,
            digest: digest(command),
            effect,
            hash: watch.sum,
            notes,
        });
        Ok(applied)
    }

    fn records(&self) -> Box<dyn Iterator<Item = Record> + Send + '_> {
        self.machine.records()
    }

    fn restore<I>(records: I) -> Result<Self, Fatal>
    where
        I: Iterator<Item = Result<Record, Fatal>>,
    {
        let machine = Machine::restore(records)?;
        let mut watch = Watch { journal: CURRENT.with_borrow(Clone::clone), sums: BTreeMap::new(), sum: 0 };
        machine.records().for_each(|(key, value)| watch.set(&key, Some(&value)));
        Ok(Observed { machine, watch: Some(watch) })
    }

    fn min_version(&self) -> u32 {
        self.machine.min_version()
    }
}
