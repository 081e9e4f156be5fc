//! What the servers conclude about a federation: its problems, its history, and the effect of a proposed change.
//!
//! Invariant: nothing here affects a view, and the rules of `sealane_core` hold: no I/O, clock or randomness. The reports
//! that agents and proxies send are in `sealane_core::diagnostics`, so that the proxy does not depend on this crate.

pub mod history;
pub mod problem;
pub mod what_if;
