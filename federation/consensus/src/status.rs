//! The status that a replica publishes.

use sealane_core::identity::ServerId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A replica that has not ticked for this long is stalled, and its state may be stale.
const STALL_DETECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A server's raft role in the current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RaftRole {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Runs a pre-vote.
    PreCandidate,
    /// Campaigns in an election.
    Candidate,
    /// Leads the term and appends entries to the log.
    Leader,
}

impl RaftRole {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            RaftRole::Follower => "follower",
            RaftRole::PreCandidate => "pre-candidate",
            RaftRole::Candidate => "candidate",
            RaftRole::Leader => "leader",
        }
    }
}

/// A server's replication progress, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerProgress {
    /// The last log index that the peer has persisted.
    pub matched: u64,
    /// Whether the server responded since the last quorum check.
    pub active: bool,
    /// Whether a snapshot is being sent to the peer.
    pub snapshot: bool,
}

/// The state of a replica, refreshed every tick and at every change of role, leader or membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This server's id.
    pub id: ServerId,
    /// This server's raft role.
    pub role: RaftRole,
    /// The current raft term.
    pub term: u64,
    /// The leader of the term, if known.
    pub leader: Option<ServerId>,
    /// The highest commit index that this server knows.
    pub commit: u64,
    /// The last applied entry.
    pub applied: u64,
    /// The last entry in the log.
    pub last: u64,
    /// The first entry still in the log.
    pub first: u64,
    /// The last index covered by the latest snapshot file; 0 if there is none.
    pub snapshot: u64,
    /// The voters, including outgoing ones in a joint configuration.
    pub voters: Vec<ServerId>,
    /// The non-voting members (learners).
    pub learners: Vec<ServerId>,
    /// On the leader: every server's progress.
    pub progress: BTreeMap<ServerId, PeerProgress>,
    /// The number of raft loop stalls longer than a second since the replica started.
    pub stalls: u64,
    /// The duration of the last stall in milliseconds.
    pub stalled_ms: u64,
    /// The log's error while the disk is full. The server then takes no part in consensus, but its state stays readable.
    pub disk_full: Option<String>,
    /// The time of the raft loop's last tick; see [`RaftStatus::is_stalled`].
    pub ticked: Instant,
}

impl RaftStatus {
    /// The status of a replica that has not run yet.
    #[must_use]
    pub fn new(id: ServerId) -> Self {
        RaftStatus {
            id,
            role: RaftRole::Follower,
            term: 0,
            leader: None,
            commit: 0,
            applied: 0,
            last: 0,
            first: 1,
            snapshot: 0,
            voters: Vec::new(),
            learners: Vec::new(),
            progress: BTreeMap::new(),
            stalls: 0,
            stalled_ms: 0,
            disk_full: None,
            ticked: Instant::now(),
        }
    }

    /// Whether this server is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// Whether the raft loop has stalled; the disk or the machine may be slow.
    pub fn is_stalled(&self) -> bool {
        self.ticked.elapsed() > STALL_DETECTION_TIMEOUT
    }

    /// Whether a server is a voter or a learner.
    pub fn is_member(&self, server: ServerId) -> bool {
        self.voters.contains(&server) || self.learners.contains(&server)
    }

    /// Whether another raft status differs in a field that watchers wait for: role, term, leader, stall count, disk-full
    /// error or membership.
    pub(crate) fn differs_notably(&self, other: &Self) -> bool {
        (self.role, self.term, self.leader, self.stalls)
            != (other.role, other.term, other.leader, other.stalls)
            || self.disk_full != other.disk_full
            || self.voters != other.voters
            || self.learners != other.learners
    }
}
