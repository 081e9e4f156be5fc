//! Fault injection: deliberate defects, one at a time, to prove that the simulator detects them.
//!
//! No server flag or configuration enables these. `open` always passes `None`; only the simulator can set a fault.

/// A deliberate defect in the raft implementation, injected to prove that the simulator detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InjectedFault {
    /// Injected fault: log writes are acknowledged without an fsync.
    NoFsync,
    /// Injected fault: the replica replies with a vote or a new term without persisting it.
    VoteNotPersisted,
    /// Injected fault: votes and append responses are sent before their data is persisted.
    PromisedBeforePersisted,
    /// Injected fault: a command is acknowledged before it is committed and applied.
    AnsweredBeforeApplied,
    /// Injected fault: the follow-up work that raft returns after a batch is persisted (`LightReady`) is dropped.
    LightReadyDropped,
    /// Injected fault: a read is served without quorum confirmation.
    ReadUnconfirmed,
    /// Injected fault: a snapshot omits the voter configuration.
    SnapshotWithoutConfState,
    /// Injected fault: a revocation is applied before its commit index is persisted.
    CommitNotPersisted,
}

impl InjectedFault {
    /// All faults, with their command-line names and help texts.
    pub const ALL: [(&'static str, InjectedFault, &'static str); 8] = [
        ("no-fsync", InjectedFault::NoFsync, "The log is written, but not synced"),
        (
            "vote-not-persisted",
            InjectedFault::VoteNotPersisted,
            "The replica replies with a vote or a new term before persisting it",
        ),
        (
            "promised-before-persisted",
            InjectedFault::PromisedBeforePersisted,
            "Votes and append responses are sent before their state is persisted",
        ),
        (
            "answered-before-applied",
            InjectedFault::AnsweredBeforeApplied,
            "A command is acknowledged before it is committed and applied",
        ),
        (
            "light-ready-dropped",
            InjectedFault::LightReadyDropped,
            "Raft's LightReady is dropped after a batch is written",
        ),
        ("read-unconfirmed", InjectedFault::ReadUnconfirmed, "A read is served without quorum confirmation"),
        (
            "snapshot-without-confstate",
            InjectedFault::SnapshotWithoutConfState,
            "A snapshot does not say who the voters are",
        ),
        (
            "commit-not-persisted",
            InjectedFault::CommitNotPersisted,
            "A revocation is applied before its commit index is persisted",
        ),
    ];
}
