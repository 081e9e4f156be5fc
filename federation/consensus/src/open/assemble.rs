//! Assembles a replica from opened storage, real or simulated.

use crate::driver::{DiskFullState, EffectExecutor, EffectExecutorParts, RaftDriver, SnapshotStore};
use crate::fault_injection::InjectedFault;
use crate::inbox::RaftInbox;
use crate::node::{NodeConfig, NodeStart, RaftNode};
use crate::replica::{Replica, ReplicaShared};
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::status::RaftStatus;
use crate::store::image::RestartImageStore;
use crate::store::log::RaftLog;
use crate::transport::{RaftTransport, ReplicaLink};
use arc_swap::ArcSwap;
use raft::eraftpb::SnapshotMetadata;
use sealane_core::identity::{FederationId, ServerId};
use sealane_runtime::file::FileLock;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{broadcast, watch};

/// How many applied rounds (raft loop iterations) a subscriber may fall behind before it gets a lag error. Each round holds
/// a state that shares unchanged structure with the next.
const APPLIED_ROUNDS_CAPACITY: usize = 256;

/// The components of a replica.
pub(crate) struct ReplicaParts<M, L> {
    pub(crate) id: ServerId,
    pub(crate) federation: FederationId,
    pub(crate) version: u32,
    pub(crate) tick: Duration,
    pub(crate) node: NodeConfig,
    pub(crate) log: L,
    pub(crate) machine: M,
    pub(crate) applied: SnapshotMetadata,
    pub(crate) image: Box<dyn RestartImageStore>,
    /// The latest verified snapshot.
    pub(crate) snapshot: Option<SnapshotMetadata>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    /// The directory for snapshots received from peers.
    pub(crate) dir: PathBuf,
    /// The random seed. It must differ in every run.
    pub(crate) seed: u64,
    pub(crate) fault: Option<InjectedFault>,
    pub(crate) lock: Option<FileLock>,
    pub(crate) now: Instant,
}

impl<M: StateMachine, L: RaftLog> ReplicaParts<M, L> {
    /// Builds the driver, not yet running, and the replica handle.
    pub(crate) fn assemble(
        self,
        connect: impl FnOnce(ReplicaLink) -> Arc<dyn RaftTransport>,
    ) -> Result<(RaftDriver<M, L>, Replica<M>), FatalReplicaError> {
        let ReplicaParts { id, federation, version, machine, applied, snapshots, fault, .. } = self;
        let inbox = Arc::new(RaftInbox::new());
        let link = ReplicaLink::new(id, federation, self.dir, inbox.clone());
        let shared = Arc::new(ReplicaShared {
            inbox,
            state: ArcSwap::from_pointee((applied.index, machine.clone())),
            applied: watch::Sender::new(applied.index),
            stored_commit: self.log.hard_state().commit,
            rounds: broadcast::Sender::new(APPLIED_ROUNDS_CAPACITY),
            status: watch::Sender::new(RaftStatus::new(id)),
            stopped: watch::Sender::new(None),
        });
        let (log, snapshot, seed) = (self.log, self.snapshot, self.seed);
        let node = RaftNode::new(
            NodeStart {
                id: id.0,
                log,
                applied: applied.clone(),
                snapshot,
                seed,
                is_revocation: M::is_revocation,
                fault,
            },
            self.node,
        )?;
        let actor = EffectExecutor::new(EffectExecutorParts {
            machine,
            applied,
            image: self.image,
            transport: connect(link.clone()),
            shared: shared.clone(),
            snapshots,
            federation,
            version,
            fault,
        });
        let driver = RaftDriver {
            node,
            actor,
            shared: shared.clone(),
            tick: self.tick,
            max_catch_up_ticks: u32::try_from(self.node.heartbeat_ticks).unwrap_or(1).max(1),
            status: RaftStatus::new(id),
            last_tick: self.now,
            disk_full: DiskFullState::default(),
            fault,
            _lock: self.lock,
        };
        Ok((driver, Replica { shared, link }))
    }
}
