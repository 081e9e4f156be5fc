//! The queue that carries notes (the changes that each applied command made) from the state machine to the change history.
//! It never blocks: on overflow, notes are dropped and only counted.

use sealane_core::apply::events::StateEvents;
use sealane_core::command::Command;
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use sealane_diagnostics::history::{CommandChanges, describe_command};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of changes queued for the history, about 10 MB. A catalog of 10,000 services arrives in writes of 1,000
/// changes.
const MAX_QUEUED_CHANGES: usize = 32_768;

/// One state machine's queue of notes (the changes that each applied command made) for the change history.
#[derive(Debug)]
pub(crate) struct NoteQueue(Mutex<NoteQueueState>);

#[derive(Debug)]
struct NoteQueueState {
    begun: Option<State>,
    notes: VecDeque<CommandNote>,
    weight: usize,
    missed: Option<DroppedNotes>,
}

/// The changes made by one command.
#[derive(Debug, Clone)]
pub(crate) struct CommandNote {
    /// The revision after the command.
    pub(crate) revision: Revision,
    /// The command's timestamp in the replicated log.
    pub(crate) at: Millis,
    /// The changes that the command made.
    pub(crate) changes: CommandChanges,
}

/// Commands that are missing from the change history, because their changes could not be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DroppedNotes {
    /// The number of commands whose changes were dropped.
    pub(crate) commands: u64,
    /// The revision produced by the last command whose changes were dropped from the history queue.
    pub(crate) to: Revision,
    /// The timestamp of the last dropped command in the replicated log.
    pub(crate) at: Millis,
}

/// The notes (the changes that each applied command made) queued for the history since the last drain.
#[derive(Debug, Default)]
pub(crate) struct DrainedNotes {
    /// The state machine's initial state. Only the first drain returns it.
    pub(crate) begun: Option<State>,
    /// The changes of each applied command, in order.
    pub(crate) notes: Vec<CommandNote>,
    /// The commands, later than those in `notes`, that will be missing from the history because their changes could not be
    /// queued.
    pub(crate) missed: Option<DroppedNotes>,
}

impl NoteQueue {
    /// Creates the queue for a machine with this initial state.
    pub(crate) fn new(begun: State) -> Self {
        NoteQueue(Mutex::new(NoteQueueState {
            begun: Some(begun),
            notes: VecDeque::new(),
            weight: 0,
            missed: None,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, NoteQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues what a command changed. Catches panics, because a bug here must not stop the replica.
    pub(crate) fn note(&self, before: &State, command: &Command, after: &State, events: &StateEvents) {
        let (revision, at) = (after.meta.revision, after.meta.now);
        let changes =
            catch_unwind(AssertUnwindSafe(|| describe_command(before, command, after, events))).ok();
        if changes.as_ref().is_some_and(CommandChanges::is_empty) {
            return;
        }
        let mut queue = self.lock();
        match changes.filter(|_| queue.missed.is_none() && queue.weight < MAX_QUEUED_CHANGES) {
            Some(changes) => {
                queue.weight += 1 + changes.changes.len() + changes.endpoints.len();
                queue.notes.push_back(CommandNote { revision, at, changes });
            }
            // After one command's changes are dropped, drop all later ones until the queue is drained, so that the history
            // has one gap instead of many.
            None => {
                let commands = queue.missed.map_or(0, |missed| missed.commands) + 1;
                queue.missed = Some(DroppedNotes { commands, to: revision, at });
            }
        }
    }

    /// Drains the queue.
    pub(crate) fn take(&self) -> DrainedNotes {
        let mut queue = self.lock();
        queue.weight = 0;
        DrainedNotes {
            begun: queue.begun.take(),
            notes: std::mem::take(&mut queue.notes).into(),
            missed: queue.missed.take(),
        }
    }
}
