//! The results of commands: replies, refusals and errors.

use crate::identity::{ClusterId, InstanceId, ServerId};
use crate::name::{ClusterName, ClusterUid, TrustDomain};

/// The reply to a command.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The command succeeded and returns no data.
    Done,
    /// A join token was created. For a server token, includes the future server ID.
    TokenCreated {
        /// The id of the new server.
        server: Option<ServerId>,
    },
    /// A cluster or server joined the federation.
    Joined(JoinOutcome),
    /// The result of an agent's request to open a catalog session.
    Session(Result<(), SessionError>),
    /// A catalog write was applied or refused.
    Catalog(Result<CatalogResult, CatalogError>),
    /// The command was refused. The message gives the cause and the fix.
    Refused(Refusal),
}

/// The identity that a joining cluster or server receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinOutcome {
    /// A cluster joined as a member.
    Cluster {
        /// The cluster id.
        id: ClusterId,
        /// The cluster's name.
        name: ClusterName,
        /// The cluster's trust domain.
        trust_domain: TrustDomain,
        /// The key generation (the counter that revokes older keys) to put in the agent's certificate.
        generation: u32,
    },
    /// A federation server joined.
    Server {
        /// The server's raft id.
        id: ServerId,
    },
}

/// The reason why a command was refused: a stable code and a human-readable message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The stable, machine-readable refusal code.
    pub code: RefusalCode,
    /// A message that names the offending input and the fix.
    pub message: String,
}

impl Refusal {
    /// Creates a refusal from a code and a message.
    #[must_use]
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Self {
        Refusal { code, message: message.into() }
    }
}

/// Machine-readable reasons for refusing a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalCode {
    /// The named resource does not exist.
    NotFound,
    /// The named resource already exists.
    Exists,
    /// The principal is not authorized for this command.
    Forbidden,
    /// The token or certificate expired.
    Expired,
    /// The join token was already used with another public key.
    Consumed,
    /// The input violates a rule or a limit.
    Invalid,
    /// The admin command was issued so long ago that its result is no longer cached, so it is unknown whether it already
    /// ran.
    Forgotten,
}

/// Why a session was not opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The cluster was removed or never joined.
    #[error("the cluster is not a member of this federation")]
    NotMember,
    /// Another agent instance holds the cluster's catalog session, or took it over less than one lease TTL ago. This means
    /// that two agents run with the same identity.
    #[error(
        "another agent, instance {by}, opened a session for this cluster {since_ms} ms ago: two agents run with the \
         same identity, so stop one of them"
    )]
    Fenced {
        /// The agent instance that currently holds the session.
        by: InstanceId,
        /// How long ago the other instance opened its session, in milliseconds.
        since_ms: u64,
    },
    /// The agent runs in a different Kubernetes cluster than the member with this name.
    #[error("{0}")]
    ClusterUidMismatch(ClusterUidMismatch),
}

/// Two different Kubernetes clusters use the same cluster name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name {name} already belongs to another Kubernetes cluster: its kube-system namespace has the UID {known}, and \
     the one here has {stated}. If the other cluster is gone for good, run `sealane cluster remove {name}` and let this \
     one join again; if it still exists, let this one join under another name"
)]
pub struct ClusterUidMismatch {
    /// The cluster name that both Kubernetes clusters claim.
    pub name: ClusterName,
    /// The Kubernetes cluster UID that the servers recorded for the member with this name.
    pub known: ClusterUid,
    /// The Kubernetes cluster UID that the refused agent reported under the same cluster name.
    pub stated: ClusterUid,
}

/// The result of a catalog write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CatalogResult {
    /// The refused changes, by index in the write. The others were applied.
    pub refused: Vec<(u32, Refusal)>,
}

/// The reason why a whole catalog write was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The cluster is not a member.
    #[error("the cluster is not a member of this federation")]
    NotMember,
    /// The write's session is fenced: a newer catalog session of the same cluster has replaced it.
    #[error("a newer session of the same cluster has replaced this one")]
    Fenced,
    /// The write's sequence number skips an earlier write.
    #[error("write {expected} was expected, but write {got} was received")]
    Gap {
        /// The sequence number that the next catalog write should have had.
        expected: u64,
        /// The sequence number of the catalog write that arrived.
        got: u64,
    },
    /// The catalog write is older than the session's last one, and only the last write's result is cached for retries.
    #[error("this write is so old that its result is no longer stored")]
    Expired,
}
