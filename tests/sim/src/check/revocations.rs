//! Property: a server that restarts replays every revocation that it has applied, without the help of other servers.

use super::{Observation, Property};
use std::collections::BTreeMap;

/// Checks each start against the server's last revocation.
#[derive(Debug, Default)]
pub(super) struct RevocationsSurviveRestarts {
    /// The index of each server's last revocation.
    applied: BTreeMap<u64, u64>,
    /// It is reported at the end of the run. A disk that loses data breaks this property early, which would hide the others.
    first_violation: Option<String>,
}

impl Property for RevocationsSurviveRestarts {
    fn name(&self) -> &'static str {
        "revocations-survive-restarts"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        match seen {
            Observation::Applied { server, noted } if noted.revoked_user => {
                let last = self.applied.entry(*server).or_default();
                *last = noted.index.max(*last);
            }
            Observation::Started { server, replayed, .. } => {
                if let Some(lost) = self.applied.get(server).filter(|index| *index > replayed) {
                    self.first_violation.get_or_insert_with(|| {
                        format!("server {server} had applied the revocation at entry {lost}, and restarted at {replayed}")
                    });
                }
            }
            Observation::End { .. } => return self.first_violation.take().map_or(Ok(()), Err),
            _ => {}
        }
        Ok(())
    }
}
