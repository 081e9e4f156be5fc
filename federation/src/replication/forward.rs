//! Forwards commands from a follower to the leader, with one stream per current or previous leader.
//!
//! Invariant: commands keep their order up to the leader's log, because a session's writes are numbered and reordered ones
//! are refused. Errors distinguish a command that was never sent from one that may still be applied.

use crate::replication::writer::{CommittedWrite, WriteError};
use bytes::Bytes;
use sealane_core::identity::ServerId;
use sealane_core::reply::Reply;
use sealane_federation_consensus::transport::grpc::PeerDialer;
use sealane_proto::Wire;
use sealane_proto::peer::v1 as pb;
use sealane_proto::peer::v1::forwarded::Kind;
use sealane_proto::peer::v1::peer_client::PeerClient;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Maximum number of commands queued for forwarding to one leader. Beyond that, writers get `Busy`.
const FORWARD_QUEUE_CAPACITY: usize = 1024;
/// Maximum number of forwarded commands per stream that the leader has not answered yet.
const MAX_IN_FLIGHT_COMMANDS: usize = 4096;
/// Maximum number of commands in one batch forwarded to the leader.
const MAX_BATCH_COMMANDS: usize = 128;
/// Maximum command bytes per batch, to stay below the server's decoding limit.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Maximum number of command batches buffered on one forwarding stream.
const MAX_IN_FLIGHT_BATCHES: usize = 4;
/// How often a forwarding stream at its in-flight limit checks for writers that timed out, to free their slots.
const ABANDONED_WRITE_POLL_INTERVAL: Duration = Duration::from_secs(1);

type ForwardResult = Result<CommittedWrite, WriteError>;

/// A command and its waiting writer.
struct ForwardedCommand {
    command: Bytes,
    answer: oneshot::Sender<ForwardResult>,
}

impl ForwardedCommand {
    /// Fails a command that was never sent to the leader: its writer gets `NoLeader`.
    fn refuse(self) {
        // Ignore send errors: they only mean that the writer has stopped waiting.
        let _ = self.answer.send(Err(WriteError::NoLeader));
    }
}

/// Holds the forwarding streams to the other servers.
pub(crate) struct LeaderForwarder {
    dial: PeerDialer,
    streams: Mutex<BTreeMap<ServerId, mpsc::Sender<ForwardedCommand>>>,
}

impl LeaderForwarder {
    /// Creates a forwarder without streams.
    pub(crate) fn new(dial: PeerDialer) -> Self {
        LeaderForwarder { dial, streams: Mutex::default() }
    }

    /// Forwards a command for the leader to commit. The command's position among other commands is fixed when the future is
    /// first polled.
    pub(crate) async fn forward(&self, leader: ServerId, command: Bytes) -> ForwardResult {
        let (answer, outcome) = oneshot::channel();
        self.enqueue(leader, ForwardedCommand { command, answer })?;
        // If the stream ends after the command is sent and before its reply arrives, the outcome is unknown.
        outcome.await.unwrap_or(Err(WriteError::Unknown))
    }

    fn enqueue(&self, leader: ServerId, mut forwarded: ForwardedCommand) -> Result<(), WriteError> {
        use mpsc::error::TrySendError;
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = streams.get(&leader) {
            match queue.try_send(forwarded) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(_)) => return Err(WriteError::Busy),
                Err(TrySendError::Closed(back)) => forwarded = back,
            }
        }
        let channel = (self.dial)(leader).ok_or(WriteError::NoLeader)?;
        let (queue, commands) = mpsc::channel(FORWARD_QUEUE_CAPACITY);
        // The queue is empty, so the send cannot fail.
        let _ = queue.try_send(forwarded);
        tokio::spawn(run_stream(leader, channel, commands));
        streams.insert(leader, queue);
        Ok(())
    }
}

impl fmt::Debug for LeaderForwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderForwarder").finish_non_exhaustive()
    }
}

/// Runs one stream until it breaks or all senders are gone.
async fn run_stream(leader: ServerId, channel: Channel, mut commands: mpsc::Receiver<ForwardedCommand>) {
    let reason = match exchange(channel, &mut commands).await {
        Ok(()) => None,
        Err(status) => Some(sealane_runtime::error_text::error_chain(&status)),
    };
    tracing::debug!(%leader, reason, "the stream of commands to the leader ended");
    // Close the queue before draining it, so that a command being queued right now is refused too.
    commands.close();
    while let Some(unsent) = commands.recv().await {
        unsent.refuse();
    }
}

async fn exchange(
    channel: Channel,
    commands: &mut mpsc::Receiver<ForwardedCommand>,
) -> Result<(), tonic::Status> {
    let (batches, stream) = mpsc::channel(MAX_IN_FLIGHT_BATCHES);
    let mut client = PeerClient::new(channel);
    let mut outcomes = client.forward(ReceiverStream::new(stream)).await?.into_inner();
    let mut sent = InFlightCommands::default();
    let mut poll = tokio::time::interval(ABANDONED_WRITE_POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Reserve stream capacity before dequeuing a command, so that every command is either sent or still queued and known to
    // be unsent.
    let mut permit = None;
    loop {
        tokio::select! {
            answered = outcomes.message() => match answered? {
                Some(answered) => answered.outcomes.into_iter().for_each(|o| sent.answer(o)),
                None => return Ok(()),
            },
            free = batches.reserve(), if permit.is_none() && sent.has_capacity() => match free {
                Ok(free) => permit = Some(free),
                Err(_) => return Ok(()),
            },
            first = commands.recv(), if permit.is_some() => {
                let (Some(first), Some(permit)) = (first, permit.take()) else { return Ok(()) };
                permit.send(pb::ForwardBatch { commands: sent.batch(first, commands) });
            }
            // Wake periodically, so that commands whose writers timed out stop counting towards the in-flight limit even if
            // the leader never replies.
            _ = poll.tick(), if !sent.has_capacity() => {}
        }
    }
}

/// The sent, unanswered commands, by number.
#[derive(Default)]
struct InFlightCommands {
    waiting: HashMap<u64, oneshot::Sender<ForwardResult>>,
    last: u64,
}

impl InFlightCommands {
    /// Whether another command may be sent. Commands whose writers stopped waiting are dropped only when a slot is needed.
    fn has_capacity(&mut self) -> bool {
        if self.waiting.len() >= MAX_IN_FLIGHT_COMMANDS {
            self.waiting.retain(|_, answer| !answer.is_closed());
        }
        self.waiting.len() < MAX_IN_FLIGHT_COMMANDS
    }

    /// Builds one batch from the queued commands.
    fn batch(
        &mut self,
        first: ForwardedCommand,
        commands: &mut mpsc::Receiver<ForwardedCommand>,
    ) -> Vec<pb::Forward> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        let mut next = Some(first);
        while let Some(ForwardedCommand { command, answer }) = next {
            self.last += 1;
            bytes += command.len();
            self.waiting.insert(self.last, answer);
            batch.push(pb::Forward { number: self.last, command });
            let room = batch.len() < MAX_BATCH_COMMANDS && bytes < MAX_BATCH_BYTES;
            next = if room { commands.try_recv().ok() } else { None };
        }
        batch
    }

    fn answer(&mut self, outcome: pb::Forwarded) {
        let Some(writer) = self.waiting.remove(&outcome.number) else { return };
        let _ = writer.send(match outcome.kind {
            Some(Kind::Committed(done)) => Reply::decode(&done.reply)
                .map(|reply| CommittedWrite { index: done.index, reply })
                .map_err(|_| WriteError::Unknown),
            Some(Kind::NotLeader(_)) => Err(WriteError::NoLeader),
            Some(Kind::Busy(_)) => Err(WriteError::Busy),
            Some(Kind::Refused(refused)) => Err(WriteError::Refused(refused.reason)),
            Some(Kind::Unknown(_)) | None => Err(WriteError::Unknown),
        });
    }
}

#[cfg(test)]
mod tests;
