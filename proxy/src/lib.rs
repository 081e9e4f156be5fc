//! The proxy: one data plane in three roles, mTLS from end to end.
//!
//! Law: plain text never leaves the host; nothing is decided by what a peer claims, only by what its certificate
//! proves; the configuration in use changes at once and drops no connection (but those of a removed cluster, those that an
//! access policy refuses, and after a while those that it would not let in any more). What decides (`route`, `pick`,
//! `authorize`) is pure; what acts is the life of a connection, written down in `role`.

mod admin;
mod alive;
mod answers;
mod app;
pub mod args;
mod authorize;
mod balance;
mod blame;
mod connections;
mod detect;
mod discover;
mod drain;
mod experience;
mod gate;
mod identity;
mod listen;
mod low_water;
mod on_call;
mod origins;
mod pick;
mod probe;
mod rights;
mod role;
mod route;
mod session;
mod snapshot;
mod splice;
mod tcp;
mod telemetry;
mod tls;
mod way;
mod wire;

pub use app::run;
pub use args::Args;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// The first bytes of a connection.
    pub fn client_hello(bytes: &[u8]) {
        crate::tls::hello::check::check(bytes);
    }

    /// What a load balancer says first.
    pub fn proxy_header(bytes: &[u8]) {
        crate::listen::proxied::check::check(bytes);
    }

    /// The frames of a session.
    pub fn session_frames(bytes: &[u8]) {
        crate::session::frames::check::check(bytes);
    }
}
