//! The transport to peers. It may lose, delay and duplicate messages, but never invents or forges them.
//!
//! Sending never blocks. A message that cannot be queued is dropped and the peer reported unreachable, so that raft probes
//! the peer instead of trusting its in-flight window. The result of every snapshot transfer is reported to raft, delivered
//! or not; until then raft sends that follower nothing else.

pub mod grpc;
mod link;

pub use link::{ReceiveError, ReplicaLink, SnapshotReceiver};

use sealane_core::identity::ServerId;
use sealane_proto::peer::v1::RaftMessage;
use std::fs::File;

/// Sends raft messages to peer servers.
pub trait RaftTransport: Send + Sync + 'static {
    /// Queues a raft message for a peer.
    fn send(&self, to: ServerId, message: RaftMessage);
    /// Sends a snapshot message with its file, on a separate, rate-limited path.
    fn send_snapshot(&self, to: ServerId, message: RaftMessage, file: File);
}
