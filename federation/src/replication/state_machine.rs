//! Adapts the domain state to the consensus layer: command bytes in, records out.
//!
//! Beside the replicated state, the machine keeps a journal of recent change events, so that the publisher recomputes only
//! what changed. The journal is not replicated: a restored machine starts with an empty one, and readers of the previous one
//! detect the switch. The notes for the change history work the same way.

use crate::replication::change_queue::Notes;
use sealane_core::apply::events::Events;
use sealane_core::command::{Action, AdminAction, Command};
use sealane_core::reply::Reply;
use sealane_core::state::{self, State};
use sealane_core::time::{Millis, Revision};
use sealane_federation_consensus::state_machine::{Applied, Fatal, Record, StateMachine};
use sealane_proto::{Wire, record_key};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

/// The advice for an entry at which every server stops.
const WAY_OUT: &str =
    ". `sealane-federation recover --force-new-cluster` skips the entry and reports what is lost";
/// The advice for an entry that this version cannot decode.
const UNREAD: &str = ". If no version can: `sealane-federation recover --force-new-cluster` skips the entry and reports what is lost";

/// Maximum number of journal entries. Beyond that the oldest are merged, so a lagging publisher loses no change.
const JOURNAL: usize = 4_096;

/// The replicated state with its journal. Clones share structure.
#[derive(Debug, Clone)]
pub struct Machine {
    /// The replicated federation state.
    pub state: State,
    journal: Arc<Journal>,
    notes: Arc<Notes>,
}

/// The change events of recent commands, in order.
#[derive(Debug, Default)]
struct Journal(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    entries: VecDeque<Changes>,
    /// The log index up to which changes have been drained from the journal.
    taken: u64,
}

/// The merged events of the commands from `first` to `last`.
#[derive(Debug)]
struct Changes {
    first: u64,
    last: u64,
    events: Events,
}

/// A short description of an action, for recovery reports.
fn describe(action: &Action) -> String {
    match action {
        Action::Found { .. } => "the creation of the federation".to_owned(),
        Action::PutServer { id, .. } => format!("the addresses of server {id}"),
        Action::PutCapacity { id, .. } => format!("the state capacity of server {id}"),
        Action::RaiseVersion { version } => format!("the change to command version {version}"),
        Action::RemoveServer { id } => format!("the removal of server {id}"),
        Action::Admin { action: AdminAction::CreateToken { .. }, .. } => "a join token".to_owned(),
        Action::Admin { action: AdminAction::RemoveCluster { name }, .. } => {
            format!("the removal of cluster {name}")
        }
        Action::Admin { action: AdminAction::AddCluster(add), .. } => {
            format!("the admission of cluster {}", add.name)
        }
        Action::Admin { action: AdminAction::EndAdmission { name }, .. } => {
            format!("the revocation of the admission of cluster {name}")
        }
        Action::Join { .. } | Action::Readmit { .. } => "a join by a cluster or server".to_owned(),
        Action::JoinByIssuer { proof, .. } => format!("a join by cluster {}", proof.cluster),
        Action::Renew { cluster, .. } => format!("the renewal of a certificate of cluster {cluster}"),
        Action::OpenSession { cluster, .. } | Action::Close { cluster, .. } => {
            format!("a session of cluster {cluster}")
        }
        Action::Catalog { cluster, changes, .. } => {
            format!("{} catalog changes of cluster {cluster}, which its agent resends", changes.len())
        }
        Action::Lapse { cluster, .. } | Action::Revive { cluster, .. } => {
            format!("a lease of cluster {cluster}")
        }
    }
}

impl Machine {
    fn of(state: State) -> Self {
        let taken = state.meta.revision.index;
        let journal = Journal(Mutex::new(Entries { entries: VecDeque::new(), taken }));
        let notes = Arc::new(Notes::new(state.clone()));
        Machine { state, journal: Arc::new(journal), notes }
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.meta.revision
    }

    /// The queue of notes for the change history.
    pub(crate) fn notes(&self) -> Arc<Notes> {
        self.notes.clone()
    }

    /// The changes between an earlier state of the same machine and this one; `None` if they are unknown.
    #[must_use]
    pub fn changes_since(&self, before: &Machine) -> Option<Events> {
        if !Arc::ptr_eq(&self.journal, &before.journal) {
            return None;
        }
        self.journal.take(before.revision().index, self.revision().index)
    }
}

impl Journal {
    fn push(&self, index: u64, events: Events) {
        if events.is_empty() {
            return;
        }
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.entries.push_back(Changes { first: index, last: index, events });
        if kept.entries.len() > JOURNAL
            && let Some(mut oldest) = kept.entries.pop_front()
            && let Some(next) = kept.entries.pop_front()
        {
            oldest.events.merge(next.events);
            oldest.last = next.last;
            kept.entries.push_front(oldest);
        }
    }

    /// Takes the events after index `after` up to `to`. `None` if either falls inside a merged entry. Earlier entries are
    /// always removed, or they would be merged with later ones.
    fn take(&self, after: u64, to: u64) -> Option<Events> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut is_known = kept.taken <= after;
        let mut all = Events::default();
        while kept.entries.front().is_some_and(|changes| changes.first <= to)
            && let Some(Changes { first, last, events }) = kept.entries.pop_front()
        {
            kept.taken = kept.taken.max(last);
            is_known &= last <= to && (after < first || last <= after);
            if is_known && last > after {
                all.merge(events);
            }
        }
        kept.taken = kept.taken.max(to);
        is_known.then_some(all)
    }
}

impl StateMachine for Machine {
    type Reply = Reply;

    fn apply(&mut self, index: u64, _term: u64, command: &[u8]) -> Result<Applied<Reply>, Fatal> {
        let command = Command::decode(command).map_err(|e| {
            Fatal::mended_by(format_args!("entry {index} of the log cannot be read: {e}"), UNREAD)
        })?;
        let before = self.state.clone();
        // A panic here is deterministic on every server, so report it as an apply failure, not a raft failure.
        let applied = catch_unwind(AssertUnwindSafe(|| self.state.apply(index, &command)));
        let applied = applied.map_err(|_| {
            let what = "cannot be applied because of a bug in Sealane: please report it";
            Fatal::mended_by(format_args!("entry {index} of the log {what}"), WAY_OUT)
        })?;
        let applied = applied.map_err(Fatal::new)?;
        let dirty =
            applied.dirty.iter().map(|k| (record_key::encode(k), self.state.record(k).map(|r| r.encode())));
        let dirty = dirty.collect();
        self.notes.note(&before, &command, &self.state, &applied.events);
        self.journal.push(index, applied.events);
        Ok(Applied { reply: applied.reply, dirty })
    }

    fn needs(command: &[u8]) -> u32 {
        let message = <sealane_proto::store::v1::Command as prost::Message>::decode(command);
        message.map_or(1, |message| message.min_version)
    }

    fn describe(command: &[u8]) -> String {
        match Command::decode(command) {
            Ok(command) => describe(&command.action),
            Err(_) => format!("{} bytes that cannot be read", command.len()),
        }
    }

    fn records(&self) -> Box<dyn Iterator<Item = Record> + Send + '_> {
        Box::new(self.state.record_keys().filter_map(|k| {
            let record = self.state.record(&k)?;
            Some((record_key::encode(&k), record.encode()))
        }))
    }

    fn restore<I>(records: I) -> Result<Self, Fatal>
    where
        I: Iterator<Item = Result<Record, Fatal>>,
    {
        let mut parsed = Vec::new();
        for record in records {
            let (name, bytes) = record?;
            let record = state::Record::decode(&bytes)
                .map_err(|e| Fatal::new(format_args!("a record of the state cannot be read: {e}")))?;
            if record_key::encode(&record.key()) != name {
                return Err(Fatal::new("a record of the state is stored under the key of another record"));
            }
            parsed.push(record);
        }
        if parsed.is_empty() {
            return Ok(Machine::of(State::empty()));
        }
        State::from_records(parsed).map(Machine::of).map_err(Fatal::new)
    }

    fn min_version(&self) -> u32 {
        self.state.meta.cluster_version
    }

    fn part(&mut self, now: Millis) {
        self.state.part(now);
    }
}

#[cfg(test)]
mod released_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_disks_of_one_federation_begin_two_generations() {
        let begun = |generation, now| {
            let mut machine = Machine::of(State::empty());
            machine.state.meta.revision.generation = generation;
            machine.part(Millis(now));
            machine.state.meta.revision.generation
        };
        assert_eq!(
            (begun(1, 1_797_000_000_000), begun(1, 1_797_000_060_000)),
            (1_797_000_000, 1_797_000_060)
        );
        assert_eq!(begun(1_797_000_000, 5_000), 1_797_000_001, "with a clock that went back");
    }
    use sealane_core::identity::{FederationId, ServerId};
    use sealane_core::name::TrustDomain;
    use sealane_core::state::Limits;
    use sealane_core::time::Millis;

    fn command(action: Action) -> Vec<u8> {
        Command { min_version: 1, at: Millis(1), principal: None, action }.encode()
    }

    fn founded() -> Machine {
        let mut machine = Machine::restore(std::iter::empty()).unwrap();
        let trust_domain = TrustDomain::parse("fed").unwrap();
        let found =
            Action::Found { federation: FederationId([1; 16]), trust_domain, limits: Limits::default() };
        machine.apply(1, 1, &command(found)).unwrap();
        machine
    }

    fn server(id: u64) -> Vec<u8> {
        let (address, status_address) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
        command(Action::PutServer { id: ServerId(id), address, status_address })
    }

    #[test]
    fn the_restored_machine_is_the_same() {
        let mut machine = founded();
        machine.apply(2, 1, &server(1)).unwrap();
        let restored = Machine::restore(machine.records().map(Ok)).unwrap();
        assert_eq!(restored.state, machine.state);
    }

    #[test]
    fn dirty_records_bring_a_copy_up_to_date() {
        let mut machine = founded();
        let mut copy: std::collections::BTreeMap<_, _> = machine.records().collect();
        for (key, value) in machine.apply(2, 1, &server(1)).unwrap().dirty {
            match value {
                Some(value) => copy.insert(key, value),
                None => copy.remove(&key),
            };
        }
        assert_eq!(copy, machine.records().collect());
    }

    #[test]
    fn what_is_not_understood_stops_the_replica() {
        let mut machine = founded();
        assert!(machine.apply(2, 1, b"\xff\xff").is_err());
        assert!(Machine::restore(std::iter::once(Ok((vec![1], vec![9, 9])))).is_err());
    }

    #[test]
    fn a_publisher_that_lags_far_behind_still_learns_of_every_change() {
        let changed = |n: u64| (sealane_core::identity::ClusterId(n), sealane_core::identity::ClusterId(0));
        let event = |n: u64| Events { lanes: [changed(n)].into(), ..Events::default() };
        let journal = Journal::default();
        let last = 3 * JOURNAL as u64;
        (1..=last).for_each(|n| journal.push(n, event(n)));
        let all = journal.take(0, last).unwrap();
        assert_eq!(all.lanes, (1..=last).map(changed).collect());
        (1..=last).for_each(|n| journal.push(last + n, event(n)));
        assert_eq!(journal.take(last, last + 1), None, "the first of these are kept together");
        assert_eq!(journal.take(last + 1, 2 * last), None);
        journal.push(2 * last + 1, event(7));
        assert_eq!(journal.take(2 * last, 2 * last + 1), Some(event(7)));
    }

    #[test]
    fn a_publisher_that_takes_long_after_a_gap_learns_of_every_change_again() {
        let changed = |n: u64| (sealane_core::identity::ClusterId(n), sealane_core::identity::ClusterId(0));
        let event = |n: u64| Events { lanes: [changed(n)].into(), ..Events::default() };
        let (journal, half) = (Journal::default(), 2 * JOURNAL as u64);
        (1..=half).for_each(|n| journal.push(n, event(n)));
        assert_eq!(journal.take(10, half), None, "the first of these are kept together");
        (half + 1..=2 * half).for_each(|n| journal.push(n, event(n)));
        let all = journal.take(half, 2 * half).unwrap();
        assert_eq!(all.lanes, (half + 1..=2 * half).map(changed).collect());
    }

    #[test]
    fn a_command_says_what_it_needs_and_does_also_to_builds_that_do_not_know_it() {
        let raise = command(Action::RaiseVersion { version: 2 });
        assert_eq!(
            (Machine::needs(&raise), &Machine::describe(&raise)[..]),
            (1, "the change to command version 2")
        );
        let newer = sealane_proto::store::v1::Command { min_version: 99, ..Default::default() };
        assert_eq!(Machine::needs(&prost::Message::encode_to_vec(&newer)), 99);
        assert_eq!(Machine::describe(b"\xff"), "1 bytes that cannot be read");
    }

    #[test]
    fn changes_are_known_within_one_machine_only() {
        let mut machine = founded();
        let before = machine.clone();
        machine.apply(2, 1, &server(1)).unwrap();
        assert_eq!(machine.changes_since(&before), Some(Events::default()));
        let restored = Machine::restore(machine.records().map(Ok)).unwrap();
        assert_eq!(restored.changes_since(&machine), None);
    }
}
