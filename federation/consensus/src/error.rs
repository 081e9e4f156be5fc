//! Errors of proposals, reads and membership changes.

use sealane_core::identity::ServerId;

/// Maximum size of one command.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

/// Why a command proposed to raft was not acknowledged as applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader; the command was not appended.
    #[error("this server is not the leader")]
    NotLeader {
        /// The current raft leader, if known.
        leader: Option<ServerId>,
    },
    /// Leadership was lost while the command was in flight. It may or may not be applied.
    #[error("this server is no longer the leader, and does not know whether the command will be applied")]
    Unknown,
    /// Too many commands are uncommitted. The command was not appended.
    #[error("too many commands are waiting to be committed")]
    Busy,
    /// The command exceeds the size limit.
    #[error("the command is larger than {MAX_COMMAND_BYTES} bytes")]
    TooLarge,
    /// The disk is full; the command was not appended.
    #[error("the disk of this server is full")]
    Full,
    /// The raft replica has stopped, for the given reason.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why a linearizable read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// No leader confirmed the read index in time.
    #[error("no leader confirmed in time that the state is current")]
    Expired,
    /// Too many reads are pending.
    #[error("too many reads are waiting")]
    Busy,
    /// The raft replica has stopped, for the given reason.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why a change of membership was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipChangeError {
    /// This server is not the leader.
    #[error("this server is not the leader")]
    NotLeader {
        /// The current raft leader, if known.
        leader: Option<ServerId>,
    },
    /// Leadership was lost. The change may or may not be applied.
    #[error("this server is no longer the leader, and does not know whether the change will be made")]
    Unknown,
    /// Another membership change is in progress.
    #[error("another membership change is still in progress")]
    Busy,
    /// The change is invalid for the current membership.
    #[error("{0}")]
    Refused(String),
    /// The server to be added has not caught up in time; it stays a learner.
    #[error("server {server} did not catch up in time, so it is not a voter yet")]
    NotCaughtUp {
        /// The id of the server that stays a raft learner.
        server: ServerId,
    },
    /// The raft membership change timed out.
    #[error("the membership change timed out")]
    Expired,
    /// The raft replica has stopped, for the given reason.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}
