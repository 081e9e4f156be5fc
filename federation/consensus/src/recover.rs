//! Recovers a federation from one surviving disk.
//!
//! This is the last resort when a majority is lost for good or the remaining servers refuse to start. Recovery keeps the
//! restart image or the newest intact snapshot, whichever is later. It also keeps every entry after that, committed or not,
//! because any may have been acknowledged. Entries after log damage and commands that no server can apply are lost, and the
//! report lists them. The old files move to `before-recovery-<n>`.
//!
//! Invariant: all new files are complete and synced in `recovered` before any old file moves, so running recovery again
//! finishes an interrupted one.

use crate::driver::{FileSnapshotStore, restore};
use crate::open::{OpenReplicaError, ReplicaConfig, StorageLayout, io_error};
use crate::restore::write_single_voter_storage;
use crate::state_machine::{FatalReplicaError, KeyValueRecord, StateMachine};
use crate::store::durable;
use crate::store::image::{RestartImageError, RestartImageStore, SledRestartImage};
use crate::store::log::wal::{SalvagedLog, Wal};
use crate::store::log::{LogPosition, RaftLogError};
use crate::store::marker::StorageMarker;
use crate::store::snapshot;
use raft::eraftpb::{Entry, EntryType, HardState, SnapshotMetadata};
use sealane_runtime::file::parent;
use sealane_trust::clock;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

const RECOVERY_STAGING_DIR: &str = "recovered";
const STORAGE_PARTS: [&str; 4] = ["marker", "log", "snapshots", "state"];

/// The outcome of a recovery: the data kept and the data lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The log index of the newest intact state (restart image or snapshot), from which recovery replayed the log.
    pub base_index: u64,
    /// The index of the last log entry that was kept.
    pub last: u64,
    /// Descriptions of the damaged data that was skipped.
    pub damage: Vec<String>,
    /// The commands that no server can apply, and that were left out.
    pub skipped: Vec<SkippedCommand>,
    /// The directory that the old files were moved to.
    pub kept_in: PathBuf,
}

/// A command that recovery skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedCommand {
    /// The log index of the skipped command.
    pub index: u64,
    /// A description of the command.
    pub what: String,
    /// The reason why the command cannot be applied.
    pub why: String,
}

/// Makes `config.id` the only voter of the federation, with everything that can be read in `config.dir`.
///
/// The marker need not be readable, because the ids come from `config`. An unused server id is safest: surviving servers of
/// the old federation then cannot mistake this server for their peer.
pub fn force_new_cluster<M: StateMachine>(
    config: &ReplicaConfig,
) -> Result<RecoveryReport, OpenReplicaError> {
    let layout = StorageLayout { dir: config.dir.clone() };
    let _lock = layout.lock()?;
    let new = StorageLayout { dir: config.dir.join(RECOVERY_STAGING_DIR) };
    let (damage, skipped) = (Vec::new(), Vec::new());
    let mut report = RecoveryReport { base_index: 0, last: 0, damage, skipped, kept_in: PathBuf::new() };
    // Recovery writes the marker file last in the staging directory, and writes the `number` file before it swaps the files
    // into place. So either file proves that staging is complete.
    let complete = StorageMarker::load(&new.dir).ok().flatten().is_some() || new.dir.join("number").exists();
    if !complete {
        if new.dir.exists() {
            fs::remove_dir_all(&new.dir).map_err(io_error("remove", &new.dir))?;
        }
        rebuild::<M>(&layout, &new, config, &mut report)?;
    }
    report.kept_in = swap(&layout, &new)?;
    Ok(report)
}

fn rebuild<M: StateMachine>(
    old: &StorageLayout,
    new: &StorageLayout,
    config: &ReplicaConfig,
    report: &mut RecoveryReport,
) -> Result<(), OpenReplicaError> {
    let salvage = read_log(old, report)?;
    let (records, metadata) = newest_intact_state::<M>(old, config, report)?;
    let entries = entries_after_base(salvage.entries, &metadata);
    let (index, term) = entries.last().map_or((metadata.index, metadata.term), |e| (e.index, e.term));
    let last = LogPosition { index, term };
    (report.base_index, report.last) = (metadata.index, last.index);
    if report.base_index == 0 {
        return Err(OpenReplicaError::NoState { first: salvage.truncated.index + 1 });
    }
    let mut machine = M::restore(records.into_iter().map(Ok))?;
    report.skipped = apply_all(&mut machine, &entries, config.version)?;
    // Start the new revision generation (which tells clients that a recovery happened) only after the log replay, so that
    // old entries give the same results as before.
    machine.start_generation(clock::now());
    write_single_voter_storage(new, config, &machine, last, last.term.max(salvage.hard_state.term))
}

fn read_log(old: &StorageLayout, report: &mut RecoveryReport) -> Result<SalvagedLog, OpenReplicaError> {
    if !old.log().exists() {
        report.damage.push("the log is missing".to_owned());
        let (hard_state, truncated) = (HardState::default(), LogPosition::default());
        return Ok(SalvagedLog { hard_state, truncated, entries: Vec::new(), damage: None });
    }
    let salvage = match Wal::salvage(&old.log()) {
        Ok(salvage) => salvage,
        Err(error @ RaftLogError::Io { .. }) => return Err(error.into()),
        Err(error) => SalvagedLog {
            hard_state: HardState::default(),
            truncated: LogPosition::default(),
            entries: Vec::new(),
            damage: Some(error),
        },
    };
    report.damage.extend(salvage.damage.as_ref().map(ToString::to_string));
    Ok(salvage)
}

/// The newest intact state, from the restart image or a snapshot.
fn newest_intact_state<M: StateMachine>(
    old: &StorageLayout,
    config: &ReplicaConfig,
    report: &mut RecoveryReport,
) -> Result<(Vec<KeyValueRecord>, SnapshotMetadata), OpenReplicaError> {
    let mut best = (Vec::new(), SnapshotMetadata::default());
    if old.state().exists() {
        match SledRestartImage::open(&old.state()).and_then(|image| image.load(config.version)) {
            Ok(Some((metadata, records))) => best = (records, metadata),
            Ok(None) => {}
            Err(error @ RestartImageError::TooNew { .. }) => return Err(error.into()),
            Err(error) => report.damage.push(error.to_string()),
        }
    }
    let files = if old.snapshots().exists() { snapshot::list(&old.snapshots())? } else { Vec::new() };
    for file in files.iter().rev().take_while(|f| f.position.index > best.1.index) {
        match snapshot::verify(&file.path) {
            Ok(header) => {
                let files = FileSnapshotStore::new(&old.snapshots());
                let (machine, _) = restore::<M>(&files, header.position(), config.version)?;
                return Ok((machine.records().collect(), header.metadata));
            }
            Err(error) => report.damage.push(error.to_string()),
        }
    }
    Ok(best)
}

/// The log entries that continue from the restored state `base`. Membership changes are blanked, because this server will be
/// the only voter.
fn entries_after_base(entries: Vec<Entry>, base: &SnapshotMetadata) -> Vec<Entry> {
    let mut retained: Vec<Entry> = Vec::new();
    let later = entries.into_iter().skip_while(|e| e.index <= base.index);
    for (next, mut entry) in (base.index + 1..).zip(later) {
        if entry.index != next || entry.term < base.term {
            break;
        }
        if entry.get_entry_type() != EntryType::EntryNormal {
            entry.set_entry_type(EntryType::EntryNormal);
            entry.data = bytes::Bytes::new();
        }
        retained.push(entry);
    }
    retained
}

/// Applies the commands in the recovered log entries, and returns those that failed and were skipped. Aborts recovery at an
/// entry that needs a newer build, because that build may be able to apply it.
fn apply_all<M: StateMachine>(
    machine: &mut M,
    entries: &[Entry],
    version: u32,
) -> Result<Vec<SkippedCommand>, FatalReplicaError> {
    let mut skipped = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
        let needs = M::required_version(&entry.data);
        if needs > version {
            return Err(FatalReplicaError::new(format_args!(
                "entry {} of the log needs version {needs} of the command set, and this build has {version}: recover with \
                 a newer build",
                entry.index
            )));
        }
        let mut next = machine.clone();
        let apply = || next.apply(entry.index, entry.term, &entry.data).map(drop);
        let why = match catch_unwind(AssertUnwindSafe(apply)) {
            Ok(Ok(())) => {
                *machine = next;
                continue;
            }
            Ok(Err(fatal)) => fatal.what,
            Err(_) => "a bug in Sealane: please report it".to_owned(),
        };
        skipped.push(SkippedCommand { index: entry.index, what: M::describe(&entry.data), why });
    }
    Ok(skipped)
}

/// Moves the old storage files aside and the recovered ones into place. The marker file is moved out first and moved in
/// last.
fn swap(layout: &StorageLayout, new: &StorageLayout) -> Result<PathBuf, OpenReplicaError> {
    let kept_in = old_files_dir(layout, swap_number(layout, new)?);
    durable::create_dir(&kept_in).map_err(io_error("create", &kept_in))?;
    for part in STORAGE_PARTS {
        let (from, to) = (layout.dir.join(part), kept_in.join(part));
        // If the recovered file is no longer in the staging directory, an interrupted run already moved it into place. Do
        // not move it aside as an old file.
        let is_old = part == "state" || new.dir.join(part).exists();
        if is_old && from.exists() && !to.exists() {
            move_durably(&from, &to)?;
        }
    }
    for part in STORAGE_PARTS.into_iter().rev() {
        let from = new.dir.join(part);
        if from.exists() {
            move_durably(&from, &layout.dir.join(part))?;
        }
    }
    fs::remove_dir_all(&new.dir).map_err(io_error("remove", &new.dir))?;
    Ok(kept_in)
}

/// The number `n` in `before-recovery-<n>`, the directory that receives the old files. It is saved before anything moves, so
/// that a rerun uses the same directory.
fn swap_number(layout: &StorageLayout, new: &StorageLayout) -> Result<u32, OpenReplicaError> {
    let note = new.dir.join("number");
    if note.exists() {
        let text = fs::read_to_string(&note).map_err(io_error("read", &note))?;
        if let Ok(number) = text.trim().parse() {
            return Ok(number);
        }
    }
    let number = (1..).find(|n| !old_files_dir(layout, *n).exists()).unwrap_or(u32::MAX);
    durable::write_file(&note, number.to_string().as_bytes()).map_err(io_error("write", &note))?;
    Ok(number)
}

fn old_files_dir(layout: &StorageLayout, number: u32) -> PathBuf {
    layout.dir.join(format!("before-recovery-{number}"))
}

fn move_durably(from: &Path, to: &Path) -> Result<(), OpenReplicaError> {
    durable::rename(from, to).map_err(io_error("move", from))?;
    durable::sync_dir(parent(from)).map_err(io_error("sync", from))
}
