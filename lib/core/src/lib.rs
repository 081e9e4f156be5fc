//! Sealane's domain logic, without I/O: state, commands, views and all decisions.
//!
//! - `name`, `identity`, `time`: validated names, ids and SPIFFE IDs, timestamps and durations.
//! - `net`: CIDR ranges, the ports of proxies, and the SNI names that they send.
//! - `kind`: the table of Kubernetes kinds.
//! - `labels`, `node_mode`: Kubernetes labels, annotations and names that the agent and the CLI share.
//! - `model`: services, endpoints, gateways and trust bundles.
//! - `state`, `command`, `reply`, `apply`: the replicated state, and how a command changes it; `state::endpoint_set` and
//!   `state::shards` keep a large state small and indexed.
//! - `view`, `compute`: views and their explanations (`compute::report`); withdrawal of a cluster (`compute::liveness`);
//!   which parts of which views a command can change (`compute::incremental`).
//! - `diagnostics`: agents' summaries of connections, requests and proxies, and invariant checks; none of it affects a
//!   view.
//! - `text`: escapes untrusted text for terminals, logs and conditions; decodes users' files; removes credentials from
//!   URLs.
//!
//! Invariant: no clock, no randomness, no async, no serialisation. Time, IDs and evidence enter as fields of a
//! [`command::Command`]. Every replica therefore computes the same result, and a test can replay any history.

pub mod apply;
pub mod command;
pub mod compute;
pub mod diagnostics;
pub mod identity;
pub mod intern;
pub mod kind;
pub mod labels;
pub mod model;
pub mod name;
pub mod net;
pub mod node_mode;
pub mod reply;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;
pub mod time;
pub mod view;

/// Exports the property test checks to the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Checks the parsing of a TLS server name (SNI).
    pub fn server_name(bytes: &[u8]) {
        crate::net::sni::check(&String::from_utf8_lossy(bytes));
    }
}
