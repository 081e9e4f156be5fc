use super::entry_builder::{GAP_CODE, HistoryLedger, HistoryLogEntry, HistoryWatermark};
use super::segments::{HistorySegments, read};
use super::{ChangeHistory, HistoryQuery};
use crate::replication::change_queue::{CommandNote, DrainedNotes, NoteQueue};
use crate::replication::state_machine::FederationMachine;
use sealane_core::command::{Action, Command};
use sealane_core::identity::{FederationId, ServerId};
use sealane_core::name::TrustDomain;
use sealane_core::state::{CatalogLimits, State};
use sealane_core::time::{Millis, Revision};
use sealane_diagnostics::history::{CommandChanges, EndpointChange};
use sealane_federation_consensus::state_machine::StateMachine;
use sealane_proto::Wire;
use std::fs;
use std::path::Path;
use std::sync::Arc;

fn at(generation: u64, index: u64) -> Revision {
    Revision { generation, index }
}

fn founded() -> FederationMachine {
    let mut machine = FederationMachine::restore(std::iter::empty()).unwrap();
    let trust_domain = TrustDomain::parse("fed").unwrap();
    let (federation, limits) = (FederationId([1; 16]), CatalogLimits::default());
    apply(&mut machine, 1, Action::Found { federation, trust_domain, limits });
    machine
}

fn apply(machine: &mut FederationMachine, index: u64, action: Action) {
    let command = Command { min_version: 1, at: Millis(1_000 + index), principal: None, action };
    machine.apply(index, 1, &command.encode()).unwrap();
}

fn server(machine: &mut FederationMachine, index: u64) {
    let (address, status_address) = (format!("s{index}:1"), format!("s{index}:2"));
    apply(machine, index, Action::PutServer { id: ServerId(1), address, status_address });
}

fn all() -> HistoryQuery {
    HistoryQuery { since: Millis(0), cluster: None, service: None, limit: 1_000 }
}

fn entry(n: u64) -> HistoryLogEntry {
    HistoryLogEntry {
        revision: format!("1.{n}"),
        at: 1_000 + n,
        by: "ada".to_owned(),
        code: "cluster-removed".to_owned(),
        what: format!("cluster c{n} was removed"),
        kind: "cluster".to_owned(),
        name: format!("c{n}"),
        cluster: None,
        object: None,
    }
}

fn mark(n: u64) -> HistoryWatermark {
    HistoryWatermark { revision: at(1, n), at: Millis(1_000 + n), complete_since: Millis(1_001) }
}

/// Feeds all of a state machine's queued changes to a `HistoryLedger`. Returns the history entries and the watermark (the
/// revision that they reach).
fn ledger_output(
    ledger: &mut HistoryLedger,
    machine: &FederationMachine,
) -> (Vec<String>, Option<HistoryWatermark>) {
    ledger.take(machine.notes().take());
    ledger.advance_to(&machine.state);
    let (entries, mark) = ledger.lines(true).map(|(e, mark)| (e, Some(mark))).unwrap_or_default();
    (entries.into_iter().map(|entry| format!("{} {}", entry.revision, entry.code)).collect(), mark)
}

#[test]
fn new_federation_is_recorded_from_its_creation() {
    let (mut machine, mut ledger) = (founded(), HistoryLedger::new(ServerId(1), None));
    server(&mut machine, 2);
    let (entries, written) = ledger_output(&mut ledger, &machine);
    assert_eq!(entries, ["1.1 federation-created", "1.2 server-added"]);
    let expected = HistoryWatermark { revision: at(1, 2), at: Millis(1_002), complete_since: Millis(1_001) };
    assert_eq!(written, Some(expected));
    assert_eq!(ledger_output(&mut ledger, &machine), (vec![], None), "nothing happened since");
}

#[test]
fn restart_records_no_duplicates_and_marks_gaps() {
    // Simulate a restart: the state machine loads its stored state and replays the rest of the raft log.
    let mut machine = FederationMachine::restore(founded().records().map(Ok)).unwrap();
    server(&mut machine, 2);
    server(&mut machine, 3);
    let mut ledger = HistoryLedger::new(ServerId(1), Some(mark(2)));
    assert_eq!(ledger_output(&mut ledger, &machine).0, ["1.3 server-moved"]);
    let machine = FederationMachine::restore(machine.records().map(Ok)).unwrap();
    let mut ledger = HistoryLedger::new(ServerId(1), Some(mark(2)));
    let (entries, written) = ledger_output(&mut ledger, &machine);
    assert_eq!(entries, ["1.3 gap"]);
    assert_eq!(written.unwrap().complete_since, Millis(1_003));
}

#[test]
fn a_snapshot_leaves_a_gap_that_is_named() {
    let (mut machine, mut ledger) = (founded(), HistoryLedger::new(ServerId(1), None));
    ledger_output(&mut ledger, &machine);
    server(&mut machine, 9);
    let installed = FederationMachine::restore(machine.records().map(Ok)).unwrap();
    ledger.take(installed.notes().take());
    let (entries, _) = ledger.lines(true).unwrap();
    let what = "what changed after revision 1.1 (1970-01-01T00:00:01.001Z) is missing here: this server was so far behind that \
                it was sent the whole state";
    assert_eq!((entries[0].code.as_str(), entries[0].what.as_str()), (GAP_CODE, what));
}

#[test]
fn dropped_notes_are_counted() {
    let (machine, mut ledger) = (founded(), HistoryLedger::new(ServerId(1), None));
    let notes = NoteQueue::new(State::empty());
    let (mut before, mut after) = (State::empty(), machine.state.clone());
    let trust_domain = TrustDomain::parse("fed").unwrap();
    let action =
        Action::Found { federation: FederationId([1; 16]), trust_domain, limits: CatalogLimits::default() };
    let command = Command { min_version: 1, at: Millis(1), principal: None, action };
    before.meta.revision = at(1, 0);
    // Each command makes one change, and so counts as two towards the history queue's limit: one for the command and one for
    // the change.
    for index in 1..=20_000 {
        after.meta.revision = at(1, index);
        notes.note(&before, &command, &after, &sealane_core::apply::events::StateEvents::default());
    }
    let drained = notes.take();
    let (retained, missed) = (drained.notes.len() as u64, drained.missed.unwrap());
    assert_eq!((retained + missed.commands, missed.to), (20_000, at(1, 20_000)));
    ledger.take(drained);
    let (entries, written) = ledger.lines(false).unwrap();
    assert_eq!((entries.len() as u64, entries.last().unwrap().code.as_str()), (retained + 1, GAP_CODE));
    assert_eq!(written.revision, at(1, 20_000));
}

#[test]
fn outage_and_recovery_are_recorded_immediately_unless_flapping() {
    let (machine, mut ledger) = (founded(), HistoryLedger::new(ServerId(1), None));
    ledger_output(&mut ledger, &machine);
    let (mut index, mut before) = (1, 1);
    let mut lines = |counts: &[u32], is_time: bool| {
        let note = |&ready: &u32| {
            let (service, cluster) = ("shop/cart".parse().unwrap(), "west".parse().unwrap());
            let availability_changed = (before == 0) != (ready == 0);
            let change = EndpointChange {
                service,
                cluster,
                added: 0,
                removed: 0,
                changed: 1,
                ready,
                all: 2,
                availability_changed,
            };
            (index, before) = (index + 1, ready);
            let changes = CommandChanges { endpoints: vec![change], ..CommandChanges::default() };
            CommandNote { revision: at(1, index), at: Millis(1_000 + index), changes }
        };
        ledger.take(DrainedNotes { begun: None, notes: counts.iter().map(note).collect(), missed: None });
        let entries = ledger.lines(is_time).map(|(entries, _)| entries).unwrap_or_default();
        entries.iter().map(|entry| entry.what.rsplit_once(": ").unwrap().1.to_owned()).collect::<Vec<_>>()
    };
    assert!(lines(&[2, 1], false).is_empty());
    let outage =
        ["2 changed; 1 of 2 are ready", "1 changed; 0 of 2 are ready", "1 changed; 1 of 2 are ready"];
    assert_eq!(lines(&[0, 1], false), outage);
    assert_eq!(lines(&[0, 1, 0, 1, 0, 1, 0, 1], false).len(), 4);
    assert_eq!(lines(&[], true), ["4 changed; 1 of 2 are ready"]);
    assert_eq!(lines(&[0], false).len(), 1, "another minute");
}

fn written(directory: &Path, range: std::ops::RangeInclusive<u64>) -> HistorySegments {
    let (mut segments, _) = HistorySegments::open(directory).unwrap();
    for n in range {
        segments.append(&[entry(n)], mark(n)).unwrap();
    }
    segments
}

#[test]
fn what_was_written_is_read_again() {
    let directory = tempfile::tempdir().unwrap();
    drop(written(directory.path(), 1..=3));
    let segments = written(directory.path(), 4..=5);
    let (entries, more) = read(directory.path(), &segments.all(), &all());
    assert_eq!((entries, more), ((1..=5).map(entry).collect(), false));
    let query = HistoryQuery { cluster: Some("c2".parse().unwrap()), ..all() };
    assert_eq!(read(directory.path(), &segments.all(), &query), (vec![entry(2)], false));
    let query = HistoryQuery { since: Millis(1_002), limit: 2, ..all() };
    assert_eq!(read(directory.path(), &segments.all(), &query), (vec![entry(4), entry(5)], true));
}

#[test]
fn latest_observations_are_cached_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let lost = |n| HistoryLogEntry { code: "server-lost".to_owned(), ..entry(n) };
    let mut segments = written(directory.path(), 1..=2);
    segments.append(&(3..=1_010).map(lost).collect::<Vec<_>>(), mark(2)).unwrap();
    let latest = Vec::from_iter((11..=1_010).map(lost).map(Arc::new));
    assert_eq!(*segments.observed(), latest);
    assert_eq!(*HistorySegments::open(directory.path()).unwrap().0.observed(), latest);

    let snapshot = segments.observed();
    segments.append(&[lost(1_011)], mark(2)).unwrap();
    assert!(Arc::ptr_eq(&snapshot[1], &segments.observed()[0]), "an append has copied the entries");
}

#[test]
fn a_damaged_end_is_cut_off_and_the_rest_stays() {
    let directory = tempfile::tempdir().unwrap();
    drop(written(directory.path(), 1..=3));
    let file = fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&file).unwrap();
    // Truncate the history file in the middle of its last line, the watermark that records the revision reached.
    fs::write(&file, &bytes[..bytes.len() - 5]).unwrap();
    let (mut segments, last_mark) = HistorySegments::open(directory.path()).unwrap();
    assert_eq!(last_mark, Some(mark(2)));
    segments.append(&[entry(4)], mark(4)).unwrap();
    let (entries, _) = read(directory.path(), &segments.all(), &all());
    assert_eq!(entries, [1, 2, 3, 4].map(entry));
}

#[test]
fn old_files_are_deleted() {
    const DAY: u64 = 86_400_000;
    let directory = tempfile::tempdir().unwrap();
    let (mut segments, _) = HistorySegments::open(directory.path()).unwrap();
    let day = |n: u64| Millis(n * DAY + n);
    for n in 1..=20 {
        let mark = HistoryWatermark { revision: at(1, n), at: day(n), complete_since: day(1) };
        segments.append(&[HistoryLogEntry { at: day(n).0, ..entry(n) }], mark).unwrap();
    }
    let mark = HistoryWatermark { revision: at(1, 20), at: day(20), complete_since: day(1) };
    let (complete, cutoff) = segments.since(mark);
    assert_eq!(cutoff, Millis(day(20).0 - 7 * DAY));
    assert_eq!(complete, cutoff);
    assert!(fs::read_dir(directory.path()).unwrap().count() <= 9);
}

#[test]
fn a_file_of_a_newer_version_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let newer = directory.path().join("0000000007.history");
    fs::write(&newer, "sealane-history 2 5\nwhatever\n").unwrap();
    let segments = written(directory.path(), 1..=1);
    assert_eq!(read(directory.path(), &segments.all(), &all()).0, [entry(1)]);
    assert_eq!(fs::read_to_string(&newer).unwrap(), "sealane-history 2 5\nwhatever\n");
}

#[test]
fn write_errors_pause_only_the_history_and_lose_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("history");
    // Put a file where the history directory should be, so that writes fail.
    fs::write(&home, "").unwrap();
    let history = ChangeHistory::new(home.clone());
    let mut keeper = super::recorder::HistoryWriter::new(ServerId(1), history.clone());
    let machine = founded();
    keeper.round(&machine, true, false);
    assert_eq!(history.complete_since(), None);
    fs::remove_file(&home).unwrap();
    keeper.round(&machine, true, true);
    let codes: Vec<String> = history.read(&all()).entries.into_iter().map(|entry| entry.code).collect();
    assert_eq!(codes, ["federation-created"]);
}
