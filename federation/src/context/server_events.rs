//! Records server starts and leader elections in the history.

use super::ServerContext;
use crate::history;
use sealane_diagnostics::history::{HistoryChange, leader_elected, started};

impl ServerContext {
    /// Records server events that this server observed in the change history.
    pub(crate) fn observe(&self, changes: impl IntoIterator<Item = HistoryChange>) {
        self.observe_as(&format!("server {}", self.id), changes);
    }

    /// Records what somebody did through this server without a raft command.
    pub(crate) fn observe_as(&self, by: &str, changes: impl IntoIterator<Item = HistoryChange>) {
        let (revision, at) = (self.replica.state().1.revision(), self.writer.clock().now());
        changes
            .into_iter()
            .for_each(|change| self.history.record_observation(history::entry(revision, at, by, change)));
    }
}

/// Records this server's start and every later leader election in the change history.
pub(crate) async fn follow_leaders(serving: ServerContext) {
    // Wait until the servers have agreed on the time, because the local clock may be wrong.
    while !serving.writer.clock().is_agreed() {
        serving.writer.clock().agreed().await;
    }
    serving.observe([started(serving.id)]);
    let (mut status, mut previous) = (serving.replica.status(), None);
    loop {
        let elected =
            status.wait_for(|status| status.leader.is_some() && Some(status.term) != previous).await;
        let Ok((Some(leader), term)) = elected.map(|status| (status.leader, status.term)) else { return };
        // The first leader that this server sees after starting may have led for a long time, so do not record it as an
        // election, unless it is this server.
        if previous.replace(term).is_some() || leader == serving.id {
            serving.observe([leader_elected(leader, term)]);
        }
    }
}
