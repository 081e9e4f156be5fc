//! Sealane's domain logic, without I/O: state, commands, views and all decisions.
//!
//! Invariant: no clock, no randomness, no async, no serialisation. Time, IDs and evidence enter as fields of a
//! [`command::Command`]. Every replica therefore computes the same result, and a test can replay any history.

pub mod apply;
pub mod command;
pub mod compute;
pub mod diagnostics;
pub mod identity;
pub mod intern;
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
