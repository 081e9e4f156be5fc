//! Revisions never decrease: on a replica while its process lives, and for a read after an acknowledgement.

use super::{Observation, Property};
use std::collections::BTreeMap;

/// Checks that revisions are monotonic.
#[derive(Debug, Default)]
pub(super) struct RevisionsNeverGoBack {
    states: BTreeMap<u64, u64>,
}

impl Property for RevisionsNeverGoBack {
    fn name(&self) -> &'static str {
        "revisions-never-go-back"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        match seen {
            Observation::Started { server, index, .. } => {
                self.states.insert(*server, *index);
                Ok(())
            }
            Observation::State { server, index } => match self.states.insert(*server, *index) {
                Some(before) if before > *index => {
                    Err(format!("server {server} went back from revision {before} to {index}"))
                }
                _ => Ok(()),
            },
            Observation::Read { server_state, floor } if server_state < floor => {
                Err(format!("a read gave revision {server_state} after {floor} was acknowledged"))
            }
            _ => Ok(()),
        }
    }
}
