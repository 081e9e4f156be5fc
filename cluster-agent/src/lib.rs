//! The cluster agent: exports the catalog of its cluster, receives its view, serves its proxies.
//!
//! The decision logic is pure: the index, the catalog, the proxy configuration, the desired objects and their diffs,
//! lane health, and the state machines of the uplink and the view. Most of it is in [`sealane_agent_model`]. Loops
//! around it do the I/O, and `app` wires them together. The agent always dials the federation servers, never the
//! reverse. While they are unreachable it keeps serving the last view, even across restarts.

mod app;
pub mod args;
mod config_findings;
pub mod connection_stats;
pub mod dns;
mod foreign_bundles;
pub mod health;
mod ingress_findings;
mod node_mode;
pub mod proxy_api;
pub mod route_queries;
pub mod status;
#[cfg(test)]
mod test_wait;
pub mod token_keys;
pub mod uplink;

pub use app::run;
pub use args::Args;
pub use sealane_agent_identity::roots_config_map;
pub use sealane_agent_inject::preview as injection_preview;
pub use sealane_agent_source::manifests::validate;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    use crate::dns::{DnsZone, check::check};

    /// Checks a DNS packet against a server without a zone, and against one with an empty zone.
    pub fn dns_request(bytes: &[u8]) {
        check(None, bytes);
        check(Some(&DnsZone::new(std::sync::Arc::default(), &[])), bytes);
    }
}
