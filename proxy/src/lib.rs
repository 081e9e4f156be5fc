//! The proxy: the data plane for sidecars, gateways and ingresses, with end-to-end mTLS.
//!
//! Invariants: plaintext never leaves the host. Decisions rely on what a peer's certificate proves, never on what it
//! claims. A config change applies atomically and drops no connection, except those of a removed cluster, those that an
//! access policy denies, and after a delay those that are no longer authorized. Routing, load balancing and
//! authorization are pure functions; `outbound`, `inbound` and `role` run each connection.

mod app;
mod authz;
mod balance;
mod config;
mod context;
mod control;
mod dns;
mod enforce;
mod grpc_health;
mod identity;
mod inbound;
mod ingress;
mod io;
mod listen;
mod outbound;
mod role;
mod session;
mod supervisor;
mod telemetry;
mod timeouts;
mod tls;
mod workload_api;

pub use app::args::Args;
pub use app::run;
pub use telemetry::requests::sample_edge_metrics;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Parses a TLS ClientHello.
    pub fn client_hello(bytes: &[u8]) {
        crate::tls::client_hello::check::check(bytes);
    }

    /// Parses the CONNECT request to an exit, and its response.
    pub fn exit_connect(bytes: &[u8]) {
        crate::session::exit_connect::check::check(bytes);
    }

    /// Parses a PROXY protocol header.
    pub fn proxy_header(bytes: &[u8]) {
        crate::listen::proxy_protocol::check::check(bytes);
    }

    /// Parses the frames of a session.
    pub fn session_frames(bytes: &[u8]) {
        crate::session::frames::check::check(bytes);
    }
}
