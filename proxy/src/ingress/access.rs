//! Who may enter: the AccessPolicies and the rate limits of the Gateway and of its routes.
//!
//! Invariant: a refusal tells the client nothing about the policies. Only the reports to the agent name them.

mod client;
mod connection;
mod report;
mod selection;

pub(crate) use client::{ClientAccess, IngressEnforcer};
pub(crate) use connection::ConnectionAccess;
pub(crate) use selection::{PolicySelection, RuleId};
