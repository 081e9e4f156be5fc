//! A simulated disk. Synced data survives a crash, and unsynced data may not.
//!
//! A crash keeps a prefix of the log's unsynced writes, like a file with its torn tail cut off, and a prefix of the batches
//! of the restart image, which is never synced. A snapshot is durable once it is renamed into place.

mod image;
mod log;
mod snapshots;

pub(super) use image::SimImage;
pub(super) use log::SimLog;
pub(super) use snapshots::{Job, SimSnapshots, Snapshot};

use super::random::Random;
use image::Image;
use log::Log;
use raft::eraftpb::{HardState, SnapshotMetadata};
use sealane_federation_consensus::sim::Position;
use sealane_federation_consensus::state_machine::Record;
use snapshots::Shelf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The disk's content and the crash state of its process.
#[derive(Debug)]
pub(super) struct Inner {
    log: Log,
    image: Image,
    shelf: Shelf,
    /// The number of disk operations left until the process crashes.
    fuse: Option<u32>,
    /// Whether the process has crashed. Its further disk operations have no effect.
    dead: bool,
    /// The number of syncs since the last `take_syncs`.
    syncs: u64,
    /// Which operations fail because the disk is full.
    full: Option<Full>,
}

/// Which operations fail on a full disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Full {
    /// Writes to the log.
    Writes,
    /// Syncs of the log, after the writes succeeded.
    Syncs,
}

/// A handle to a disk. Only one thread uses it; the lock exists because the storage traits support several.
#[derive(Debug, Clone)]
pub(super) struct Disk(Arc<Mutex<Inner>>);

/// The error for an operation after the process crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dead;

impl Inner {
    /// Counts one operation, or crashes the process if the countdown is over.
    fn burn(&mut self) -> Result<(), Dead> {
        match &mut self.fuse {
            Some(0) => self.dead = true,
            Some(left) => *left -= 1,
            None => {}
        }
        if self.dead { Err(Dead) } else { Ok(()) }
    }
}

impl Disk {
    /// The disk of a founding server, whose restart image lags by `behind` rounds.
    pub(super) fn new(
        metadata: &SnapshotMetadata,
        hard_state: &HardState,
        records: Vec<Record>,
        behind: usize,
    ) -> Self {
        let at = Position { index: metadata.index, term: metadata.term };
        let shelf = Shelf::new(metadata, records);
        let (log, image) = (Log::new(at, hard_state), Image::new(behind));
        Disk(Arc::new(Mutex::new(Inner { log, image, shelf, fuse: None, dead: false, syncs: 0, full: None })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one effect other than a disk operation.
    pub(super) fn burn(&self) -> Result<(), Dead> {
        self.lock().burn()
    }

    /// Makes the process crash after this many operations.
    pub(super) fn set_fuse(&self, operations: u32) {
        self.lock().fuse = Some(operations);
    }

    /// Cancels a scheduled crash.
    pub(super) fn no_fuse(&self) {
        self.lock().fuse = None;
    }

    /// Makes the disk full, or frees it.
    pub(super) fn set_full(&self, full: Option<Full>) {
        self.lock().full = full;
    }

    /// Whether the process crashed.
    pub(super) fn is_dead(&self) -> bool {
        self.lock().dead
    }

    /// Returns and resets the number of syncs.
    pub(super) fn take_syncs(&self) -> u64 {
        std::mem::take(&mut self.lock().syncs)
    }

    /// Cuts the power, and randomly decides which unsynced writes survive.
    pub(super) fn crash(&self, random: &mut Random) {
        let mut inner = self.lock();
        inner.log.crash(random);
        inner.image.crash(random);
        inner.shelf.crash();
        (inner.fuse, inner.dead) = (None, false);
    }
}
