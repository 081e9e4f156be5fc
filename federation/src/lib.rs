//! The federation server: a raft-replicated store of catalogs, and the streams that serve it.
//!
//! - [`sealane_federation_consensus`] replicates one state machine over several servers; its `store` is what rests on the disk.
//! - [`replication::state_machine`] is that state machine: the domain's `State`, as bytes.
//! - [`replication::writer`] is the way of every write, [`publish`] the way of every view, [`lease`] the clusters' proof of life.
//! - [`summaries`] is what agents say of their clusters, and how the servers fare: in memory only.
//! - [`rpc`] answers agents, administrators and other servers; [`rest`] answers people and their programs.
//! - [`history`] is what changed, when, and by whom.
//! - [`sealane_federation_ui`] shows people the same as pages, and [`web`] serves both to teams that sign in.
//! - [`backup`] is everything that was agreed on, in one signed file.
//! - [`app`] wires it all together, and is the only place that does.

pub mod app;
pub mod args;
pub mod backup;
pub mod context;
pub mod history;
pub mod identity;
pub mod lease;
pub mod metrics;
pub mod publish;
pub mod replication;
pub mod rest;
pub mod rpc;
pub mod summaries;
pub mod web;

pub use app::run;
pub use args::Args;
