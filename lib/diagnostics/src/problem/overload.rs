//! Servers that make agents wait, or that are far behind in applying the raft log.

use super::formatting::{join_nonempty, list};
use super::{AffectedObject, Code, DiagnosisInput, Problem, ProblemSeverity, ServerObservation};
use sealane_core::identity::ServerId;
use sealane_core::state::State;
use std::collections::BTreeMap;

/// A few agents wait for a moment whenever a server's machine is busy.
const MIN_WAITING_AGENTS: usize = 10;
/// The servers report their indexes up to half a second apart, so a smaller difference is usual under many writes.
const MIN_LAG_ENTRIES: u64 = 2_000;

/// How many agents wait for a session or a view. An agent that several servers have just rejected counts once for each, so the
/// sum is capped at the number of clusters.
#[must_use]
pub fn waiting_agents(state: &State, servers: &BTreeMap<ServerId, ServerObservation>) -> usize {
    let counts = servers.values().filter_map(|server| Some(server.health.as_ref()?.load.waiting_agents));
    counts.fold(0, usize::saturating_add).min(state.clusters.len())
}

/// The signs of overload that are large enough to report.
#[derive(Debug, Default)]
pub(super) struct ServerOverload {
    /// 0 unless many agents wait.
    pub(super) waiting_agents: usize,
    /// For each server that is catching up, the committed entries that it has not applied.
    lagging: BTreeMap<ServerId, u64>,
}

impl ServerOverload {
    pub(super) fn of(facts: &DiagnosisInput<'_>) -> Self {
        // Without a leader, `no-majority` explains why agents wait.
        if !facts.has_leader {
            return ServerOverload::default();
        }
        let reports = || facts.servers.iter().filter_map(|(id, server)| Some((*id, server.health.as_ref()?)));
        // A follower's own commit index covers only the entries that it has received.
        let commit = reports().map(|(_, health)| health.load.commit_index).max().unwrap_or(0);
        // A full disk and a stalled raft loop have their own problems.
        let lagging = reports()
            .filter(|(_, health)| health.disk_full.is_none() && !health.stalled)
            .filter_map(|(id, health)| Some((id, commit.saturating_sub(health.load.applied_index?))))
            .filter(|(_, entries)| *entries >= MIN_LAG_ENTRIES);
        let waiting = waiting_agents(facts.state, &facts.servers);
        ServerOverload {
            waiting_agents: if waiting >= MIN_WAITING_AGENTS { waiting } else { 0 },
            lagging: lagging.collect(),
        }
    }

    pub(super) fn problem(&self, state: &State) -> Option<Problem> {
        let (waiting, affects) = match self.waiting_agents {
            0 if self.lagging.is_empty() => return None,
            0 => (String::new(), "clusters that use a server that is behind: they receive updates late"),
            agents => (
                format!("{agents} of {} agents are waiting", state.clusters.len()),
                "clusters whose agents wait: they send and receive updates late",
            ),
        };
        let lagging =
            self.lagging.iter().map(|(id, entries)| format!("server {id} is {entries} log entries behind"));
        Some(Problem {
            code: Code::ServersOverloaded,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Federation,
            since: None,
            affected_services: Default::default(),
            affects: format!("{affects}; traffic does not depend on the servers"),
            message: format!(
                "the servers are overloaded or still catching up: {}",
                join_nonempty([waiting, list(lagging)])
            ),
            next_step: "after a restart or failover, wait: `sealane status --wait`. If the numbers do not fall, give the \
                        servers more CPU, and check their disks and network"
                .to_owned(),
        })
    }
}
