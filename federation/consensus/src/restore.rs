//! Making the storage of a federation that begins with a state from elsewhere: that of a backup, or of one surviving disk.
//!
//! What makes it a server's is written last: a storage without a marker is not opened.

use crate::open::{Config, Layout, OpenError, Seed, lay_out};
use crate::state_machine::StateMachine;
use crate::store::log::Position;
use crate::store::marker::Marker;
use crate::store::snapshot::Header;
use raft::eraftpb::{HardState, SnapshotMetadata};

/// The term in which the new log begins: nobody else has a part of it.
const TERM: u64 = 1;

/// Lays this machine down in the empty `config.dir`, as if `config.id` alone had agreed on all of it up to `index`.
///
/// # Errors
/// When the directory is in use or can not be written.
pub fn begin_with<M: StateMachine>(config: &Config, machine: &M, index: u64) -> Result<(), OpenError> {
    let layout = Layout { dir: config.dir.clone() };
    let _lock = layout.lock()?;
    lay_down(&layout, config, machine, Position { index, term: TERM }, TERM)
}

/// The same in another empty directory, up to an entry of a log. `newest` is the latest term that anybody may know.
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
