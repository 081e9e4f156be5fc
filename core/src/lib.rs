//! The pure domain of Sealane: state, commands, views and every decision, without I/O.
//!
//! Law: no clock, no randomness, no async, no serialisation. Time, ids and evidence enter as fields of a
//! [`command::Command`]. Every replica therefore computes the same thing, and a test can replay any history.

pub mod apply;
pub mod command;
pub mod compute;
pub mod diagnostics;
pub mod identity;
pub mod labels;
pub mod model;
pub mod name;
pub mod net;
pub mod reply;
pub mod state;
#[cfg(test)]
mod testing;
pub mod text;
pub mod time;
pub mod view;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// A server name.
    pub fn server_name(bytes: &[u8]) {
        crate::net::sni::check(&String::from_utf8_lossy(bytes));
    }
}
