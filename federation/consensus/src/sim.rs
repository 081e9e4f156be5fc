//! The simulator's interface: a replica without thread, clock, disk or network. The server does not use it.
//!
//! Everything else is the production code: the peer link, the input queue, the raft loop (driver), the raft node and its
//! effect executor. One [`SimReplica::step`] is one iteration of the raft loop.

pub use crate::driver::{SnapshotRecords, SnapshotStore};
pub use crate::fault_injection::InjectedFault;
pub use crate::node::NodeConfig;
pub use crate::open::{ImageLogFit, check_image_fit};
pub use crate::store::image::{RestartImageError, RestartImageStore};
pub use crate::store::log::{LogBatch, LogPosition, RaftLog, RaftLogError};
pub use crate::store::snapshot::{SnapshotError, SnapshotFileHeader, retention};

use crate::driver::RaftDriver;
use crate::error::{ProposeError, ReadIndexError};
use crate::inbox::{ControlRequest, QueuedProposal};
use crate::node::{NodeEffect, NodeInput};
use crate::open::{self, ReplicaParts};
use crate::replica::Replica;
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::status::RaftStatus;
use crate::transport::{RaftTransport, ReceiveError, ReplicaLink};
use bytes::Bytes;
use raft::eraftpb::{HardState, SnapshotMetadata};
use sealane_core::identity::{FederationId, ServerId};
use sealane_proto::peer::v1::RaftMessage;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The components of a simulated replica.
pub struct SimReplicaSetup<M, L> {
    /// This server's id.
    pub id: ServerId,
    /// The federation's id.
    pub federation: FederationId,
    /// The raft tick interval.
    pub tick: Duration,
    /// Raft timeouts and snapshot thresholds.
    pub node: NodeConfig,
    /// The raft log.
    pub log: L,
    /// The state machine.
    pub machine: M,
    /// The state machine's applied position.
    pub applied: SnapshotMetadata,
    /// The restart image.
    pub image: Box<dyn RestartImageStore>,
    /// The metadata of the latest snapshot.
    pub snapshot: Option<SnapshotMetadata>,
    /// The snapshot store.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The random seed. It must differ in every run.
    pub seed: u64,
    /// The fault to inject, if any.
    pub fault: Option<InjectedFault>,
    /// The current simulated time.
    pub now: Instant,
}

/// Receives the result of a proposal.
pub type ProposalReceiver<R> = oneshot::Receiver<Result<(u64, R), ProposeError>>;
/// Receives the read index.
pub type ReadIndexReceiver = oneshot::Receiver<Result<u64, ReadIndexError>>;

/// A replica that runs only when it is stepped.
pub struct SimReplica<M: StateMachine, L: RaftLog> {
    driver: RaftDriver<M, L>,
    replica: Replica<M>,
}

/// The snapshot metadata and raft hard state that every initial voter of a new federation starts with.
pub fn founding(voters: &BTreeSet<ServerId>) -> (SnapshotMetadata, HardState) {
    open::founding(voters)
}

impl<M: StateMachine, L: RaftLog> SimReplica<M, L> {
    /// Creates a replica that resumes from its simulated disk.
    pub fn new(
        setup: SimReplicaSetup<M, L>,
        connect: impl FnOnce(ReplicaLink) -> Arc<dyn RaftTransport>,
    ) -> Result<Self, FatalReplicaError> {
        let parts = ReplicaParts {
            id: setup.id,
            federation: setup.federation,
            version: sealane_core::command::COMMAND_VERSION,
            tick: setup.tick,
            node: setup.node,
            log: setup.log,
            machine: setup.machine,
            applied: setup.applied,
            image: setup.image,
            snapshot: setup.snapshot,
            snapshots: setup.snapshots,
            dir: PathBuf::new(),
            seed: setup.seed,
            fault: setup.fault,
            lock: None,
            now: setup.now,
        };
        let (driver, replica) = parts.assemble(connect)?;
        Ok(SimReplica { driver, replica })
    }

    /// Runs one iteration of the raft loop. `before` sees each effect before it is executed, and may stop the replica there.
    /// Failures of log writes are injected through the log itself instead.
    pub fn step(
        &mut self,
        now: Instant,
        before: &mut dyn FnMut(&'static str) -> Result<(), FatalReplicaError>,
    ) -> Result<(), FatalReplicaError> {
        // Take the queued inputs without blocking, by passing a deadline that has already passed.
        let work = self.driver.shared.inbox.take(Instant::now());
        self.driver.step(work, now, &mut |effect| before(effect_name(effect)))
    }

    /// The time when the next raft tick is due.
    pub fn next_tick(&self) -> Instant {
        self.driver.next_tick()
    }

    /// Queues a proposal.
    pub fn propose(&self, command: Bytes) -> Result<ProposalReceiver<M::Reply>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.driver.shared.inbox.propose(QueuedProposal { command, reply })?;
        Ok(answer)
    }

    /// Requests the read index for a linearizable read.
    pub fn read(&self) -> Result<ReadIndexReceiver, ReadIndexError> {
        let (reply, answer) = oneshot::channel();
        self.driver.shared.inbox.read(reply)?;
        Ok(answer)
    }

    /// Asks the leader to transfer leadership.
    pub fn transfer(&self, to: ServerId) {
        self.driver.shared.inbox.control(ControlRequest::Input(NodeInput::Transfer(to.0)));
    }

    /// The handle through which the simulated transport delivers peer messages to this replica and reports lost messages.
    pub fn link(&self) -> &ReplicaLink {
        &self.replica.link
    }

    /// Tells raft about a peer's snapshot that is already stored.
    pub fn installed(&self, peer: ServerId, message: RaftMessage) -> Result<(), ReceiveError> {
        let federation = self.link().federation();
        self.link().installed(peer, &federation.0, message)
    }

    /// The applied index and the state at that index.
    pub fn state(&self) -> Arc<(u64, M)> {
        self.replica.state()
    }

    /// The replica's status.
    pub fn status(&self) -> RaftStatus {
        self.driver.shared.status.borrow().clone()
    }
}

fn effect_name(effect: &NodeEffect) -> &'static str {
    match effect {
        NodeEffect::Send(_) => "send",
        NodeEffect::Persist(_) => "persist",
        NodeEffect::Install(_) => "install",
        NodeEffect::Apply(..) => "apply",
        NodeEffect::Answer(..) => "answer",
        NodeEffect::BuildSnapshot(_) => "snapshot",
        NodeEffect::Compact(_) => "compact",
    }
}
