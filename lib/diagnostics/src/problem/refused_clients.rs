//! Agents, servers and users that the federation servers refuse.
//!
//! Invariant: only a client with a certificate or a join token of this federation can cause a warning.

use super::context::DiagnosisContext;
use super::formatting::quote_untrusted;
use super::{AffectedObject, Code, Problem, ProblemSeverity};
use sealane_core::identity::ServerId;
use sealane_core::name::ClusterName;
use sealane_core::state::State;
use sealane_core::time::Millis;
use std::collections::BTreeMap;

/// Refusals are ongoing if they have lasted this long, and the last one is recent.
const MIN_ONGOING_DURATION_MS: u64 = 10_000;
const ONGOING_WINDOW_MS: u64 = 30_000;

/// Whom a federation server refused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusedClient {
    /// An agent of this cluster.
    Agent(ClusterName),
    /// Another server.
    Server(ServerId),
    /// A user, with the role.
    User(String),
}

/// Why a federation server refused a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalReason {
    /// The client has a genuine token, but cannot join with it.
    Join,
    /// The token does not prove that the client is the added cluster that it names. Anybody can cause this.
    UnverifiedToken,
    /// The cluster or server was removed, or the agent's key was replaced.
    Removed,
    /// The user's certificate was revoked.
    Revoked,
    /// The agent's protocol version or message is not supported.
    Protocol,
    /// The agent's summary or its changes of routes and policies are invalid.
    InvalidReport,
    /// The cluster has too many streams.
    StreamLimit,
}

/// A server's recent refusals of one client for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientRefusal {
    /// Who was refused.
    pub client: RefusedClient,
    /// The kind of refusal.
    pub reason: RefusalReason,
    /// The last error message.
    pub message: String,
    /// The time of the first refusal.
    pub first: Millis,
    /// The time of the last refusal.
    pub last: Millis,
}

impl RefusalReason {
    /// All reasons.
    pub const ALL: [Self; 7] = [
        Self::Join,
        Self::UnverifiedToken,
        Self::Removed,
        Self::Revoked,
        Self::Protocol,
        Self::InvalidReport,
        Self::StreamLimit,
    ];

    /// The name that servers exchange.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::UnverifiedToken => "unverified-token",
            Self::Removed => "removed",
            Self::Revoked => "revoked",
            Self::Protocol => "protocol",
            Self::InvalidReport => "invalid-report",
            Self::StreamLimit => "stream-limit",
        }
    }

    /// The effect and the next step.
    fn advice(self) -> [&'static str; 2] {
        match self {
            Self::Join => ["it cannot join", "correct what the message names, and let it join again"],
            Self::UnverifiedToken => [
                "it cannot join",
                "read the reason in the agent's log, and run `sealane cluster add` again with the cluster's issuer and keys",
            ],
            Self::Removed => ["it gets no updates", "stop or uninstall it, or let it join with a new token"],
            Self::Revoked => ["its requests fail", "find out who still uses this certificate"],
            Self::Protocol => {
                ["it gets no updates", "run the same version of Sealane on the agent and the servers"]
            }
            Self::InvalidReport => [
                "its problems, traffic or changes are not shown",
                "run the same version of Sealane on the agent and the servers",
            ],
            Self::StreamLimit => ["it gets no updates", "stop the surplus agents of this cluster"],
        }
    }
}

impl ClientRefusal {
    /// How long a server remembers a refusal. Kubernetes restarts a failed agent within this time.
    pub const TTL_MS: u64 = 300_000;

    /// `None` if the refusal is not worth showing. A member retries within seconds, so only its ongoing refusals count.
    fn severity(&self, now: Millis) -> Option<ProblemSeverity> {
        let is_ongoing = self.last.since(self.first) >= MIN_ONGOING_DURATION_MS
            && now.since(self.last) <= ONGOING_WINDOW_MS;
        match self.reason {
            RefusalReason::Join if is_ongoing => Some(ProblemSeverity::Warning),
            RefusalReason::Join | RefusalReason::UnverifiedToken | RefusalReason::Revoked => {
                Some(ProblemSeverity::Notice)
            }
            RefusalReason::Removed => is_ongoing.then_some(ProblemSeverity::Notice),
            RefusalReason::Protocol | RefusalReason::InvalidReport | RefusalReason::StreamLimit => {
                is_ongoing.then_some(ProblemSeverity::Warning)
            }
        }
    }

    /// Whether the cluster has opened a session since the last refusal.
    fn is_resolved(&self, state: &State) -> bool {
        let RefusedClient::Agent(name) = &self.client else { return false };
        state
            .cluster_named(name)
            .and_then(|cluster| cluster.session.as_ref())
            .is_some_and(|session| session.opened > self.last)
    }

    fn to_problem(&self, now: Millis) -> Option<Problem> {
        let (subject, client) = match &self.client {
            RefusedClient::Agent(name) => {
                (AffectedObject::Cluster(name.clone()), format!("an agent of {name}"))
            }
            RefusedClient::Server(id) => (AffectedObject::Server(*id), format!("server {id}")),
            RefusedClient::User(user) => (AffectedObject::Federation, quote_untrusted(user)),
        };
        let [effect, next_step] = self.reason.advice();
        Some(Problem {
            code: Code::ClientRefused,
            severity: self.severity(now)?,
            subject,
            since: Some(self.first),
            affected_services: Default::default(),
            affects: format!("{client}: {effect}"),
            message: format!("the servers refused {client}: {}", quote_untrusted(&self.message)),
            next_step: next_step.to_owned(),
        })
    }
}

/// Merges the refusals of all servers. `found` are the problems so far, of which an expired token explains a refusal.
pub(super) fn find(context: &DiagnosisContext<'_>, found: &[Problem]) -> Vec<Problem> {
    let facts = context.facts;
    let mut merged = BTreeMap::new();
    for refusal in
        facts.servers.values().flat_map(|server| &server.health).flat_map(|health| &health.refusals)
    {
        let known = merged.entry((&refusal.client, refusal.reason)).or_insert_with(|| refusal.clone());
        known.first = known.first.min(refusal.first);
        if refusal.last > known.last {
            *known = ClientRefusal { first: known.first, ..refusal.clone() };
        }
    }
    let is_explained = |problem: &Problem| {
        found.iter().any(|other| {
            other.code == Code::JoinTokenExpired
                && other.subject == problem.subject
                && other.severity >= problem.severity
        })
    };
    let unresolved = merged.values().filter(|refusal| !refusal.is_resolved(facts.state));
    unresolved
        .filter_map(|refusal| refusal.to_problem(facts.now))
        .filter(|problem| !is_explained(problem))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ongoing_refusals_of_genuine_clients_are_warnings() {
        let severities = |last, now| {
            RefusalReason::ALL.map(|reason| {
                let client = RefusedClient::Server(ServerId(1));
                ClientRefusal { client, reason, message: String::new(), first: Millis(0), last: Millis(last) }
                    .severity(Millis(now))
            })
        };
        let (notice, warning) = (Some(ProblemSeverity::Notice), Some(ProblemSeverity::Warning));
        assert_eq!(severities(0, 0), [notice, notice, None, notice, None, None, None]);
        assert_eq!(severities(10_000, 11_000), [warning, notice, notice, notice, warning, warning, warning]);
        assert_eq!(severities(10_000, 41_000), severities(0, 0));
    }
}
