//! The properties that every simulation run must satisfy, one per file.
//!
//! A property only observes events, and reports a violation as a message.

mod acknowledged;
mod admins;
mod agreement;
mod convergence;
mod effects;
mod leaders;
mod revisions;
mod revocations;
mod soundness;
mod votes;

use super::client::SimClient;
use super::machine::{ClientOp, JournalEntry, ObservedMachine};
use sealane_proto::peer::v1::RaftMessage;
use std::fmt;
use std::sync::Arc;

/// A violated property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the violated property.
    pub property: &'static str,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.what)
    }
}

/// A server's state at the end of a simulation run.
pub(super) struct FinalState {
    pub(super) server: u64,
    pub(super) state: Arc<(u64, ObservedMachine)>,
}

/// A simulation event that the property checkers observe.
pub(super) enum Observation<'a> {
    /// A server process started, with its state applied up to this raft log index. It replays its log up to `replayed`.
    Started { server: u64, index: u64, replayed: u64 },
    /// A server applied a command.
    Applied { server: u64, noted: &'a JournalEntry },
    /// After an iteration of its raft driver loop, a server's state is applied up to this log index.
    State { server: u64, index: u64 },
    /// A server sent a raft message.
    Sent { from: u64, message: &'a RaftMessage },
    /// A client received the acknowledgement of its command.
    Acknowledged { op: ClientOp, index: u64 },
    /// A client's read returned the revision `server_state`. `floor` was the highest acknowledged revision when the read
    /// started.
    Read { server_state: u64, floor: u64 },
    /// The end of the simulation run, after time to converge. `healed` is when the network healed.
    End { finals: &'a [FinalState], clients: &'a [SimClient], healed: u64 },
}

/// A safety or liveness property.
pub(super) trait Property {
    /// The property's name.
    fn name(&self) -> &'static str;
    /// Observes an event. Returns a message if the property is violated.
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String>;
}

/// All safety and liveness properties that the simulation checks.
pub(super) struct PropertySet(Vec<Box<dyn Property>>);

impl PropertySet {
    pub(super) fn all() -> Self {
        PropertySet(vec![
            // Check convergence first, so that a lagging replica is not reported as data loss.
            Box::new(convergence::Convergence),
            Box::new(acknowledged::AcknowledgedNeverLost::default()),
            Box::new(agreement::ReplicasAgree::default()),
            Box::new(revisions::RevisionsNeverGoBack::default()),
            Box::new(effects::OneEffect::default()),
            Box::new(leaders::OneLeaderATerm::default()),
            Box::new(votes::OneVoteATerm::default()),
            Box::new(soundness::StateIsSound),
            Box::new(admins::LastAdminRemains),
            Box::new(revocations::RevocationsSurviveRestarts::default()),
        ])
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>) -> Result<(), Violation> {
        for property in &mut self.0 {
            property.observe(observation).map_err(|what| Violation { property: property.name(), what })?;
        }
        Ok(())
    }
}
