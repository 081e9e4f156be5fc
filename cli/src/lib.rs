//! The operator CLI: commands, installation, backups, and the controller that runs next to a server on Kubernetes.
//!
//! Invariant: the CLI shows what the servers respond, and makes changes only through their admin API. It decides nothing
//! about the federation itself. Of the server, agent and proxy, it contains only the entry points.

// The print macros panic on a closed pipe. `sealane_client::output` does not.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod access_review;
pub mod args;
pub mod backup;
pub mod commands;
pub mod completion;
pub mod controller;
pub mod convert;
pub mod dispatch;
pub mod dns;
pub mod federation_root;
pub mod install;
pub mod k8s;
mod manifest_input;
pub mod options;
mod output_file;
mod transcode;
pub mod uninstall;
pub mod validate;
