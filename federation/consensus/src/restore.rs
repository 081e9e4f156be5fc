//! Creates the storage of a federation that starts from an existing state: a backup, or one surviving disk.
//!
//! The marker is written last, and storage without a marker is never opened.

use crate::open::{Config, Layout, OpenError, Seed, lay_out};
use crate::state_machine::StateMachine;
use crate::store::log::Position;
use crate::store::marker::Marker;
use crate::store::snapshot::Header;
use raft::eraftpb::{HardState, SnapshotMetadata};

/// The first term of the new log, which no other server shares.
const TERM: u64 = 1;

/// Writes this machine into the empty `config.dir`, as if `config.id` alone had committed everything up to `index`.
///
/// # Errors
/// Fails if the directory is in use or cannot be written.
pub fn begin_with<M: StateMachine>(config: &Config, machine: &M, index: u64) -> Result<(), OpenError> {
    let layout = Layout { dir: config.dir.clone() };
    let _lock = layout.lock()?;
    lay_down(&layout, config, machine, Position { index, term: TERM }, TERM)
}

/// Writes single-voter storage at position `last` into the empty directory `at`. `newest` is the highest term that any
/// server may have seen.
pub(super) fn lay_down<M: StateMachine>(
    at: &Layout,
    config: &Config,
    machine: &M,
    last: Position,
    newest: u64,
) -> Result<(), OpenError> {
    let mut metadata = SnapshotMetadata::default();
    (metadata.index, metadata.term) = (last.index, last.term);
    metadata.mut_conf_state().set_voters(vec![config.id.0]);
    let header = Header { metadata, min_version: machine.min_version(), federation: config.federation };
    let mut hard_state = HardState::default();
    (hard_state.term, hard_state.commit) = (newest, last.index);
    let seed = Seed { header: &header, hard_state: &hard_state, records: machine.records() };
    drop(lay_out(at, config.wal, seed)?);
    Ok(Marker { federation: config.federation, server: config.id, storage: rand::random() }.store(&at.dir)?)
}
