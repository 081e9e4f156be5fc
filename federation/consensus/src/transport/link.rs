//! The replica's side of the raft transport: it receives peers' messages and the transport's reports of undelivered
//! messages.

use crate::inbox::RaftInbox;
use crate::node::NodeInput;
use crate::store::log::LogPosition;
use crate::store::snapshot::{IncomingSnapshot, SnapshotError};
use crate::wire::{self, RaftWireError};
use raft::eraftpb::{Message, MessageType};
use sealane_core::identity::{FederationId, ServerId};
use sealane_proto::peer::v1::RaftMessage;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The operations on the raft loop's input queue that a `ReplicaLink` needs, as a trait that hides the state machine's reply
/// type.
trait InboxSink: Send + Sync {
    fn message(&self, message: Message) -> bool;
    fn report(&self, input: NodeInput);
    fn is_closed(&self) -> bool;
}

impl<R: Send> InboxSink for RaftInbox<R> {
    fn message(&self, message: Message) -> bool {
        RaftInbox::message(self, message)
    }

    fn report(&self, input: NodeInput) {
        RaftInbox::report(self, input);
    }

    fn is_closed(&self) -> bool {
        self.closed().is_some()
    }
}

/// The entry point through which peers reach a replica. Cheap to clone.
#[derive(Clone)]
pub struct ReplicaLink {
    id: ServerId,
    federation: FederationId,
    snapshots: PathBuf,
    inbox: Arc<dyn InboxSink>,
    receiving: Arc<Semaphore>,
}

/// Why a peer's message or snapshot is refused.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The sender named in the message is not the server that the connection's certificate identifies.
    #[error("server {peer} sent a message from server {from}")]
    Forged {
        /// The authenticated peer.
        peer: ServerId,
        /// The sender that the message claims.
        from: u64,
    },
    /// The message is for another server.
    #[error("a message for server {to} was delivered to server {here}")]
    Misdirected {
        /// The addressee.
        to: u64,
        /// This server.
        here: ServerId,
    },
    /// The message is from another federation.
    #[error("server {0} belongs to another federation")]
    Foreign(ServerId),
    /// The message is invalid.
    #[error("server {peer} sent an invalid message: {source}")]
    Malformed {
        /// The sender.
        peer: ServerId,
        /// The reason why the message is invalid.
        source: RaftWireError,
    },
    /// A snapshot is being received already.
    #[error("this server is already receiving another snapshot")]
    Busy,
    /// The snapshot is incomplete, or could not be stored.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The replica has stopped.
    #[error("the replica is not accepting messages")]
    Stopped,
}

impl ReplicaLink {
    pub(crate) fn new<R: Send + 'static>(
        id: ServerId,
        federation: FederationId,
        snapshots: PathBuf,
        inbox: Arc<RaftInbox<R>>,
    ) -> Self {
        ReplicaLink { id, federation, snapshots, inbox, receiving: Arc::new(Semaphore::new(1)) }
    }

    /// This server's id.
    pub fn id(&self) -> ServerId {
        self.id
    }

    /// The federation id, which every batch and snapshot carries.
    pub fn federation(&self) -> FederationId {
        self.federation
    }

    fn check(
        &self,
        peer: ServerId,
        federation: &[u8],
        message: RaftMessage,
    ) -> Result<Message, ReceiveError> {
        if federation != self.federation.0 {
            return Err(ReceiveError::Foreign(peer));
        }
        if message.from != peer.0 {
            return Err(ReceiveError::Forged { peer, from: message.from });
        }
        if message.to != self.id.0 {
            return Err(ReceiveError::Misdirected { to: message.to, here: self.id });
        }
        wire::message_from_wire(message).map_err(|source| ReceiveError::Malformed { peer, source })
    }

    /// Delivers messages from an authenticated connection of `peer`.
    pub fn deliver(
        &self,
        peer: ServerId,
        federation: &[u8],
        messages: Vec<RaftMessage>,
    ) -> Result<(), ReceiveError> {
        for message in messages {
            let message = self.check(peer, federation, message)?;
            if message.get_msg_type() == MessageType::MsgSnapshot {
                // A snapshot message must arrive with its file.
                return Err(ReceiveError::Malformed { peer, source: RaftWireError::Unknown("message type") });
            }
            if !self.inbox.message(message) {
                // Fail the stream, so that the peer reconnects instead of sending to a stopped replica.
                if self.inbox.is_closed() {
                    return Err(ReceiveError::Stopped);
                }
                tracing::debug!(%peer, "dropped a message: the inbox is full");
            }
        }
        Ok(())
    }

    /// Starts receiving a snapshot. Only one at a time, because a second would compete for the same disk.
    pub fn receive(
        &self,
        peer: ServerId,
        federation: &[u8],
        message: RaftMessage,
        size: u64,
    ) -> Result<SnapshotReceiver, ReceiveError> {
        let message = self.check(peer, federation, message)?;
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return Err(ReceiveError::Malformed { peer, source: RaftWireError::Unknown("message type") });
        }
        let permit = self.receiving.clone().try_acquire_owned().map_err(|_| ReceiveError::Busy)?;
        let metadata = message.get_snapshot().get_metadata();
        let position = LogPosition { index: metadata.index, term: metadata.term };
        let incoming = IncomingSnapshot::create(&self.snapshots, peer, position, size)?;
        Ok(SnapshotReceiver { link: self.clone(), message, incoming, _permit: permit })
    }

    /// Tells raft about a snapshot that is already complete and stored.
    pub(crate) fn installed(
        &self,
        peer: ServerId,
        federation: &[u8],
        message: RaftMessage,
    ) -> Result<(), ReceiveError> {
        let message = self.check(peer, federation, message)?;
        if self.inbox.message(message) { Ok(()) } else { Err(ReceiveError::Stopped) }
    }

    /// Reports that a message to this peer was lost.
    pub fn unreachable(&self, peer: ServerId) {
        self.inbox.report(NodeInput::Unreachable(peer.0));
    }

    /// Reports whether a snapshot was delivered to this peer.
    pub fn snapshot_sent(&self, peer: ServerId, delivered: bool) {
        self.inbox.report(NodeInput::SnapshotSent(peer.0, delivered));
    }
}

/// Receives one snapshot. Its methods block on disk I/O, so do not call them on an async thread.
pub struct SnapshotReceiver {
    link: ReplicaLink,
    message: Message,
    incoming: IncomingSnapshot,
    _permit: OwnedSemaphorePermit,
}

impl SnapshotReceiver {
    /// Appends the next bytes of the file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        Ok(self.incoming.push(bytes)?)
    }

    /// Verifies the received snapshot file and notifies raft.
    pub fn finish(self) -> Result<(), ReceiveError> {
        let SnapshotReceiver { link, message, incoming, _permit } = self;
        let (header, path) = incoming.finish(link.federation)?;
        let promised = message.get_snapshot().get_metadata();
        if header.metadata != *promised {
            crate::store::durable::remove_file(&path).map_err(|source| SnapshotError::Io {
                doing: "remove",
                path: path.clone(),
                source,
            })?;
            let why = "its header and its message contradict each other";
            return Err(SnapshotError::Damaged { path, why }.into());
        }
        if link.inbox.message(message) { Ok(()) } else { Err(ReceiveError::Stopped) }
    }
}
