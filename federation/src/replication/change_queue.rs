//! What the state machine leaves for the history. It never waits: what finds no room is counted instead.

use sealane_core::apply::events::Events;
use sealane_core::command::Command;
use sealane_core::diagnostics::history::{Told, tell};
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How many changes wait at most: about 10 MB. A catalog of 10,000 services comes in writes of 1,000 changes.
const MOST: usize = 32_768;

/// The notes on one state machine, from where it began.
#[derive(Debug)]
pub(crate) struct Notes(Mutex<Kept>);

#[derive(Debug)]
struct Kept {
    begun: Option<State>,
    notes: VecDeque<Note>,
    weight: usize,
    missed: Option<Missed>,
}

/// What one command changed.
#[derive(Debug, Clone)]
pub(crate) struct Note {
    /// The revision that it led to.
    pub(crate) revision: Revision,
    /// When, by the log's time.
    pub(crate) at: Millis,
    /// What it changed.
    pub(crate) told: Told,
}

/// Commands that found no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Missed {
    /// How many.
    pub(crate) commands: u64,
    /// The revision that the last of them led to.
    pub(crate) to: Revision,
    /// When that was.
    pub(crate) at: Millis,
}

/// What was noted since it was taken last.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// Where the machine began; given once.
    pub(crate) begun: Option<State>,
    /// The notes, in order.
    pub(crate) notes: Vec<Note>,
    /// What came after them, and found no room.
    pub(crate) missed: Option<Missed>,
}

impl Notes {
    /// On a machine that begins with a state.
    pub(crate) fn new(begun: State) -> Self {
        Notes(Mutex::new(Kept { begun: Some(begun), notes: VecDeque::new(), weight: 0, missed: None }))
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what a command changed. A defect in that must not stop the replica.
    pub(crate) fn note(&self, before: &State, command: &Command, after: &State, events: &Events) {
        let (revision, at) = (after.meta.revision, after.meta.now);
        let told = catch_unwind(AssertUnwindSafe(|| tell(before, command, after, events))).ok();
        if told.as_ref().is_some_and(Told::is_empty) {
            return;
        }
        let mut kept = self.lock();
        match told.filter(|_| kept.missed.is_none() && kept.weight < MOST) {
            Some(told) => {
                kept.weight += 1 + told.changes.len() + told.endpoints.len();
                kept.notes.push_back(Note { revision, at, told });
            }
            // Whatever comes now is left out until the notes are taken, so that there is one gap and not many.
            None => {
                let commands = kept.missed.map_or(0, |missed| missed.commands) + 1;
                kept.missed = Some(Missed { commands, to: revision, at });
            }
        }
    }

    /// Takes everything.
    pub(crate) fn take(&self) -> Taken {
        let mut kept = self.lock();
        kept.weight = 0;
        Taken {
            begun: kept.begun.take(),
            notes: std::mem::take(&mut kept.notes).into(),
            missed: kept.missed.take(),
        }
    }
}
