//! The cluster agent: exports the catalog of its cluster, receives its view, serves its proxies.
//!
//! What decides is pure (`index`, `catalog`, `proxy_config`, `desired`, the diffs of `sink`, `lanes`, the state machines of
//! `uplink` and `view`); what acts is in loops around it, wired in `app`. The agent dials the store and never the other way round,
//! and with the store away it goes on from the last view, restarts included.

mod app;
pub mod args;
pub mod connection_stats;
pub mod dns;
pub mod health;
pub mod proxy_api;
pub mod status;
pub mod uplink;

pub use app::run;
pub use args::Args;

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
