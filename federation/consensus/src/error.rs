//! Errors of proposals, reads and membership changes.

use sealane_core::identity::ServerId;

/// Commands above this are refused.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

/// Why a proposal was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server does not lead; the command was not appended.
    #[error("this server is not the leader")]
    NotLeader {
        /// Who does, if known.
        leader: Option<ServerId>,
    },
    /// Leadership was lost while the command was under way: it may be applied yet, or never.
    #[error("this server is no longer the leader, and does not know whether the command will be applied")]
    Unknown,
    /// Too much waits to be committed; the command was not appended.
    #[error("too many commands are waiting to be committed")]
    Busy,
    /// The command is larger than any may be.
    #[error("the command is larger than {MAX_COMMAND_BYTES} bytes")]
    TooLarge,
    /// The disk has no space for it; the command was not appended.
    #[error("the disk of this server is full")]
    Full,
    /// The replica stopped.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why a read has no index.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed it in time.
    #[error("no leader confirmed in time that the state is current")]
    Expired,
    /// Too many reads wait.
    #[error("too many reads are waiting")]
    Busy,
    /// The replica stopped.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why a change of membership was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This server does not lead.
    #[error("this server is not the leader")]
    NotLeader {
        /// Who does, if known.
        leader: Option<ServerId>,
    },
    /// Leadership was lost: the change may be made yet, or never.
    #[error("this server is no longer the leader, and does not know whether the change will be made")]
    Unknown,
    /// Another change is under way.
    #[error("another change of membership is still in progress")]
    Busy,
    /// It does not fit the configuration.
    #[error("{0}")]
    Refused(String),
    /// The server to be added has not caught up in time; it stays a learner.
    #[error("server {server} did not receive the whole state in time, so it does not vote yet")]
    NotCaughtUp {
        /// The learner.
        server: ServerId,
    },
    /// It was not done in time.
    #[error("the change was not made in time")]
    Expired,
    /// The replica stopped.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}
