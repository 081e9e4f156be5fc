//! The results of commands: replies, refusals and errors.

use crate::identity::{ClusterId, InstanceId, ServerId};
use crate::name::{ClusterName, ClusterUid, TrustDomain};

/// What a command is answered.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// Done, with nothing to say.
    Done,
    /// A token was made; for a server, the id that it will have.
    TokenCreated {
        /// The id of the server to be.
        server: Option<ServerId>,
    },
    /// A join was admitted.
    Joined(Joined),
    /// A session was opened or refused.
    Session(Result<(), SessionError>),
    /// A catalog write was applied or refused.
    Catalog(Result<CatalogResult, CatalogError>),
    /// Refused, with the reason and the way out as a sentence.
    Refused(Refusal),
}

/// What a joiner becomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Joined {
    /// A member.
    Cluster {
        /// Its id.
        id: ClusterId,
        /// Its name.
        name: ClusterName,
        /// Its trust domain.
        trust_domain: TrustDomain,
        /// The generation of its keys, which its certificate is to state.
        generation: u32,
    },
    /// A federation server.
    Server {
        /// Its raft id.
        id: ServerId,
    },
}

/// Why a command was refused: a stable code for programs and a sentence for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The stable code.
    pub code: RefusalCode,
    /// Names the input and the way out.
    pub message: String,
}

impl Refusal {
    /// A refusal with its code and its sentence.
    #[must_use]
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Self {
        Refusal { code, message: message.into() }
    }
}

/// Codes of refusals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalCode {
    /// The named thing does not exist.
    NotFound,
    /// The named thing exists already.
    Exists,
    /// The principal may not do this.
    Forbidden,
    /// The token or certificate ran out.
    Expired,
    /// The token was consumed by another key.
    Consumed,
    /// The input breaks a rule or a limit.
    Invalid,
    /// The outcome of so old a command is no longer kept.
    Forgotten,
}

/// Why a session was not opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// Removed, or never joined.
    #[error("the cluster is not a member of this federation")]
    NotMember,
    /// Another instance holds the session, or took it from this one less than one TTL ago: two agents share one
    /// identity.
    #[error(
        "another agent, instance {by}, opened a session for this cluster {since_ms} ms ago: two agents run with the \
         same identity, so stop one of them"
    )]
    Fenced {
        /// The instance that holds the session now.
        by: InstanceId,
        /// How long ago it opened it.
        since_ms: u64,
    },
    /// The agent runs in another Kubernetes cluster than the member of this name.
    #[error("{0}")]
    OtherCluster(OtherCluster),
}

/// Two Kubernetes clusters under one name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name {name} already belongs to another Kubernetes cluster: its kube-system namespace has the UID {known}, and \
     the one here has {stated}. If the other cluster is gone for good, run `sealane cluster remove {name}` and let this \
     one join again; if it still exists, let this one join under another name"
)]
pub struct OtherCluster {
    /// The name.
    pub name: ClusterName,
    /// The UID of the member.
    pub known: ClusterUid,
    /// The UID of who came under its name.
    pub stated: ClusterUid,
}

/// The result of a catalog write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CatalogResult {
    /// Changes that were refused, by their place in the write; the others are in effect.
    pub refused: Vec<(u32, Refusal)>,
}

/// Why a whole catalog write had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The cluster is not a member.
    #[error("the cluster is not a member of this federation")]
    NotMember,
    /// A newer session writes this catalog.
    #[error("a newer session of the same cluster has replaced this one")]
    Fenced,
    /// A write in between is missing.
    #[error("write {expected} was expected, but write {got} came")]
    Gap {
        /// The next expected sequence.
        expected: u64,
        /// What came.
        got: u64,
    },
    /// The write is older than the last, whose result alone is kept.
    #[error("this write is so old that its result is no longer stored")]
    Expired,
}
