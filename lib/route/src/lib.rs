//! Gateway API routes and TrafficPolicies, from the user's object to the decision for one request.
//!
//! [`object`] parses each object. [`compile`] merges the objects of one Service or import into a [`table::Routing`].
//! [`matcher`] finds the rule for a request. The agent compiles, and the proxy matches.
//!
//! - `access`: the one model of access rules: the `AccessTable` of a pod decides about its connections and requests, with
//!   deny, token and authorizer rules (ADR 44).
//! - `egress`: the `EgressTable` of a pod decides about its connections to addresses outside the cluster.
//! - `spec`: the one type for the `spec` of an AccessPolicy, and that of an EgressPolicy, for readers and writers.
//! - `redact`: hides the secret values of a `spec`, and describes the difference between two versions.
//! - `findings`, `describe`: find shadowed rules, unusable backends and settings without effect in a compiled table;
//!   describe objects in words.
//! - `priority`: divides traffic between clusters by priority, weight and spill-over.
//! - `drain`: decides which calls the drain of a cluster moves, and where to.
//! - `local_name`: merges a local Service with its import, for `sealane.dev/local-name: clusterset`.
//!
//! Invariant: no I/O, clock or randomness.

pub mod access;
pub mod compile;
pub mod describe;
pub mod drain;
pub mod duration;
pub mod egress;
pub mod filter;
pub mod findings;
pub mod hostname;
pub mod kind;
pub mod limits;
pub mod local_name;
pub mod matcher;
pub mod matches;
pub mod object;
pub mod policy;
pub mod port_range;
pub mod priority;
pub mod redact;
pub mod rule_policy;
pub mod spec;
pub mod table;
pub mod validation;

#[cfg(test)]
mod tests;
