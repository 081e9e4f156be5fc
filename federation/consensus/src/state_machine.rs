//! The interface between consensus and the domain: what a replicated state machine must provide.

use sealane_core::time::Millis;
use std::fmt;
use std::sync::Arc;

/// A key and its value, as stored in the restart image and in snapshots.
pub type KeyValueRecord = (Vec<u8>, Vec<u8>);

/// A deterministic state machine that applies committed commands.
///
/// Invariant: `apply` depends only on the machine and its arguments. Two replicas that applied the same log are equal, and
/// `restore(records())` rebuilds the same machine. `Clone` shares structure and is cheap: readers and snapshots clone after
/// every round.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// The reply to an applied command.
    type Reply: Clone + Send + Sync + 'static;

    /// Applies the command committed at `index`. A refusal is a `Reply`; a [`FatalReplicaError`] stops the replica.
    fn apply(
        &mut self,
        index: u64,
        term: u64,
        command: &[u8],
    ) -> Result<AppliedCommand<Self::Reply>, FatalReplicaError>;

    /// Whether a command may take a permission away. A replica never restarts with a state from before such a command that it has
    /// applied, which costs a second sync. It is called for nearly every entry, also with the empty data of raft's own entries.
    fn is_revocation(command: &[u8]) -> bool;

    /// The lowest version of the command set that can apply this command, as far as its bytes can be decoded.
    fn required_version(_command: &[u8]) -> u32 {
        1
    }

    /// Describes a command for the operator, when recovery has to skip it.
    fn describe(command: &[u8]) -> String {
        format!("a command of {} bytes", command.len())
    }

    /// All records of the state.
    fn records(&self) -> Box<dyn Iterator<Item = KeyValueRecord> + Send + '_>;

    /// The approximate number of records, at no cost. A large state has no restart image, and is snapshotted less often.
    fn record_count(&self) -> u64 {
        0
    }

    /// Rebuilds the state machine from exactly these key-value records. With no records, returns the initial state machine.
    /// It must read the iterator to its end, because the error for a snapshot's wrong digest follows the last record.
    fn restore<I>(records: I) -> Result<Self, FatalReplicaError>
    where
        I: Iterator<Item = Result<KeyValueRecord, FatalReplicaError>>;

    /// The lowest version of the command set that a build must support to read this state machine's records.
    fn min_version(&self) -> u32;

    /// After a recovery, starts a new generation (epoch) of state revisions at `now`, because revisions that clients already
    /// received may have been lost.
    fn start_generation(&mut self, _now: Millis) {}
}

/// The result of applying one command.
#[derive(Debug, Clone)]
pub struct AppliedCommand<R> {
    /// The reply to the command's proposer.
    pub reply: R,
    /// The records that the command changed.
    pub dirty: DirtyRecords,
}

/// Changed key-value records of the state. A value of `None` deletes the key.
pub type DirtyRecords = Vec<(Vec<u8>, Option<LazyValue>)>;

/// A record's value that is encoded on demand. Most values of a hot record are replaced before they are written.
#[derive(Clone)]
pub struct LazyValue(Arc<dyn Fn() -> Vec<u8> + Send + Sync>);

impl LazyValue {
    /// The value that `encode` returns.
    pub fn new(encode: impl Fn() -> Vec<u8> + Send + Sync + 'static) -> Self {
        LazyValue(Arc::new(encode))
    }

    /// Encodes the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        (self.0)()
    }
}

#[cfg(test)]
impl From<&str> for LazyValue {
    fn from(text: &str) -> Self {
        let bytes = text.as_bytes().to_vec();
        LazyValue::new(move || bytes.clone())
    }
}

impl fmt::Debug for LazyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyValue")
    }
}

/// Why a replica must stop: the cause and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}{advice}")]
pub struct FatalReplicaError {
    /// What went wrong and forced the replica to stop.
    pub(crate) what: String,
    /// Advice on how to fix the error, if `what` does not include it. It starts with the full stop that separates it from
    /// `what` in the message.
    advice: &'static str,
}

impl FatalReplicaError {
    /// Creates a fatal error with the given reason.
    pub fn new(reason: impl fmt::Display) -> Self {
        FatalReplicaError { what: reason.to_string(), advice: "" }
    }

    /// Creates a fatal error with separate advice on the fix, so that a caller that is already applying the fix can omit it.
    pub fn with_advice(reason: impl fmt::Display, advice: &'static str) -> Self {
        FatalReplicaError { what: reason.to_string(), advice }
    }
}
