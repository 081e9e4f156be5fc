//! The pure domain of Sealane: state, commands, views and every decision, without I/O.
//!
//! Law: no clock, no randomness, no async, no serialisation. Time, ids and evidence enter as fields of a
//! [`command::Command`]. Every replica therefore computes the same thing, and a test can replay any history.

pub mod apply;
pub mod check;
pub mod cidr;
pub mod command;
pub mod compute;
pub mod endpoint;
pub mod events;
pub mod history;
pub mod identity;
pub mod incremental;
pub mod labels;
pub mod liveness;
pub mod name;
pub mod problem;
pub mod reach;
pub mod report;
pub mod service;
pub mod sni;
pub mod state;
pub mod summary;
#[cfg(test)]
mod testing;
pub mod text;
pub mod time;
pub mod trust;
pub mod view;
pub mod what_if;

/// The checks of the property tests, for the fuzz targets in `tests/fuzz`.
#[cfg(fuzzing)]
pub mod fuzz {
    /// A server name.
    pub fn server_name(bytes: &[u8]) {
        crate::sni::check(&String::from_utf8_lossy(bytes));
    }
}
