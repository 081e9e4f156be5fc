//! The replicated state on top of raft: the state machine, the write path, and the channels to other servers.

pub(crate) mod change_queue;
pub(crate) mod forward;
pub(crate) mod memory_limit;
pub mod peers;
mod revocation;
pub mod state_machine;
pub mod writer;
