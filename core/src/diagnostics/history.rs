//! What a command changed, in words for people who look back: the entries of the history.
//!
//! Law: pure, from the state before, the command, the state after and its events. A command that came again changed nothing,
//! and nothing is told of it. No entry has a secret or the hash of one. What agents wrote stays text, and whoever prints it
//! escapes it.

mod catalog;
mod clusters;
mod members;
mod servers;
#[cfg(test)]
mod tests;
mod withdrawals;

pub use catalog::EndpointChange;
pub use servers::{Roll, leads, started};
pub use withdrawals::Withdrawn;

use crate::apply::events::Events;
use crate::command::{Action, Command};
use crate::diagnostics::problem::Subject;
use crate::identity::{ClusterId, Principal};
use crate::name::ClusterName;
use crate::state::State;
use std::collections::BTreeSet;
use std::fmt;

/// How many names a sentence has; the others are counted.
const FEW: usize = 5;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The kinds of changes. Once released, a name is never changed or used for something else.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind { $($(#[$doc])* $name,)* }

        impl Kind {
            /// All of them.
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)*];

            /// As it is written everywhere.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Kind::$name => $text,)* }
            }
        }
    };
}

kinds! {
    /// The federation began.
    FederationCreated = "federation-created",
    /// A server recorded its addresses for the first time.
    ServerAdded = "server-added",
    /// A server has other addresses.
    ServerMoved = "server-moved",
    /// A server was removed.
    ServerRemoved = "server-removed",
    /// A server began to take part, for the first time or again.
    ServerStarted = "server-started",
    /// A server stopped answering another.
    ServerLost = "server-lost",
    /// It answers again.
    ServerReturned = "server-returned",
    /// The servers elected a leader.
    LeaderElected = "leader-elected",
    /// An upgrade was completed.
    VersionRaised = "version-raised",
    /// A join token was created.
    TokenCreated = "token-created",
    /// A cluster may join by tokens of its issuer, or by others than before.
    ClusterAllowed = "cluster-allowed",
    /// It may no longer.
    ClusterNotAllowed = "cluster-not-allowed",
    /// A cluster became a member.
    ClusterJoined = "cluster-joined",
    /// A member was admitted again, and its former keys ended.
    ClusterReadmitted = "cluster-readmitted",
    /// A cluster was removed.
    ClusterRemoved = "cluster-removed",
    /// An agent connected to the servers.
    AgentConnected = "agent-connected",
    /// An agent's connection ended.
    AgentDisconnected = "agent-disconnected",
    /// An agent was silent for so long that its lease expired.
    LeaseExpired = "lease-expired",
    /// It was heard again.
    LeaseRenewed = "lease-renewed",
    /// A cluster was withdrawn: others do not call it any more.
    ClusterWithdrawn = "cluster-withdrawn",
    /// They do again.
    ClusterReturned = "cluster-returned",
    /// A cluster does not reach others.
    LaneDown = "lane-down",
    /// It reaches them again.
    LaneUp = "lane-up",
    /// A service is exported.
    ExportAdded = "export-added",
    /// An export says something else of its service.
    ExportChanged = "export-changed",
    /// A service is no longer exported.
    ExportRemoved = "export-removed",
    /// Endpoints came, went or changed.
    EndpointsChanged = "endpoints-changed",
    /// A cluster has other gateways, or others are ready.
    GatewaysChanged = "gateways-changed",
    /// A cluster's network, region or zone is another.
    PlaceChanged = "place-changed",
    /// A cluster published other root certificates.
    RootsChanged = "roots-changed",
    /// A cluster imports into other namespaces.
    NamespacesChanged = "namespaces-changed",
}

impl Kind {
    /// The kinds that no command brings about: each server sees them for itself.
    pub const OBSERVED: [Kind; 4] =
        [Kind::ServerStarted, Kind::ServerLost, Kind::ServerReturned, Kind::LeaderElected];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// What kind it is.
    pub kind: Kind,
    /// What was changed.
    pub subject: Subject,
    /// What changed, as a sentence without its full stop.
    pub what: String,
}

/// What one command changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Told {
    /// Who did it, by the name in their certificate.
    pub by: String,
    /// The changes.
    pub changes: Vec<Change>,
    /// Those of endpoints alone, which are so many that they are summed.
    pub endpoints: Vec<EndpointChange>,
    /// The clusters on which the verdict may be another: [`Withdrawn::turn`] says so, and takes longer.
    pub doubtful: BTreeSet<ClusterId>,
}

impl Told {
    /// Whether there is nothing to tell.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.endpoints.is_empty() && self.doubtful.is_empty()
    }

    fn say(&mut self, kind: Kind, subject: Subject, what: String) {
        self.changes.push(Change { kind, subject, what });
    }

    fn of_cluster(&mut self, kind: Kind, cluster: &ClusterName, what: String) {
        self.say(kind, Subject::Cluster(cluster.clone()), what);
    }
}

/// What a command changed that was applied to `before` and led to `after`.
#[must_use]
pub fn tell(before: &State, command: &Command, after: &State, events: &Events) -> Told {
    let mut told = Told::default();
    members::tell(&mut told, before, &command.action, after);
    for (cluster, facts) in &events.clusters {
        clusters::tell(&mut told, before, after, *cluster, facts);
    }
    clusters::lanes(&mut told, before, after, events);
    for ((service, cluster), event) in &events.shards {
        catalog::tell(&mut told, (before, after), service, *cluster, *event);
    }
    told.doubtful = withdrawals::doubtful(before, after, events);
    if !told.is_empty() {
        told.by = author(command, after, events);
    }
    told
}

/// Who is behind a command. A server writes it down that somebody joins, who has no certificate yet.
fn author(command: &Command, after: &State, events: &Events) -> String {
    let name = |id: &ClusterId| after.clusters.get(id).map(|cluster| &cluster.name);
    let joined = match &command.action {
        Action::Join { .. } => events.clusters.keys().find_map(name),
        Action::Readmit { former, .. } => name(&former.cluster),
        Action::JoinByIssuer { proof, .. } => Some(&proof.cluster),
        _ => None,
    };
    let agent = |cluster: &ClusterName| format!("agent of {cluster}");
    match (joined, &command.principal) {
        (Some(cluster), _) => agent(cluster),
        (None, Some(Principal::Agent(cluster))) => agent(cluster),
        (None, Some(Principal::Admin(name) | Principal::Reader(name))) => name.to_string(),
        (None, Some(Principal::Server(id))) => format!("server {id}"),
        (None, None) => SERVERS.to_owned(),
    }
}

/// Who is behind what the servers decide themselves.
pub const SERVERS: &str = "the servers";

/// The first names of many.
fn few<T: fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<String> = names.by_ref().take(FEW).map(|name| name.to_string()).collect();
    let shown = shown.join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}
