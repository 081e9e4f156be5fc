//! Who may enter: the AccessPolicies and the rate limit of the Gateway.
//!
//! Invariant: a refusal tells the client nothing about the policies. Only the reports to the agent name them.

mod check;
mod client;
mod connection;
mod report;

pub(crate) use check::{AccessCheck, AccessInput};
pub(crate) use client::ClientAccess;
pub(crate) use connection::ConnectionAccess;
