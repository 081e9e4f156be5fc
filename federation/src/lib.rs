//! The federation server: a raft-replicated store of catalogs, and the streams that serve it.
//!
//! - [`consensus`] replicates one state machine over several servers; [`store`] is what rests on the disk.
//! - [`replication::state_machine`] is that state machine: the domain's `State`, as bytes.
//! - [`replication::writer`] is the way of every write, [`publish`] the way of every view, [`lease`] the clusters' proof of life.
//! - [`summaries`] is what agents say of their clusters, and how the servers fare: in memory only.
//! - [`rpc`] answers agents, administrators and other servers; [`rest`] answers people and their programs.
//! - [`history`] is what changed, when, and by whom.
//! - `ui` shows people the same as pages, and [`web`] serves both to teams that sign in.
//! - [`backup`] is everything that was agreed on, in one signed file.
//! - [`app`] wires it all together, and is the only place that does.

mod ui;

pub mod app;
pub mod args;
pub mod backup;
pub mod consensus;
pub mod context;
pub mod history;
pub mod identity;
pub mod lease;
pub mod metrics;
pub mod publish;
pub mod replication;
pub mod rest;
pub mod rpc;
pub mod store;
pub mod summaries;
pub mod web;

pub use app::run;
pub use args::Args;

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
        crate::consensus::wire::invariants::check(bytes);
    }
}
