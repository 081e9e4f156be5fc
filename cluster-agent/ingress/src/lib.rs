//! Translates Gateway API objects into the configuration of each Gateway's proxies, and into the objects' status.
//!
//! Invariant: no I/O, clock or randomness. A private key is only in the result of the Gateways that may use it.

pub mod inputs;
pub mod output;
