//! Creates the storage of a federation that starts from an existing state: a backup, or one surviving disk.
//!
//! The marker is written last, and storage without a marker is never opened.

use crate::open::{OpenReplicaError, ReplicaConfig, StorageLayout, StorageSeed, create_storage_files};
use crate::state_machine::StateMachine;
use crate::store::log::LogPosition;
use crate::store::marker::StorageMarker;
use crate::store::snapshot::SnapshotFileHeader;
use raft::eraftpb::{HardState, SnapshotMetadata};

/// The first raft term of the restored server's new log. No other server shares that log.
const INITIAL_TERM: u64 = 1;

/// Writes the state machine into the empty `config.dir`, as if server `config.id` alone had committed everything up to
/// `index`.
///
/// # Errors
/// Fails if the directory is in use or cannot be written.
pub fn create_restored_storage<M: StateMachine>(
    config: &ReplicaConfig,
    machine: &M,
    index: u64,
) -> Result<(), OpenReplicaError> {
    let layout = StorageLayout { dir: config.dir.clone() };
    let _lock = layout.lock()?;
    write_single_voter_storage(
        &layout,
        config,
        machine,
        LogPosition { index, term: INITIAL_TERM },
        INITIAL_TERM,
    )
}

/// Writes single-voter storage at position `last` into the empty directory `at`. `newest` is the highest term that any
/// server may have seen.
pub(super) fn write_single_voter_storage<M: StateMachine>(
    at: &StorageLayout,
    config: &ReplicaConfig,
    machine: &M,
    last: LogPosition,
    newest: u64,
) -> Result<(), OpenReplicaError> {
    let mut metadata = SnapshotMetadata::default();
    (metadata.index, metadata.term) = (last.index, last.term);
    metadata.mut_conf_state().set_voters(vec![config.id.0]);
    let header =
        SnapshotFileHeader { metadata, min_version: machine.min_version(), federation: config.federation };
    let mut hard_state = HardState::default();
    (hard_state.term, hard_state.commit) = (newest, last.index);
    let seed = StorageSeed { header: &header, hard_state: &hard_state, records: machine.records() };
    drop(create_storage_files(at, config.wal, seed)?);
    Ok(StorageMarker { federation: config.federation, server: config.id, storage: rand::random() }
        .store(&at.dir)?)
}
