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
    use crate::dns::{Zone, check::check};

    /// A packet for the name server, before it knows its zone and when no service is imported.
    pub fn dns_request(bytes: &[u8]) {
        check(None, bytes);
        check(Some(&Zone::new(std::sync::Arc::default(), &[])), bytes);
    }
}
