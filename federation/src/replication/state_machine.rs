//! Adapts the domain state to the consensus layer: command bytes in, records out.
//!
//! Beside the replicated state, the machine keeps a journal of recent change events, so that the publisher recomputes only
//! what changed. The journal is not replicated: a restored machine starts with an empty one, and readers of the previous one
//! detect the switch. The notes for the change history work the same way.

use crate::replication::change_queue::NoteQueue;
use sealane_core::apply::events::StateEvents;
use sealane_core::command::{Action, AdminAction, Command};
use sealane_core::reply::Reply;
use sealane_core::state::{self, State};
use sealane_core::time::{Millis, Revision};
use sealane_federation_consensus::state_machine::{
    AppliedCommand, FatalReplicaError, KeyValueRecord, LazyValue, StateMachine,
};
use sealane_proto::{Wire, record_key};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

/// The advice appended to the error for a log entry that no server can apply.
const SKIP_ENTRY_ADVICE: &str =
    ". `sealane-federation recover --force-new-cluster` skips the entry and reports what is lost";
/// The advice appended to the error for a log entry that this version cannot decode.
const UNREADABLE_ENTRY_ADVICE: &str = ". If no version can: `sealane-federation recover --force-new-cluster` skips the entry and reports what is lost";

/// Maximum number of entries in the change journal. Beyond that the oldest are merged, so a lagging view publisher loses no
/// change.
const MAX_JOURNAL_ENTRIES: usize = 4_096;

/// The replicated state with its journal. Clones share structure.
#[derive(Debug, Clone)]
pub struct FederationMachine {
    /// The replicated federation state.
    pub state: State,
    journal: Arc<ChangeJournal>,
    notes: Arc<NoteQueue>,
}

/// The change events of recent commands, in order.
#[derive(Debug, Default)]
struct ChangeJournal(Mutex<JournalState>);

#[derive(Debug, Default)]
struct JournalState {
    entries: VecDeque<ChangeJournalEntry>,
    /// The log index up to which the view publisher has taken events from the change journal.
    taken: u64,
}

/// One entry of the change journal: the merged change events of the commands at log indexes `first` to `last`.
#[derive(Debug)]
struct ChangeJournalEntry {
    first: u64,
    last: u64,
    events: StateEvents,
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
        Action::Admin { action: AdminAction::AddUser { user, .. }, .. } => format!("a certificate of {user}"),
        Action::Admin { action: AdminAction::RevokeUser { user, .. }, .. } => {
            format!("the revocation of {user}")
        }
        Action::Admin { action: AdminAction::Drain { name, .. }, .. } => {
            format!("the drain of cluster {name}")
        }
        Action::Admin { action: AdminAction::Undrain { name }, .. } => {
            format!("the end of the drain of cluster {name}")
        }
        Action::ExpireDrain { cluster } => format!("the expiry of the drain of cluster {cluster}"),
        Action::Admin { action: AdminAction::TransferOwnership { services, to }, .. } => {
            format!("the transfer of {} services to cluster {to}", services.len())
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

fn decode_record(stored: &KeyValueRecord) -> Result<state::Record, FatalReplicaError> {
    let (key, value) = stored;
    let record = state::Record::decode(value)
        .map_err(|e| FatalReplicaError::new(format_args!("a record of the state cannot be read: {e}")))?;
    if record_key::encode(&record.key()) != *key {
        return Err(FatalReplicaError::new(
            "a record of the state is stored under the key of another record",
        ));
    }
    Ok(record)
}

impl FederationMachine {
    fn of(state: State) -> Self {
        let taken = state.meta.revision.index;
        let journal = ChangeJournal(Mutex::new(JournalState { entries: VecDeque::new(), taken }));
        let notes = Arc::new(NoteQueue::new(state.clone()));
        FederationMachine { state, journal: Arc::new(journal), notes }
    }

    /// The revision of the state.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.meta.revision
    }

    /// The queue that passes each applied command's changes to the change history.
    pub(crate) fn notes(&self) -> Arc<NoteQueue> {
        self.notes.clone()
    }

    /// The changes between an earlier state of the same machine and this one; `None` if they are unknown.
    #[must_use]
    pub fn changes_since(&self, before: &FederationMachine) -> Option<StateEvents> {
        if !Arc::ptr_eq(&self.journal, &before.journal) {
            return None;
        }
        self.journal.take(before.revision().index, self.revision().index)
    }
}

impl ChangeJournal {
    fn push(&self, index: u64, events: StateEvents) {
        if events.is_empty() {
            return;
        }
        let mut journal = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        journal.entries.push_back(ChangeJournalEntry { first: index, last: index, events });
        if journal.entries.len() > MAX_JOURNAL_ENTRIES
            && let Some(mut oldest) = journal.entries.pop_front()
            && let Some(next) = journal.entries.pop_front()
        {
            oldest.events.merge(next.events);
            oldest.last = next.last;
            journal.entries.push_front(oldest);
        }
    }

    /// Removes and returns the change events after log index `after`, up to `to`. `None` if either index falls inside a
    /// journal entry that merges several commands. Entries up to `to` are removed even then, or they would be merged with
    /// later ones.
    fn take(&self, after: u64, to: u64) -> Option<StateEvents> {
        let mut journal = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut is_known = journal.taken <= after;
        let mut all = StateEvents::default();
        while journal.entries.front().is_some_and(|changes| changes.first <= to)
            && let Some(ChangeJournalEntry { first, last, events }) = journal.entries.pop_front()
        {
            journal.taken = journal.taken.max(last);
            is_known &= last <= to && (after < first || last <= after);
            if is_known && last > after {
                all.merge(events);
            }
        }
        journal.taken = journal.taken.max(to);
        is_known.then_some(all)
    }
}

impl StateMachine for FederationMachine {
    type Reply = Reply;

    fn apply(
        &mut self,
        index: u64,
        _term: u64,
        command: &[u8],
    ) -> Result<AppliedCommand<Reply>, FatalReplicaError> {
        let command = Command::decode(command).map_err(|e| {
            FatalReplicaError::with_advice(
                format_args!("entry {index} of the log cannot be read: {e}"),
                UNREADABLE_ENTRY_ADVICE,
            )
        })?;
        let before = self.state.clone();
        // A panic while applying a command recurs on every server, so report it as an apply failure, not a raft failure.
        let applied = catch_unwind(AssertUnwindSafe(|| self.state.apply(index, &command)));
        let applied = applied.map_err(|_| {
            let what = "cannot be applied because of a bug in Sealane: please report it";
            FatalReplicaError::with_advice(format_args!("entry {index} of the log {what}"), SKIP_ENTRY_ADVICE)
        })?;
        let applied = applied.map_err(FatalReplicaError::new)?;
        self.notes.note(&before, &command, &self.state, &applied.events);
        self.journal.push(index, applied.events);
        let value = |key| self.state.record(key).map(|record| LazyValue::new(move || record.encode()));
        let dirty = applied.dirty.iter().map(|key| (record_key::encode(key), value(key)));
        Ok(AppliedCommand { reply: applied.reply, dirty: dirty.collect() })
    }

    fn is_revocation(command: &[u8]) -> bool {
        super::revocation::is_revocation(command)
    }

    fn required_version(command: &[u8]) -> u32 {
        let message = <sealane_proto::store::v1::Command as prost::Message>::decode(command);
        message.map_or(1, |message| message.min_version)
    }

    fn describe(command: &[u8]) -> String {
        match Command::decode(command) {
            Ok(command) => describe(&command.action),
            Err(_) => format!("{} bytes that cannot be read", command.len()),
        }
    }

    fn records(&self) -> Box<dyn Iterator<Item = KeyValueRecord> + Send + '_> {
        Box::new(self.state.records().map(|record| (record_key::encode(&record.key()), record.encode())))
    }

    fn record_count(&self) -> u64 {
        self.state.shards.len() as u64
    }

    fn restore<I>(records: I) -> Result<Self, FatalReplicaError>
    where
        I: Iterator<Item = Result<KeyValueRecord, FatalReplicaError>>,
    {
        let mut records = records.peekable();
        if records.peek().is_none() {
            return Ok(FederationMachine::of(State::empty()));
        }
        let mut unreadable = None;
        let decoded = records.map(|record| decode_record(&record?));
        let state =
            State::from_records(decoded.map_while(|record| record.map_err(|e| unreadable = Some(e)).ok()));
        match unreadable {
            Some(error) => Err(error),
            None => state.map(FederationMachine::of).map_err(FatalReplicaError::new),
        }
    }

    fn min_version(&self) -> u32 {
        self.state.meta.cluster_version
    }

    fn start_generation(&mut self, now: Millis) {
        self.state.start_generation(now);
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
            let mut machine = FederationMachine::of(State::empty());
            machine.state.meta.revision.generation = generation;
            machine.start_generation(Millis(now));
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
    use sealane_core::state::CatalogLimits;
    use sealane_core::time::Millis;

    fn command(action: Action) -> Vec<u8> {
        Command { min_version: 1, at: Millis(1), principal: None, action }.encode()
    }

    fn founded() -> FederationMachine {
        let mut machine = FederationMachine::restore(std::iter::empty()).unwrap();
        let trust_domain = TrustDomain::parse("fed").unwrap();
        let found = Action::Found {
            federation: FederationId([1; 16]),
            trust_domain,
            limits: CatalogLimits::default(),
        };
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
        let restored = FederationMachine::restore(machine.records().map(Ok)).unwrap();
        assert_eq!(restored.state, machine.state);
        let wrong_digest = FatalReplicaError::new("wrong digest");
        let records = machine.records().map(Ok).chain([Err(wrong_digest.clone())]);
        assert_eq!(FederationMachine::restore(records).err(), Some(wrong_digest));
    }

    #[test]
    fn dirty_records_bring_a_copy_up_to_date() {
        let mut machine = founded();
        let mut copy: std::collections::BTreeMap<_, _> = machine.records().collect();
        for (key, value) in machine.apply(2, 1, &server(1)).unwrap().dirty {
            match value {
                Some(value) => copy.insert(key, value.encode()),
                None => copy.remove(&key),
            };
        }
        assert_eq!(copy, machine.records().collect());
    }

    #[test]
    fn undecodable_command_stops_the_replica() {
        let mut machine = founded();
        assert!(machine.apply(2, 1, b"\xff\xff").is_err());
        assert!(FederationMachine::restore(std::iter::once(Ok((vec![1], vec![9, 9])))).is_err());
    }

    #[test]
    fn a_publisher_that_lags_far_behind_still_learns_of_every_change() {
        let changed = |n: u64| (sealane_core::identity::ClusterId(n), sealane_core::identity::ClusterId(0));
        let event = |n: u64| StateEvents { lanes: [changed(n)].into(), ..StateEvents::default() };
        let journal = ChangeJournal::default();
        let last = 3 * MAX_JOURNAL_ENTRIES as u64;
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
        let event = |n: u64| StateEvents { lanes: [changed(n)].into(), ..StateEvents::default() };
        let (journal, half) = (ChangeJournal::default(), 2 * MAX_JOURNAL_ENTRIES as u64);
        (1..=half).for_each(|n| journal.push(n, event(n)));
        assert_eq!(journal.take(10, half), None, "the first of these are kept together");
        (half + 1..=2 * half).for_each(|n| journal.push(n, event(n)));
        let all = journal.take(half, 2 * half).unwrap();
        assert_eq!(all.lanes, (half + 1..=2 * half).map(changed).collect());
    }

    #[test]
    fn unknown_command_still_reports_version_and_description() {
        let raise = command(Action::RaiseVersion { version: 2 });
        assert_eq!(
            (FederationMachine::required_version(&raise), &FederationMachine::describe(&raise)[..]),
            (1, "the change to command version 2")
        );
        let newer = sealane_proto::store::v1::Command { min_version: 99, ..Default::default() };
        assert_eq!(FederationMachine::required_version(&prost::Message::encode_to_vec(&newer)), 99);
        assert_eq!(FederationMachine::describe(b"\xff"), "1 bytes that cannot be read");
    }

    #[test]
    fn changes_are_known_within_one_machine_only() {
        let mut machine = founded();
        let before = machine.clone();
        machine.apply(2, 1, &server(1)).unwrap();
        assert_eq!(machine.changes_since(&before), Some(StateEvents::default()));
        let restored = FederationMachine::restore(machine.records().map(Ok)).unwrap();
        assert_eq!(restored.changes_since(&machine), None);
    }
}
