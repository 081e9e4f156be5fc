//! Assembles a replica from opened storage, real or simulated.

use crate::driver::{Actor, Driver, Hands, Room, Snapshots};
use crate::fault_injection::Fault;
use crate::inbox::Inbox;
use crate::node::{Node, NodeConfig, Start};
use crate::replica::{Replica, Shared};
use crate::state_machine::{Fatal, StateMachine};
use crate::status::RaftStatus;
use crate::store::image::StateStore;
use crate::store::log::RaftLog;
use crate::transport::{Link, Transport};
use arc_swap::ArcSwap;
use raft::eraftpb::SnapshotMetadata;
use sealane_core::identity::{FederationId, ServerId};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{broadcast, watch};

/// How many rounds a subscriber may fall behind before it gets a lag error. Each round holds a state that shares unchanged
/// structure with the next.
const ROUNDS: usize = 256;

/// The components of a replica.
pub(crate) struct Parts<M, L> {
    pub(crate) id: ServerId,
    pub(crate) federation: FederationId,
    pub(crate) version: u32,
    pub(crate) tick: Duration,
    pub(crate) node: NodeConfig,
    pub(crate) log: L,
    pub(crate) machine: M,
    pub(crate) applied: SnapshotMetadata,
    pub(crate) image: Box<dyn StateStore>,
    /// The latest verified snapshot.
    pub(crate) snapshot: Option<SnapshotMetadata>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    /// The directory for snapshots received from peers.
    pub(crate) dir: PathBuf,
    /// The random seed. It must differ in every run.
    pub(crate) seed: u64,
    pub(crate) fault: Option<Fault>,
    pub(crate) lock: Option<File>,
    pub(crate) now: Instant,
}

impl<M: StateMachine, L: RaftLog> Parts<M, L> {
    /// Builds the driver, not yet running, and the replica handle.
    pub(crate) fn assemble(
        self,
        connect: impl FnOnce(Link) -> Arc<dyn Transport>,
    ) -> Result<(Driver<M, L>, Replica<M>), Fatal> {
        let Parts { id, federation, version, machine, applied, snapshots, fault, .. } = self;
        let inbox = Arc::new(Inbox::new());
        let link = Link::new(id, federation, self.dir, inbox.clone());
        let shared = Arc::new(Shared {
            inbox,
            state: ArcSwap::from_pointee((applied.index, machine.clone())),
            applied: watch::Sender::new(applied.index),
            rounds: broadcast::Sender::new(ROUNDS),
            status: watch::Sender::new(RaftStatus::new(id)),
            stopped: watch::Sender::new(None),
        });
        let (log, snapshot, seed) = (self.log, self.snapshot, self.seed);
        let node =
            Node::new(Start { id: id.0, log, applied: applied.clone(), snapshot, seed, fault }, self.node)?;
        let actor = Actor::new(Hands {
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
        let driver = Driver {
            node,
            actor,
            shared: shared.clone(),
            tick: self.tick,
            catch_up: u32::try_from(self.node.heartbeat_ticks).unwrap_or(1).max(1),
            status: RaftStatus::new(id),
            last_tick: self.now,
            room: Room::default(),
            fault,
            _lock: self.lock,
        };
        Ok((driver, Replica { shared, link }))
    }
}
