//! Raft consensus: one state machine replicated on several servers.
//!
//! - [`replica`] is the public API: propose, read, watch, membership. The server replicates its state through it.
//! - [`node`] is the step machine over raft, without I/O, clock or randomness: inputs in, one ordered list of effects out.
//!   The driver and the simulator execute the effects through the same [`node::run`].
//! - [`driver`] is the raft loop, on its own thread. Its header states the ordering invariant.
//! - [`transport`] sends messages to peers and may lose them.
//! - [`wire`] converts raft's messages to ours and back. Raft's types appear only here and in the log store.
//! - `store`: the data on disk: `store::log` is the source of truth, `store::snapshot` files replace the deleted part of
//!   the log, and `store::image` (sled) only speeds up the restart of a small state, and may be deleted.
//! - `open`, `restore`, `recover`: start from existing storage, from a backup, or from one surviving disk.
//! - `sim`, `fault_injection`: the interface of the simulator, and the deliberate defects that it must catch.

pub mod error;
pub mod open;
pub mod recover;
pub mod replica;
pub mod restore;
#[doc(hidden)]
pub mod sim;
pub mod state_machine;
pub mod status;
pub mod store;
pub mod transport;

mod driver;
mod fault_injection;
mod inbox;
mod node;
mod wire;

pub use node::NodeConfig;
pub use store::log::wal::WalConfig;

/// Exports the property test checks to the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Fuzzes the parsing of a log segment or of a frame's payload.
    pub fn log_frame(bytes: &[u8]) {
        crate::store::log::frame::invariants::check(bytes);
    }

    /// Fuzzes the parsing of a snapshot, a backup or their records.
    pub fn record_stream(bytes: &[u8]) {
        crate::store::record_stream::invariants::check(bytes);
    }

    /// Fuzzes the parsing of a raft message from another server.
    pub fn raft_message(bytes: &[u8]) {
        crate::wire::invariants::check(bytes);
    }
}
