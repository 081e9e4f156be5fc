//! The federation server: a raft-replicated store of catalogs, and the streams that serve it.
//!
//! - [`sealane_federation_consensus`] replicates one state machine over several servers; its `store` module is the disk
//!   storage.
//! - [`replication::state_machine`] is that state machine: the domain's `State`, as bytes.
//! - [`replication::writer`] is the write path, [`publish`] computes and streams views, and [`lease`] tracks cluster
//!   liveness.
//! - [`admission`] bounds the work for agents that reconnect at the same time.
//! - [`summaries`] holds agent summaries and server health, in memory only.
//! - [`rpc`] serves agents, administrators and other servers; [`rest`] serves users and their programs.
//! - `permissions` decides which role may use each of their routes and RPCs.
//! - [`history`] records what changed, when, and by whom.
//! - [`sealane_federation_ui`] renders the web pages, and [`web`] serves pages and API to users who sign in.
//! - [`backup`] writes the replicated state to one signed file.
//! - [`sealane_federation_observed`] suggests and previews policies from the calls that `rest::observed` collects from the agents.
//! - `bundle_endpoint`, `https_listener`: serves the clusters' roots to foreign meshes; a listener with the user's own
//!   certificate.
//! - `identity`: the server's own keys (`identity::pki`), the federation's present and former roots
//!   (`identity::root_lineage`, ADR 35), and the keys of OIDC issuers (`identity::jwks`).
//! - [`app`] is the only module that wires them together.

pub mod admission;
pub mod app;
pub mod args;
pub mod backup;
pub mod bundle_endpoint;
pub mod context;
mod drain_expiry;
pub mod history;
mod https_listener;
pub mod identity;
pub mod lease;
pub mod metrics;
mod permissions;
pub mod publish;
pub mod replication;
pub mod rest;
pub mod rpc;
pub mod summaries;
pub mod web;

pub use app::run;
pub use args::Args;
