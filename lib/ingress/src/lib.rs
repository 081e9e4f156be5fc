//! What an ingress proxy serves, and how it finds the listener and the rule for a request.
//!
//! The agent computes the [`config`]. The proxy and `sealane explain` both decide with a [`router`].
//!
//! Invariant: no I/O, clock or randomness.

pub mod config;
pub mod forwarded;
pub mod path;
mod reachable_rules;
pub mod request;
pub mod router;
pub mod settings;

pub use sealane_route::hostname;
