//! Consensus: one replicated state machine on several servers.
//!
//! - [`replica`] is the face: propose, read, watch, membership. Everything else in the crate talks to it alone.
//! - [`node`] is the step machine over raft, without I/O, clock or randomness: inputs in, one ordered list of effects
//!   out. The driver and the simulator carry the same effects out through the same [`node::run`].
//! - [`driver`] is the only loop, on a thread of its own; its header states the order law.
//! - [`transport`] carries messages to peers and may lose them.
//! - [`wire`] turns raft's messages into ours and back; raft's types go no further than here and `store::log`.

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

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// A segment of the log, or what a frame of it holds.
    pub fn log_frame(bytes: &[u8]) {
        crate::store::log::frame::invariants::check(bytes);
    }

    /// A snapshot or a backup, or the records in one.
    pub fn record_stream(bytes: &[u8]) {
        crate::store::record_stream::invariants::check(bytes);
    }

    /// A message of another server.
    pub fn raft_message(bytes: &[u8]) {
        crate::wire::invariants::check(bytes);
    }
}
