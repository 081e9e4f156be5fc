//! The seam between consensus and the domain: what a replicated state machine must offer, and nothing about how.

use sealane_core::time::Millis;
use std::fmt;

/// A key and its value as they rest in the restart image and in snapshots.
pub type Record = (Vec<u8>, Vec<u8>);

/// A deterministic machine that committed commands drive.
///
/// Law: `apply` depends on the machine and its arguments alone; two replicas that applied the same log are equal, and
/// `restore(records())` gives the same machine again. `Clone` shares structure and is cheap: readers and snapshots
/// take one after every round.
pub trait StateMachine: Clone + Send + Sync + 'static {
    /// What a command is answered once it is applied.
    type Reply: Clone + Send + Sync + 'static;

    /// Applies the command committed at `index`. A refusal of the command is a `Reply`; [`Fatal`] stops the replica.
    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<Applied<Self::Reply>, Fatal>;

    /// The version of the command set that a command needs, as far as that can be read.
    fn needs(_command: &[u8]) -> u32 {
        1
    }

    /// What a command would do, for people to whom it is lost.
    fn describe(command: &[u8]) -> String {
        format!("a command of {} bytes", command.len())
    }

    /// The whole content.
    fn records(&self) -> Box<dyn Iterator<Item = Record> + Send + '_>;

    /// The machine that has exactly these records; with none, the initial one.
    fn restore<I>(records: I) -> Result<Self, Fatal>
    where
        I: Iterator<Item = Result<Record, Fatal>>;

    /// The lowest version of the command set that can read this content.
    fn min_version(&self) -> u32;

    /// The history goes on from here by another way, since `now`: what others were told of it after this may be lost.
    fn part(&mut self, _now: Millis) {}
}

/// What one command did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied<R> {
    /// The answer for the proposer.
    pub reply: R,
    /// The records that changed; `None` deletes.
    pub dirty: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Why a replica can not go on: a sentence that names what was met and the way out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}{way_out}")]
pub struct Fatal {
    /// What was met.
    pub(crate) what: String,
    /// What to do about it, where `what` does not say it; with the full stop between them.
    way_out: &'static str,
}

impl Fatal {
    /// A reason to stop.
    pub fn new(reason: impl fmt::Display) -> Self {
        Fatal { what: reason.to_string(), way_out: "" }
    }

    /// The same, with what to do about it apart: whoever does it need not be told again.
    pub fn mended_by(reason: impl fmt::Display, way_out: &'static str) -> Self {
        Fatal { what: reason.to_string(), way_out }
    }
}
