//! Gateway API routes and TrafficPolicies, from the user's object to the decision for one request.
//!
//! [`object`] parses each object. [`compile`] merges the objects of one Service or import into a [`table::Routing`].
//! [`matcher`] finds the rule for a request. The agent compiles, and the proxy matches.
//!
//! Invariant: no I/O, clock or randomness.

pub mod access;
pub mod compile;
pub mod describe;
pub mod duration;
pub mod egress;
pub mod filter;
pub mod findings;
pub mod hostname;
pub mod kind;
pub mod limits;
pub mod matcher;
pub mod matches;
pub mod object;
pub mod policy;
pub mod priority;
pub mod redact;
pub mod table;
pub mod validation;

#[cfg(test)]
mod tests;
