//! The proxy: the data plane for sidecars and gateways, with end-to-end mTLS.
//!
//! Law: plain text never leaves the host; nothing is decided by what a peer claims, only by what its certificate
//! proves; the configuration in use changes at once and drops no connection (but those of a removed cluster, those that an
//! access policy refuses, and after a while those that it would not let in any more). What decides (`inbound::route`,
//! `balance::picker`, `authz`) is pure; what acts is the life of a connection, written down in `outbound`, `inbound` and `role`.

mod app;
mod authz;
mod balance;
mod config;
mod context;
mod control;
mod identity;
mod inbound;
mod io;
mod listen;
mod outbound;
mod role;
mod session;
mod telemetry;
mod timeouts;
mod tls;

pub use app::args::Args;
pub use app::run;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// Parses a TLS ClientHello.
    pub fn client_hello(bytes: &[u8]) {
        crate::tls::client_hello::check::check(bytes);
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
