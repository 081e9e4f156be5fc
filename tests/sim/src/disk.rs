//! A simulated disk. Synced data survives a crash, and unsynced data may not.
//!
//! A crash keeps a prefix of the log's unsynced writes, like a file with its torn tail cut off, and a prefix of the batches
//! of the restart image, which is never synced. A snapshot is durable once it is renamed into place.

mod image;
mod log;
mod snapshots;

pub(super) use image::SimImage;
pub(super) use log::SimLog;
pub(super) use snapshots::{BackgroundJob, SimSnapshot, SimSnapshots};

use super::random::SimRng;
use image::ImageState;
use log::LogState;
use raft::eraftpb::{HardState, SnapshotMetadata};
use sealane_federation_consensus::sim::LogPosition;
use sealane_federation_consensus::state_machine::KeyValueRecord;
use snapshots::SnapshotFiles;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The disk's content and the crash state of its process.
#[derive(Debug)]
pub(super) struct DiskState {
    log: LogState,
    image: ImageState,
    snapshots: SnapshotFiles,
    /// The number of disk operations left until the process crashes, if a crash is scheduled.
    crash_after: Option<u32>,
    /// Whether the process has crashed. Its further disk operations have no effect.
    dead: bool,
    /// The number of syncs since the last `take_syncs`.
    syncs: u64,
    /// Which operations fail because the disk is full.
    full: Option<DiskFullMode>,
}

/// Which operations fail on a full disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFullMode {
    /// Writes to the raft log fail.
    Writes,
    /// Writes to the raft log succeed, but syncing them fails.
    Syncs,
}

/// A handle to a simulated disk. Only one thread uses it; the lock exists because the storage traits require thread safety.
#[derive(Debug, Clone)]
pub(super) struct SimDisk(Arc<Mutex<DiskState>>);

/// The error for an operation after the process crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProcessCrashed;

impl DiskState {
    /// Counts one disk operation, or crashes the process if the `crash_after` countdown has reached zero.
    fn count_operation(&mut self) -> Result<(), ProcessCrashed> {
        match &mut self.crash_after {
            Some(0) => self.dead = true,
            Some(left) => *left -= 1,
            None => {}
        }
        if self.dead { Err(ProcessCrashed) } else { Ok(()) }
    }
}

impl SimDisk {
    /// Creates the disk of one of the federation's initial servers. Its restart image (the on-disk copy of the applied
    /// state) lags by `behind` iterations of the raft driver loop.
    pub(super) fn new(
        metadata: &SnapshotMetadata,
        hard_state: &HardState,
        records: Vec<KeyValueRecord>,
        behind: usize,
    ) -> Self {
        let at = LogPosition { index: metadata.index, term: metadata.term };
        let snapshots = SnapshotFiles::new(metadata, records);
        let (log, image) = (LogState::new(at, hard_state), ImageState::new(behind));
        SimDisk(Arc::new(Mutex::new(DiskState {
            log,
            image,
            snapshots,
            crash_after: None,
            dead: false,
            syncs: 0,
            full: None,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a server action that is not a disk operation toward the scheduled crash, which happens after a set number of
    /// operations.
    pub(super) fn count_operation(&self) -> Result<(), ProcessCrashed> {
        self.lock().count_operation()
    }

    /// Makes the process crash after this many operations.
    pub(super) fn crash_after(&self, operations: u32) {
        self.lock().crash_after = Some(operations);
    }

    /// Cancels a scheduled crash.
    pub(super) fn cancel_crash(&self) {
        self.lock().crash_after = None;
    }

    /// Makes the simulated disk full, or with `None` gives it space again.
    pub(super) fn set_full(&self, full: Option<DiskFullMode>) {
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
    pub(super) fn crash(&self, random: &mut SimRng) {
        let mut inner = self.lock();
        inner.log.crash(random);
        inner.image.crash(random);
        inner.snapshots.crash();
        (inner.crash_after, inner.dead) = (None, false);
    }
}
