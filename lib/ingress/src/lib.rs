//! What an ingress proxy serves, and how it finds the listener and the rule for a request.
//!
//! - [`config`], `settings`: the configuration of one Gateway's proxies, which the agent computes.
//! - [`router`]: finds the listener and the routes of a request. The proxy and `sealane explain` both decide
//!   with it.
//! - `route_policies`: finds the policies of routes that a request must satisfy.
//! - `request`, `path`: normalize the host name and the path.
//! - `peer_trust`, `forwarded`: which peers are believed; the client's address and scheme, and the headers that tell them to a backend.
//! - `reachable_rules`: finds the rules that no rule of higher precedence shadows.
//!
//! Invariant: no I/O, clock or randomness.

pub mod config;
pub mod forwarded;
pub mod path;
pub mod peer_trust;
mod reachable_rules;
pub mod request;
pub mod route_policies;
pub mod router;
pub mod settings;

pub use sealane_route::hostname;
