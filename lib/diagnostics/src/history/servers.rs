//! History entries that a server observes itself: starts, lost and returned servers, and leader elections. No command
//! records them.
//!
//! Invariant: messages do not name the observer, so that entries from several servers can be deduplicated.

use super::{HistoryChange, Kind};
use crate::problem::{AffectedObject, ServerObservation};
use sealane_core::identity::ServerId;
use std::collections::{BTreeMap, BTreeSet};

/// Tracks which servers do not respond to this one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServerHealthTracker {
    /// The federation servers that did not answer the previous health poll.
    missed: BTreeSet<ServerId>,
    /// The federation servers that the history already records as not responding.
    lost: BTreeSet<ServerId>,
}

impl ServerHealthTracker {
    /// Records a poll of all servers, and returns entries for lost and returned ones. A loss needs two consecutive misses,
    /// because a server that was paused itself misses all peers once.
    pub fn record_poll(
        &mut self,
        servers: &BTreeMap<ServerId, ServerObservation>,
        unanswered: &[ServerId],
    ) -> Vec<HistoryChange> {
        // Forget removed servers, so that they are never reported as responding again.
        self.lost.retain(|id| servers.contains_key(id));
        let mut changes = Vec::new();
        for (id, server) in servers {
            if !unanswered.contains(id) {
                if self.lost.remove(id) {
                    changes.push(of(Kind::ServerReturned, *id, "answers again"));
                }
            } else if self.missed.contains(id) && server.is_silent() && self.lost.insert(*id) {
                changes.push(of(Kind::ServerLost, *id, "does not answer"));
            }
        }
        self.missed = unanswered.iter().copied().collect();
        changes
    }
}

/// Builds the history entry for a server's start.
#[must_use]
pub fn started(server: ServerId) -> HistoryChange {
    of(Kind::ServerStarted, server, "started")
}

/// Builds the history entry for a newly elected raft leader. `election` is the raft term.
#[must_use]
pub fn leader_elected(server: ServerId, election: u64) -> HistoryChange {
    of(Kind::LeaderElected, server, &format!("is the leader now (election {election})"))
}

fn of(kind: Kind, server: ServerId, what: &str) -> HistoryChange {
    HistoryChange {
        kind,
        object: None,
        subject: AffectedObject::Server(server),
        message: format!("server {server} {what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a health poll in which server 2 responds (`None`) or has been silent for `unheard_ms`. Returns the text of
    /// the history entries.
    fn call(roll: &mut ServerHealthTracker, unheard_ms: Option<u64>) -> String {
        let server =
            ServerObservation { last_seen_ms: Some(unheard_ms.unwrap_or(0)), health: None, starting: false };
        let unanswered: Vec<ServerId> = unheard_ms.iter().map(|_| ServerId(2)).collect();
        roll.record_poll(&[(ServerId(2), server)].into(), &unanswered)
            .into_iter()
            .map(|change| change.message)
            .collect()
    }

    #[test]
    fn a_server_is_lost_once_and_comes_back_once() {
        let mut roll = ServerHealthTracker::default();
        let described = [None, Some(0), Some(5_000), Some(10_000), None, None].map(|ms| call(&mut roll, ms));
        assert_eq!(described, ["", "", "server 2 does not answer", "", "server 2 answers again", ""]);
    }

    #[test]
    fn single_miss_or_slow_server_is_not_lost() {
        let mut roll = ServerHealthTracker::default();
        let described = [Some(60_000), None, Some(500), Some(500), None].map(|ms| call(&mut roll, ms));
        assert_eq!(described, [""; 5]);
    }

    #[test]
    fn a_lost_server_that_is_removed_does_not_come_back() {
        let mut roll = ServerHealthTracker::default();
        call(&mut roll, Some(0));
        call(&mut roll, Some(5_000));
        assert_eq!(roll.record_poll(&BTreeMap::new(), &[]), []);
        assert_eq!(roll, ServerHealthTracker::default());
    }
}
