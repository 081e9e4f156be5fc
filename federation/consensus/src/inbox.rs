//! The raft thread's only input: bounded, non-blocking queues that are drained all at once.
//!
//! When a queue is full, a proposal or read is refused, and a peer's message is dropped as a network might drop it.

use crate::error::{MembershipChangeError, ProposeError, ReadIndexError};
use crate::node::NodeInput;
use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, Message};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::oneshot;

/// Maximum queued proposals: far more than one iteration of the raft loop handles, but few enough that the last is answered
/// in time.
const MAX_PROPOSALS: usize = 8192;
/// Maximum total size of queued proposals.
const MAX_PROPOSAL_BYTES: usize = 16 << 20;
/// Maximum queued reads. Each is small.
const MAX_READS: usize = 65_536;
/// Maximum queued raft messages: several times the sum of all peers' in-flight windows.
const MAX_MESSAGES: usize = 4096;
/// Maximum total size of the entries in queued messages.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Maximum queued control requests and peer status reports. Only a bug produces many.
const MAX_CONTROLS: usize = 1024;

/// The channel that returns a proposal's result.
pub(crate) type ProposeReply<R> = oneshot::Sender<Result<(u64, R), ProposeError>>;

/// A command and its waiting caller.
pub(crate) struct QueuedProposal<R> {
    pub(crate) command: Bytes,
    pub(crate) reply: ProposeReply<R>,
}

/// A request to the raft thread other than a proposal, a read or a peer's message, such as a membership change.
pub(crate) enum ControlRequest {
    /// Changes the raft group's membership, and returns the result on the channel.
    Change(ConfChangeType, u64, oneshot::Sender<Result<u64, MembershipChangeError>>),
    /// An input that is passed to the raft node unchanged.
    Input(NodeInput),
}

/// All proposals, reads, messages and control requests queued since the raft thread last drained its inbox.
pub(crate) struct InboxBatch<R> {
    pub(crate) proposals: Vec<QueuedProposal<R>>,
    pub(crate) reads: Vec<oneshot::Sender<Result<u64, ReadIndexError>>>,
    pub(crate) messages: Vec<Message>,
    pub(crate) controls: Vec<ControlRequest>,
    pub(crate) shutdown: bool,
}

struct InboxQueues<R> {
    work: InboxBatch<R>,
    proposal_bytes: usize,
    message_bytes: usize,
    /// Whether the raft thread is asleep and has not been notified yet.
    asleep: bool,
    /// Why the raft thread's input queues were closed, if they are.
    closed: Option<Arc<str>>,
}

/// The raft thread's input queues, shared with their producers.
pub(crate) struct RaftInbox<R> {
    queues: Mutex<InboxQueues<R>>,
    arrived: Condvar,
}

fn empty_batch<R>() -> InboxBatch<R> {
    InboxBatch {
        proposals: Vec::new(),
        reads: Vec::new(),
        messages: Vec::new(),
        controls: Vec::new(),
        shutdown: false,
    }
}

impl<R> InboxBatch<R> {
    fn is_empty(&self) -> bool {
        !self.shutdown
            && self.proposals.is_empty()
            && self.reads.is_empty()
            && self.messages.is_empty()
            && self.controls.is_empty()
    }
}

impl<R> RaftInbox<R> {
    pub(crate) fn new() -> Self {
        let queues = InboxQueues {
            work: empty_batch(),
            proposal_bytes: 0,
            message_bytes: 0,
            asleep: false,
            closed: None,
        };
        RaftInbox { queues: Mutex::new(queues), arrived: Condvar::new() }
    }

    /// Locks the queues. Ignores poisoning: nothing panics while holding the lock.
    fn lock(&self) -> MutexGuard<'_, InboxQueues<R>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the raft thread only if it sleeps. A busy thread polls by itself, and a syscall per proposal would dominate the
    /// cost of queueing.
    fn wake(&self, mut queues: MutexGuard<'_, InboxQueues<R>>) {
        let asleep = std::mem::take(&mut queues.asleep);
        drop(queues);
        if asleep {
            self.arrived.notify_one();
        }
    }

    /// Why the replica stopped, if it did.
    pub(crate) fn closed(&self) -> Option<Arc<str>> {
        self.lock().closed.clone()
    }

    /// Queues a proposal.
    pub(crate) fn propose(&self, proposal: QueuedProposal<R>) -> Result<(), ProposeError> {
        let mut queues = self.lock();
        if let Some(reason) = &queues.closed {
            return Err(ProposeError::Stopped(reason.to_string()));
        }
        let bytes = queues.proposal_bytes + proposal.command.len();
        if queues.work.proposals.len() >= MAX_PROPOSALS || bytes > MAX_PROPOSAL_BYTES {
            return Err(ProposeError::Busy);
        }
        queues.proposal_bytes = bytes;
        queues.work.proposals.push(proposal);
        self.wake(queues);
        Ok(())
    }

    /// Queues a read.
    pub(crate) fn read(
        &self,
        reply: oneshot::Sender<Result<u64, ReadIndexError>>,
    ) -> Result<(), ReadIndexError> {
        let mut queues = self.lock();
        if let Some(reason) = &queues.closed {
            return Err(ReadIndexError::Stopped(reason.to_string()));
        }
        if queues.work.reads.len() >= MAX_READS {
            return Err(ReadIndexError::Busy);
        }
        queues.work.reads.push(reply);
        self.wake(queues);
        Ok(())
    }

    /// Queues a peer's message. Returns false if it was dropped.
    pub(crate) fn message(&self, message: Message) -> bool {
        let bytes: usize = message.entries.iter().map(|e| e.data.len()).sum();
        let mut queues = self.lock();
        let full =
            queues.work.messages.len() >= MAX_MESSAGES || queues.message_bytes + bytes > MAX_MESSAGE_BYTES;
        if full || queues.closed.is_some() {
            return false;
        }
        queues.message_bytes += bytes;
        queues.work.messages.push(message);
        self.wake(queues);
        true
    }

    /// Queues a control request. Returns false if it was dropped.
    pub(crate) fn control(&self, control: ControlRequest) -> bool {
        let mut queues = self.lock();
        if queues.closed.is_some() || queues.work.controls.len() >= MAX_CONTROLS {
            return false;
        }
        queues.work.controls.push(control);
        self.wake(queues);
        true
    }

    /// Queues a peer or snapshot status report. None is dropped, because losing one could stall replication to a peer, and
    /// each kind is bounded by the number of peers. Duplicate `Unreachable` reports are merged.
    pub(crate) fn report(&self, input: NodeInput) {
        let mut queues = self.lock();
        if queues.closed.is_some() {
            return;
        }
        let is_duplicate = |c: &ControlRequest| matches!((c, &input), (ControlRequest::Input(NodeInput::Unreachable(a)), NodeInput::Unreachable(b)) if a == b);
        if !queues.work.controls.iter().any(is_duplicate) {
            queues.work.controls.push(ControlRequest::Input(input));
            self.wake(queues);
        }
    }

    /// Asks the raft thread to shut down.
    pub(crate) fn shutdown(&self) {
        let mut queues = self.lock();
        queues.work.shutdown = true;
        self.wake(queues);
    }

    /// Closes the raft thread's input queues and drops everything queued.
    pub(crate) fn close(&self, reason: &str) {
        let mut queues = self.lock();
        queues.closed.get_or_insert_with(|| reason.into());
        queues.work = empty_batch();
    }

    /// Drains the queues, waiting until there is work or the deadline passes.
    pub(crate) fn take(&self, until: Instant) -> InboxBatch<R> {
        let mut queues = self.lock();
        while queues.work.is_empty() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            queues.asleep = true;
            queues = self.arrived.wait_timeout(queues, left).unwrap_or_else(PoisonError::into_inner).0;
            queues.asleep = false;
        }
        (queues.proposal_bytes, queues.message_bytes) = (0, 0);
        std::mem::replace(&mut queues.work, empty_batch())
    }
}
