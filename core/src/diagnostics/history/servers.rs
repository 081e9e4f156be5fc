//! What a server sees of the servers: who starts, who is lost and comes back, and who leads. No command says any of it.
//!
//! Law: the sentences do not name who saw it, so that those of several servers can be recognized as one.

use super::{Change, Kind};
use crate::diagnostics::problem::{Server, Subject};
use crate::identity::ServerId;
use std::collections::{BTreeMap, BTreeSet};

/// Which servers did not answer this one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Roll {
    /// Those that did not the last time.
    missed: BTreeSet<ServerId>,
    /// Those that were told as lost.
    lost: BTreeSet<ServerId>,
}

impl Roll {
    /// Says who was lost or came back, when all were asked once more and these did not answer. It takes two misses in a row: a
    /// server that stood still itself misses everybody once.
    pub fn call(&mut self, servers: &BTreeMap<ServerId, Server>, unanswered: &[ServerId]) -> Vec<Change> {
        // One that was removed does not come back.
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

/// A server began to take part.
#[must_use]
pub fn started(server: ServerId) -> Change {
    of(Kind::ServerStarted, server, "started")
}

/// A server won the election of this number, which raft calls a term.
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

    /// What is told when server 2 answers (`None`), or was last heard so many milliseconds ago.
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
