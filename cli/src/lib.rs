//! The operator CLI: commands, installation, backups, and the controller that runs next to a server on Kubernetes.
//!
//! - `args`, `dispatch`, `completion`: the command line, and shell completion.
//! - `allocator`: the program's global allocator.
//! - `needs_linux`: on macOS, replaces the proxies and the demo with a message.
//! - `commands`: the user commands, one per file.
//! - `install`, `uninstall`, `k8s`: install Sealane with the charts that are built into the program, and remove it; access
//!   to clusters.
//! - `validate`: checks files offline, with the parsers of the agent's `manifests` source.
//! - `convert`: reads the files for `cli/convert`, and prints its result.
//! - `controller`: bootstraps a server's pod, and runs the reconciler beside the server.
//! - `federation_root`: replaces the federation's root in a server's directory or its Secret, and moves agents to it.
//! - `backup`: writes backups to files and buckets, and restores them.
//! - `dns`: configures a cluster's DNS server: `dns::plan` is a function of what it finds, and `dns::delegation` edits a
//!   Corefile without touching the rest of the text.
//!
//! Invariant: the CLI shows what the servers respond, and makes changes only through their admin API. It decides nothing
//! about the federation itself. Of the server, agent and proxy, it contains only the entry points.

// The print macros panic on a closed pipe. `sealane_client::output` does not.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod access_review;
pub mod allocator;
pub mod args;
pub mod backup;
pub mod commands;
pub mod completion;
pub mod controller;
pub mod convert;
pub mod dispatch;
pub mod dns;
pub mod federation_root;
mod http_resolver;
pub mod install;
pub mod k8s;
mod manifest_input;
#[cfg(any(test, not(target_os = "linux")))]
pub mod needs_linux;
pub mod options;
mod output_file;
mod transcode;
pub mod uninstall;
pub mod validate;
mod version_check;
