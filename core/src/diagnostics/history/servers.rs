//! History entries that a server observes itself: starts, lost and returned servers, and leader elections. No command
//! records them.
//!
//! Invariant: messages do not name the observer, so that entries from several servers can be deduplicated.

use super::{Change, Kind};
use crate::diagnostics::problem::{Server, Subject};
use crate::identity::ServerId;
use std::collections::{BTreeMap, BTreeSet};

/// Tracks which servers do not respond to this one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Roll {
    /// The servers that missed the previous poll.
    missed: BTreeSet<ServerId>,
    /// The servers already reported as lost.
    lost: BTreeSet<ServerId>,
}

impl Roll {
    /// Records a poll of all servers, and returns entries for lost and returned ones. A loss needs two consecutive misses,
    /// because a server that was paused itself misses all peers once.
    pub fn call(&mut self, servers: &BTreeMap<ServerId, Server>, unanswered: &[ServerId]) -> Vec<Change> {
        // A removed server is never reported as returned.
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

/// The entry for a server start.
#[must_use]
pub fn started(server: ServerId) -> Change {
    of(Kind::ServerStarted, server, "started")
}

/// The entry for a new leader. `election` is the raft term.
#[must_use]
pub fn leads(server: ServerId, election: u64) -> Change {
    of(Kind::LeaderElected, server, &format!("is the leader now (election {election})"))
}

fn of(kind: Kind, server: ServerId, what: &str) -> Change {
    Change { kind, subject: Subject::Server(server), what: format!("server {server} {what}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls with server 2 responding (`None`) or silent for `unheard_ms`, and returns the entries.
    fn call(roll: &mut Roll, unheard_ms: Option<u64>) -> String {
        let server = Server { heard_ms: Some(unheard_ms.unwrap_or(0)), health: None };
        let unanswered: Vec<ServerId> = unheard_ms.iter().map(|_| ServerId(2)).collect();
        roll.call(&[(ServerId(2), server)].into(), &unanswered)
            .into_iter()
            .map(|change| change.what)
            .collect()
    }

    #[test]
    fn a_server_is_lost_once_and_comes_back_once() {
        let mut roll = Roll::default();
        let told = [None, Some(0), Some(5_000), Some(10_000), None, None].map(|ms| call(&mut roll, ms));
        assert_eq!(told, ["", "", "server 2 does not answer", "", "server 2 answers again", ""]);
    }

    #[test]
    fn one_miss_is_no_loss_and_neither_is_a_slow_server_that_is_heard() {
        let mut roll = Roll::default();
        let told = [Some(60_000), None, Some(500), Some(500), None].map(|ms| call(&mut roll, ms));
        assert_eq!(told, [""; 5]);
    }

    #[test]
    fn a_lost_server_that_is_removed_does_not_come_back() {
        let mut roll = Roll::default();
        call(&mut roll, Some(0));
        call(&mut roll, Some(5_000));
        assert_eq!(roll.call(&BTreeMap::new(), &[]), []);
        assert_eq!(roll, Roll::default());
    }
}
