//! The queue from the state machine to the history. It never blocks: on overflow, commands are only counted.

use sealane_core::apply::events::Events;
use sealane_core::command::Command;
use sealane_core::diagnostics::history::{Told, tell};
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum queued changes, about 10 MB. A catalog of 10,000 services arrives in writes of 1,000 changes.
const MOST: usize = 32_768;

/// The queued notes of one state machine.
#[derive(Debug)]
pub(crate) struct Notes(Mutex<Kept>);

#[derive(Debug)]
struct Kept {
    begun: Option<State>,
    notes: VecDeque<Note>,
    weight: usize,
    missed: Option<Missed>,
}

/// The changes made by one command.
#[derive(Debug, Clone)]
pub(crate) struct Note {
    /// The revision after the command.
    pub(crate) revision: Revision,
    /// The log time of the command.
    pub(crate) at: Millis,
    /// The changes that the command made.
    pub(crate) told: Told,
}

/// Commands whose notes were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Missed {
    /// The number of commands.
    pub(crate) commands: u64,
    /// The revision after the last dropped command.
    pub(crate) to: Revision,
    /// The log time of the last dropped command.
    pub(crate) at: Millis,
}

/// The notes since the last drain.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// The machine's initial state. Returned only once.
    pub(crate) begun: Option<State>,
    /// The notes, in order.
    pub(crate) notes: Vec<Note>,
    /// The commands after these notes that were dropped.
    pub(crate) missed: Option<Missed>,
}

impl Notes {
    /// Creates the queue for a machine with this initial state.
    pub(crate) fn new(begun: State) -> Self {
        Notes(Mutex::new(Kept { begun: Some(begun), notes: VecDeque::new(), weight: 0, missed: None }))
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues what a command changed. Catches panics, because a bug here must not stop the replica.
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
            // Drop everything until the next drain, so that there is one gap instead of many.
            None => {
                let commands = kept.missed.map_or(0, |missed| missed.commands) + 1;
                kept.missed = Some(Missed { commands, to: revision, at });
            }
        }
    }

    /// Drains the queue.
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
