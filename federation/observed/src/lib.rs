//! What the servers conclude from the calls that agents have observed. The agent that has the policies decides about each call.
//!
//! - `federation_calls`: merges the answers of all agents, and says what they cover.
//! - `expected`: predicts the calls of a cluster, including those after a failover.
//! - `suggestion`, `rules`: the policies of `sealane access suggest`.
//! - `preview`: the refusals that `sealane what-if` lists.
//! - `failover`: compares the callers that exporters deny, for the problem `failover-refused` and for drains.
//! - `drain`: the preview of a drain, and the traffic that remains.
//! - `names`, `time`: selectors, names and times as text.
//!
//! Invariant: no I/O, clock or randomness.

mod drain;
mod expected;
mod failover;
mod federation_calls;
mod names;
mod preview;
mod rules;
mod suggestion;
#[cfg(test)]
mod tests;
mod time;

pub use drain::{DrainAnswers, MovedCalls, drain_importers};
pub use expected::{ExpectedCalls, expected_calls};
pub use failover::{DeniedCallers, refused_failovers};
pub use federation_calls::{FederationCalls, mark_truncated};
pub use preview::CheckedCalls;
pub use suggestion::PolicyDrafts;
