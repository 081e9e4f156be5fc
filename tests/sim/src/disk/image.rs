//! The simulated restart image: the on-disk copy of the applied state. Write batches reach the disk in order, some time
//! after they are written.

use super::SimDisk;
use crate::random::SimRng;
use raft::eraftpb::SnapshotMetadata;
use sealane_federation_consensus::sim::{RestartImageError, RestartImageStore};
use sealane_federation_consensus::state_machine::{DirtyRecords, KeyValueRecord};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone, Default)]
struct SimImageContent {
    applied: Option<SnapshotMetadata>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Debug)]
enum ImageWrite {
    Batch(DirtyRecords, SnapshotMetadata),
    Replace(Vec<KeyValueRecord>, SnapshotMetadata),
}

/// The simulated restart image (the on-disk copy of the applied state): its durable content, and the writes that a crash may
/// lose.
#[derive(Debug)]
pub(super) struct ImageState {
    durable: SimImageContent,
    unsynced: VecDeque<ImageWrite>,
    /// The number of recent raft driver loop iterations whose writes to the restart image are not durable yet, because the
    /// server batches them and the OS writes back late.
    behind: usize,
}

impl SimImageContent {
    fn apply(&mut self, write: ImageWrite) {
        match write {
            ImageWrite::Batch(dirty, applied) => {
                for (key, value) in dirty {
                    match value {
                        Some(value) => self.records.insert(key, value.encode()),
                        None => self.records.remove(&key),
                    };
                }
                self.applied = Some(applied);
            }
            ImageWrite::Replace(records, applied) => {
                self.records = records.into_iter().collect();
                self.applied = Some(applied);
            }
        }
    }
}

impl ImageState {
    pub(super) fn new(behind: usize) -> Self {
        ImageState { durable: SimImageContent::default(), unsynced: VecDeque::new(), behind }
    }

    fn write(&mut self, write: ImageWrite) {
        self.unsynced.push_back(write);
        while self.unsynced.len() > self.behind {
            self.sync(1);
        }
    }

    fn sync(&mut self, writes: usize) {
        for write in self.unsynced.drain(..writes) {
            self.durable.apply(write);
        }
    }

    pub(super) fn crash(&mut self, random: &mut SimRng) {
        // In half of the crashes, all unsynced writes are lost. Otherwise a random prefix survives.
        let surviving = if random.permille(500) { 0 } else { random.below(self.unsynced.len() as u64 + 1) };
        self.sync(surviving as usize);
        self.unsynced.clear();
        // Sometimes the on-disk restart image fails to open after a crash, as can happen with the sled database.
        if random.permille(50) {
            self.durable = SimImageContent::default();
        }
    }

    fn load(&self) -> Option<(SnapshotMetadata, Vec<KeyValueRecord>)> {
        let applied = self.durable.applied.clone()?;
        Some((applied, self.durable.records.clone().into_iter().collect()))
    }
}

/// The simulated disk's restart image (the on-disk copy of the applied state), which implements `RestartImageStore` for the
/// replica.
#[derive(Debug)]
pub(crate) struct SimImage(pub(crate) SimDisk);

fn crashed_error() -> RestartImageError {
    RestartImageError::Panicked("the process crashed".to_owned())
}

impl RestartImageStore for SimImage {
    fn apply(
        &mut self,
        dirty: DirtyRecords,
        applied: &SnapshotMetadata,
        _: u32,
    ) -> Result<(), RestartImageError> {
        let mut inner = self.0.lock();
        inner.count_operation().map_err(|_| crashed_error())?;
        inner.image.write(ImageWrite::Batch(dirty, applied.clone()));
        Ok(())
    }

    /// Reads the durable content of the restart image. Called only at startup, when there are no unsynced writes.
    fn load(&self, _: u32) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError> {
        Ok(self.0.lock().image.load())
    }

    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        applied: &SnapshotMetadata,
        _: u32,
    ) -> Result<(), RestartImageError> {
        let mut inner = self.0.lock();
        inner.count_operation().map_err(|_| crashed_error())?;
        // A crash during the replacement leaves the on-disk restart image without a header, so recovery treats it as absent.
        inner.image.durable = SimImageContent::default();
        inner.image.unsynced.clear();
        inner.image.write(ImageWrite::Replace(records.collect(), applied.clone()));
        inner.count_operation().map_err(|_| crashed_error())
    }
}
