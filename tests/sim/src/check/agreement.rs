//! Property: all replicas apply the same commands in the same order, and reach the same state.

use super::{Observation, Property};
use crate::machine::hash_of;
use sealane_federation_consensus::state_machine::StateMachine;
use std::collections::BTreeMap;

/// Checks that replicas agree on every command and state.
#[derive(Debug, Default)]
pub(super) struct ReplicasAgree {
    /// For each log index, the term, command digest and resulting state hash of the first replica that applied it.
    first: BTreeMap<u64, (u64, u64, u64)>,
    /// The index of the last command that each replica's process applied.
    last: BTreeMap<u64, u64>,
}

impl Property for ReplicasAgree {
    fn name(&self) -> &'static str {
        "replicas-agree"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Started { server, index, .. } => {
                self.last.insert(*server, *index);
                Ok(())
            }
            Observation::Applied { server, noted } => {
                let last = self.last.insert(*server, noted.index).unwrap_or(0);
                if last >= noted.index {
                    return Err(format!("server {server} applied entry {} after entry {last}", noted.index));
                }
                let here = (noted.term, noted.digest, noted.hash);
                let first = *self.first.entry(noted.index).or_insert(here);
                if first == here {
                    return Ok(());
                }
                let what = if (first.0, first.1) == (here.0, here.1) { "state" } else { "command" };
                Err(format!(
                    "server {server} has another {what} at entry {} than the first to apply it",
                    noted.index
                ))
            }
            Observation::End { finals, .. } => {
                let hashes: Vec<(u64, u64)> =
                    finals.iter().map(|f| (f.server, hash_of(f.state.1.records()))).collect();
                match hashes.iter().find(|(_, hash)| *hash != hashes[0].1) {
                    Some((server, _)) => {
                        Err(format!("server {server} ends with another state than server {}", hashes[0].0))
                    }
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
