//! Takes notes from the state machine and writes their entries. A failed write is retried, and meanwhile new notes stay
//! queued.

use super::entry_builder::{Entry, Ledger, Mark};
use super::segments::Segments;
use super::{History, Written};
use crate::replication::change_queue::Notes;
use crate::replication::state_machine::Machine;
use sealane_core::identity::ServerId;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long endpoint changes are aggregated.
const MINUTE: Duration = Duration::from_secs(60);
/// Maximum number of services with pending aggregates.
const SUMS: usize = 20_000;
/// The delay before retrying a failed write.
const AGAIN: Duration = Duration::from_secs(5);

/// Writes the history of one server.
#[derive(Debug)]
pub(super) struct Keeper {
    server: ServerId,
    history: History,
    open: Option<(Segments, Ledger)>,
    /// The note queue of the current state machine.
    notes: Option<Arc<Notes>>,
    summed: Instant,
    /// The entries of a failed write.
    unwritten: Option<(Vec<Entry>, Mark)>,
    /// When a write last failed.
    refused: Option<Instant>,
}

impl Keeper {
    /// Creates a writer. The files are opened in the first round.
    pub(super) fn new(server: ServerId, history: History) -> Self {
        let (open, notes, unwritten, refused) = (None, None, None, None);
        Keeper { server, history, open, notes, summed: Instant::now(), unwritten, refused }
    }

    /// Writes the changes since the last round. Writes nothing while the server's disk is full.
    pub(super) fn round(&mut self, machine: &Machine, has_room: bool, is_last: bool) {
        let is_early = self.refused.is_some_and(|at| at.elapsed() < AGAIN) && !is_last;
        if is_early || !has_room {
            return;
        }
        match self.write(machine, is_last) {
            Ok(()) if self.refused.take().is_some() => {
                tracing::info!("resumed writing the change history");
            }
            Ok(()) => {}
            Err(error) => {
                if self.refused.replace(Instant::now()).is_none() {
                    let directory = self.history.0.directory.display();
                    tracing::warn!(%directory, %error, "cannot write the change history: the server goes on, but `sealane history` may \
                         miss current changes");
                }
            }
        }
    }

    fn write(&mut self, machine: &Machine, is_last: bool) -> io::Result<()> {
        if self.open.is_none() {
            let (segments, mark) = Segments::open(&self.history.0.directory)?;
            self.open = Some((segments, Ledger::new(self.server, mark)));
        }
        let Some((segments, ledger)) = &mut self.open else { return Ok(()) };
        if self.unwritten.is_none() {
            let notes = machine.notes();
            let former = self.notes.replace(notes.clone()).filter(|former| !Arc::ptr_eq(former, &notes));
            former.into_iter().for_each(|former| ledger.take(former.take()));
            ledger.take(notes.take());
            ledger.reach(&machine.state);
            ledger.add(std::mem::take(&mut *self.history.seen()));
            let is_time = is_last || self.summed.elapsed() >= MINUTE || ledger.sums() >= SUMS;
            if is_time {
                self.summed = Instant::now();
            }
            self.unwritten = ledger.lines(is_time);
        }
        if let Some((entries, mark)) = &self.unwritten {
            segments.append(entries, *mark)?;
            let (complete_since, kept_since) = segments.since(*mark);
            let complete_since = Some(complete_since);
            *self.history.written() = Written {
                segments: segments.all(),
                observed: segments.observed(),
                complete_since,
                kept_since,
            };
            self.unwritten = None;
        }
        Ok(())
    }
}
