//! The raft transport over gRPC: one stream of message batches per peer, and a separate stream per snapshot.
//!
//! The server side is two functions for the service implementation. They trust their `peer` argument, which must come from
//! the connection's certificate.

use super::{RaftTransport, ReceiveError, ReplicaLink, SnapshotReceiver};
use bytes::Bytes;
use sealane_core::identity::ServerId;
use sealane_proto::peer::v1::peer_client::PeerClient;
use sealane_proto::peer::v1::snapshot_chunk::Kind;
use sealane_proto::peer::v1::{RaftAck, RaftBatch, RaftMessage, SnapshotAck, SnapshotBegin, SnapshotChunk};
use std::collections::HashMap;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// Maximum queued messages per peer, enough for several append windows. More are dropped.
const PEER_QUEUE_CAPACITY: usize = 1024;
/// Maximum messages per batch.
const MAX_BATCH_MESSAGES: usize = 128;
/// Maximum entry bytes per batch, to stay below the server's decoding limit.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Maximum batches buffered per connection.
const MAX_IN_FLIGHT_BATCHES: usize = 4;
/// The pause before a peer is dialled again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The minimum interval between warnings about an unreachable peer.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The size of one snapshot chunk.
const SNAPSHOT_CHUNK_BYTES: usize = 128 << 10;
/// The rate limit of snapshot transfers, in bytes per second.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 64 << 20;
/// Maximum concurrent snapshot transfers. More would only share the same bandwidth.
const MAX_CONCURRENT_SNAPSHOTS: usize = 2;
/// Timeouts for transferring one snapshot chunk, and for the receiver's final verification of the snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
const SNAPSHOT_VERIFY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the gRPC channel to a server, if its address is known.
pub type PeerDialer = Arc<dyn Fn(ServerId) -> Option<Channel> + Send + Sync>;

/// Sends raft messages to peers over gRPC. Dropping the transport stops its tasks.
pub struct GrpcTransport {
    link: ReplicaLink,
    dial: PeerDialer,
    runtime: Handle,
    peers: Mutex<HashMap<ServerId, PeerSender>>,
    snapshots: Arc<Semaphore>,
}

struct PeerSender {
    queue: mpsc::Sender<RaftMessage>,
    task: JoinHandle<()>,
}

impl Drop for PeerSender {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl GrpcTransport {
    /// A transport whose tasks run on `runtime`.
    pub fn new(link: ReplicaLink, dial: PeerDialer, runtime: Handle) -> Self {
        let (peers, snapshots) = (Mutex::default(), Arc::new(Semaphore::new(MAX_CONCURRENT_SNAPSHOTS)));
        GrpcTransport { link, dial, runtime, peers, snapshots }
    }
}

impl RaftTransport for GrpcTransport {
    fn send(&self, to: ServerId, message: RaftMessage) {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let peer = peers.entry(to).or_insert_with(|| {
            let (queue, messages) = mpsc::channel(PEER_QUEUE_CAPACITY);
            let task = self.runtime.spawn(send_loop(to, self.link.clone(), self.dial.clone(), messages));
            PeerSender { queue, task }
        });
        if peer.queue.try_send(message).is_err() {
            self.link.unreachable(to);
        }
    }

    fn send_snapshot(&self, to: ServerId, message: RaftMessage, file: File) {
        let (link, dial, permits) = (self.link.clone(), self.dial.clone(), self.snapshots.clone());
        self.runtime.spawn(async move {
            // Acquiring the permit cannot fail, because the semaphore is never closed.
            let _permit = permits.acquire().await;
            let index = message.snapshot.as_ref().map_or(0, |s| s.index);
            let sent = match dial(to) {
                Some(channel) => send_snapshot(&link, channel, message, file).await,
                None => Err(Status::unavailable("the peer's address is unknown")),
            };
            match &sent {
                Ok(()) => tracing::info!(peer = %to, index, "sent a snapshot"),
                Err(status) => {
                    let reason = status.message();
                    tracing::warn!(peer = %to, index, reason, "failed to send a snapshot; retrying");
                }
            }
            link.snapshot_sent(to, sent.is_ok());
        });
    }
}

/// Maintains a stream to one peer. Messages queued while it is down are dropped.
async fn send_loop(
    to: ServerId,
    link: ReplicaLink,
    dial: PeerDialer,
    mut messages: mpsc::Receiver<RaftMessage>,
) {
    let mut throttle = ErrorLogThrottle::default();
    while let Some(first) = messages.recv().await {
        if let Some(channel) = dial(to) {
            let (batches, stream) = mpsc::channel(MAX_IN_FLIGHT_BATCHES);
            let mut client = PeerClient::new(channel);
            let began = Instant::now();
            let ended = tokio::select! {
                answer = client.raft(ReceiverStream::new(stream)) => answer.err(),
                () = pump(&link, first, &mut messages, batches) => None,
            };
            let reason = ended.map(|status| sealane_runtime::error_text::error_chain(&status));
            tracing::debug!(peer = %to, reason, "the stream to a peer ended");
            if let Some(reason) = reason.filter(|reason| throttle.should_log(reason, began, Instant::now())) {
                tracing::warn!(peer = %to, reason, "cannot connect to another server; retrying");
            }
        }
        link.unreachable(to);
        sleep(RECONNECT_DELAY).await;
        // Drop messages queued during the reconnect delay. Raft resends those that it still needs.
        while messages.try_recv().is_ok() {}
    }
}

/// The last logged reason why a peer is unreachable, to avoid logging it ten times a second.
#[derive(Debug, Default)]
struct ErrorLogThrottle(Option<(String, Instant)>);

impl ErrorLogThrottle {
    /// Whether to log the error that ended a stream to a peer, or to suppress it as a repeat. The stream started at `began`.
    fn should_log(&mut self, reason: &str, began: Instant, now: Instant) -> bool {
        let is_repeat = self.0.as_ref().is_some_and(|(last, at)| {
            now - *at < ERROR_LOG_INTERVAL || (last == reason && now - began < ERROR_LOG_INTERVAL)
        });
        if !is_repeat {
            self.0 = Some((reason.to_owned(), now));
        }
        !is_repeat
    }
}

/// Batches queued messages, in order, until the stream closes.
async fn pump(
    link: &ReplicaLink,
    first: RaftMessage,
    messages: &mut mpsc::Receiver<RaftMessage>,
    batches: mpsc::Sender<RaftBatch>,
) {
    let federation = Bytes::copy_from_slice(&link.federation().0);
    let mut next = Some(first);
    while let Some(message) = next {
        let mut bytes = entry_bytes(&message);
        let mut batch = RaftBatch { federation: federation.clone(), messages: vec![message] };
        while batch.messages.len() < MAX_BATCH_MESSAGES
            && bytes < MAX_BATCH_BYTES
            && let Ok(message) = messages.try_recv()
        {
            bytes += entry_bytes(&message);
            batch.messages.push(message);
        }
        if batches.send(batch).await.is_err() {
            return;
        }
        next = messages.recv().await;
    }
}

fn entry_bytes(message: &RaftMessage) -> usize {
    message.entries.iter().map(|e| e.data.len() + 32).sum()
}

async fn send_snapshot(
    link: &ReplicaLink,
    channel: Channel,
    message: RaftMessage,
    file: File,
) -> Result<(), Status> {
    let size = file.metadata().map_err(Status::from)?.len();
    let (chunks, stream) = mpsc::channel(MAX_IN_FLIGHT_BATCHES);
    let federation = Bytes::copy_from_slice(&link.federation().0);
    let begin = SnapshotBegin { federation, message: Some(message), size };
    let feed = async {
        feed(chunks, begin, file).await?;
        // The receiver replies only after it has verified the whole snapshot.
        sleep(SNAPSHOT_VERIFY_TIMEOUT).await;
        Err(Status::deadline_exceeded("the receiver did not verify the snapshot in time"))
    };
    let mut client = PeerClient::new(channel);
    tokio::select! {
        answer = client.snapshot(ReceiverStream::new(stream)) => answer.map(drop),
        failed = feed => failed,
    }
}

async fn feed(chunks: mpsc::Sender<SnapshotChunk>, begin: SnapshotBegin, file: File) -> Result<(), Status> {
    let send = async |kind: Kind| {
        let sent = timeout(SNAPSHOT_CHUNK_TIMEOUT, chunks.send(SnapshotChunk { kind: Some(kind) })).await;
        match sent {
            Ok(Ok(())) => Ok(()),
            // The snapshot's request stream is closed. Do not fail here: wait, because the RPC's own result carries the
            // error.
            Ok(Err(_)) => std::future::pending().await,
            Err(_) => Err(Status::deadline_exceeded("the receiver stopped reading the snapshot")),
        }
    };
    send(Kind::Begin(begin)).await?;
    let started = Instant::now();
    let mut file = tokio::fs::File::from_std(file);
    let mut sent: u64 = 0;
    loop {
        let mut piece = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES);
        let read = (&mut file)
            .take(SNAPSHOT_CHUNK_BYTES as u64)
            .read_to_end(&mut piece)
            .await
            .map_err(Status::from)?;
        if read == 0 {
            return Ok(());
        }
        send(Kind::Data(piece.into())).await?;
        sent += read as u64;
        sleep_until(
            started + Duration::from_nanos(sent.saturating_mul(1_000_000_000) / SNAPSHOT_BYTES_PER_SECOND),
        )
        .await;
    }
}

fn refusal(error: &ReceiveError) -> Status {
    let message = error.to_string();
    match error {
        ReceiveError::Forged { .. } | ReceiveError::Foreign(_) => Status::permission_denied(message),
        ReceiveError::Misdirected { .. } | ReceiveError::Malformed { .. } => {
            Status::invalid_argument(message)
        }
        ReceiveError::Busy => Status::resource_exhausted(message),
        ReceiveError::Snapshot(_) => Status::data_loss(message),
        ReceiveError::Stopped => Status::unavailable(message),
    }
}

/// Serves `Peer.Raft` for an authenticated peer.
pub async fn serve_raft(
    link: &ReplicaLink,
    peer: ServerId,
    mut batches: Streaming<RaftBatch>,
) -> Result<RaftAck, Status> {
    while let Some(batch) = batches.message().await? {
        if let Err(error) = link.deliver(peer, &batch.federation, batch.messages) {
            tracing::warn!(%peer, %error, "rejected a message from another server");
            return Err(refusal(&error));
        }
    }
    Ok(RaftAck {})
}

/// Serves `Peer.Snapshot` for an authenticated peer.
pub async fn serve_snapshot(
    link: &ReplicaLink,
    peer: ServerId,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<SnapshotAck, Status> {
    let begin = match next(&mut chunks).await? {
        Some(Kind::Begin(begin)) => begin,
        _ => return Err(Status::invalid_argument("the snapshot did not start with its header")),
    };
    let message = begin
        .message
        .ok_or_else(|| Status::invalid_argument("the snapshot arrived without its raft message"))?;
    let receiving = link.receive(peer, &begin.federation, message, begin.size).map_err(|e| refusal(&e))?;
    let (pieces, receiver) = mpsc::channel::<Bytes>(MAX_IN_FLIGHT_BATCHES);
    let writing = tokio::task::spawn_blocking(move || write(receiving, receiver));
    while let Some(chunk) = next(&mut chunks).await? {
        let Kind::Data(bytes) = chunk else {
            return Err(Status::invalid_argument("the snapshot came with a second header"));
        };
        if pieces.send(bytes).await.is_err() {
            break;
        }
    }
    // An empty chunk marks the end of the snapshot. If the channel closes without one, the sender disconnected.
    let _ = pieces.send(Bytes::new()).await;
    match writing.await {
        Ok(Ok(())) => Ok(SnapshotAck {}),
        Ok(Err(error)) => {
            tracing::warn!(%peer, %error, "rejected a snapshot from another server");
            Err(refusal(&error))
        }
        Err(_) => Err(Status::internal("the receiver could not write the snapshot")),
    }
}

async fn next(chunks: &mut Streaming<SnapshotChunk>) -> Result<Option<Kind>, Status> {
    match timeout(SNAPSHOT_CHUNK_TIMEOUT, chunks.message()).await {
        Ok(chunk) => match chunk? {
            Some(SnapshotChunk { kind: Some(kind) }) => Ok(Some(kind)),
            Some(SnapshotChunk { kind: None }) => {
                Err(Status::invalid_argument("the snapshot has an empty chunk"))
            }
            None => Ok(None),
        },
        Err(_) => Err(Status::deadline_exceeded("the rest of the snapshot did not arrive in time")),
    }
}

fn write(mut receiving: SnapshotReceiver, mut pieces: mpsc::Receiver<Bytes>) -> Result<(), ReceiveError> {
    while let Some(piece) = pieces.blocking_recv() {
        if piece.is_empty() {
            return receiving.finish();
        }
        receiving.push(&piece)?;
    }
    Err(ReceiveError::Stopped)
}

#[cfg(test)]
mod tests;
