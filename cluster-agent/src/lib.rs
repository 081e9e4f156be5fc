//! The cluster agent: exports the catalog of its cluster, receives its view, serves its proxies.
//!
//! What decides is pure (`index`, `catalog`, `config`, `desired`, the diffs of `sink`, `lanes`, the state machines of
//! `uplink` and `view`); what acts is in loops around it, wired in `app`. The agent dials the store and never the other way round,
//! and with the store away it goes on from the last view, restarts included.

mod monotonic;
pub mod gateway_state;
pub mod addresses;
pub mod admin;
pub mod answers;
mod app;
pub mod args;
pub mod backoff;
pub mod ca;
pub mod catalog;
pub mod certificate;
pub mod config;
pub mod desired;
pub mod dns;
pub mod doors;
pub mod enroll;
pub mod experience;
pub mod expiry;
pub mod few;
pub mod former_gateway;
pub mod gateways;
pub mod identity;
pub mod index;
pub mod inject;
pub mod instant;
pub mod kubernetes;
pub mod lanes;
pub mod lease;
pub mod map;
pub mod metrics;
pub mod news;
pub mod object;
pub mod ours;
pub mod reach;
pub mod reports;
pub mod roots_map;
mod service_ranges;
pub mod sink;
pub mod source;
pub mod state;
pub mod status;
pub mod store;
pub mod uplink;
pub mod vault;
pub mod view;
pub mod waiting;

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
