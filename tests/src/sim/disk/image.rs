//! The simulated restart image. Batches reach the disk in order, some time after they are written.

use super::Disk;
use crate::sim::random::Random;
use raft::eraftpb::SnapshotMetadata;
use sealane_federation_consensus::sim::{Dirty, StateError, StateStore};
use sealane_federation_consensus::state_machine::Record;
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone, Default)]
struct Content {
    applied: Option<SnapshotMetadata>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Debug)]
enum Write {
    Batch(Dirty, SnapshotMetadata),
    Replace(Vec<Record>, SnapshotMetadata),
}

/// The durable content and the writes that a crash may lose.
#[derive(Debug)]
pub(super) struct Image {
    durable: Content,
    unsynced: VecDeque<Write>,
    /// How many recent rounds are not durable yet, because the server batches them and the OS writes back late.
    behind: usize,
}

impl Content {
    fn take(&mut self, write: Write) {
        match write {
            Write::Batch(dirty, applied) => {
                for (key, value) in dirty {
                    match value {
                        Some(value) => self.records.insert(key, value),
                        None => self.records.remove(&key),
                    };
                }
                self.applied = Some(applied);
            }
            Write::Replace(records, applied) => {
                self.records = records.into_iter().collect();
                self.applied = Some(applied);
            }
        }
    }
}

impl Image {
    pub(super) fn new(behind: usize) -> Self {
        Image { durable: Content::default(), unsynced: VecDeque::new(), behind }
    }

    fn write(&mut self, write: Write) {
        self.unsynced.push_back(write);
        while self.unsynced.len() > self.behind {
            self.sync(1);
        }
    }

    fn sync(&mut self, writes: usize) {
        for write in self.unsynced.drain(..writes) {
            self.durable.take(write);
        }
    }

    pub(super) fn crash(&mut self, random: &mut Random) {
        // Often all pending writes are lost.
        let kept = if random.permille(500) { 0 } else { random.below(self.unsynced.len() as u64 + 1) };
        self.sync(kept as usize);
        self.unsynced.clear();
        // Sometimes the image fails to open, as can happen with sled.
        if random.permille(50) {
            self.durable = Content::default();
        }
    }

    fn load(&self) -> Option<(SnapshotMetadata, Vec<Record>)> {
        let applied = self.durable.applied.clone()?;
        Some((applied, self.durable.records.clone().into_iter().collect()))
    }
}

/// The restart image, as the replica's `StateStore`.
#[derive(Debug)]
pub(in crate::sim) struct SimImage(pub(in crate::sim) Disk);

fn gone() -> StateError {
    StateError::Panicked("the process crashed".to_owned())
}

impl StateStore for SimImage {
    fn apply(&mut self, dirty: Dirty, applied: &SnapshotMetadata, _: u32) -> Result<(), StateError> {
        let mut inner = self.0.lock();
        inner.burn().map_err(|_| gone())?;
        inner.image.write(Write::Batch(dirty, applied.clone()));
        Ok(())
    }

    /// Called only at startup, so there are no pending writes.
    fn load(&self, _: u32) -> Result<Option<(SnapshotMetadata, Vec<Record>)>, StateError> {
        Ok(self.0.lock().image.load())
    }

    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = Record>,
        applied: &SnapshotMetadata,
        _: u32,
    ) -> Result<(), StateError> {
        let mut inner = self.0.lock();
        inner.burn().map_err(|_| gone())?;
        // A crash midway leaves an image without a header, which counts as absent.
        inner.image.durable = Content::default();
        inner.image.unsynced.clear();
        inner.image.write(Write::Replace(records.collect(), applied.clone()));
        inner.burn().map_err(|_| gone())
    }
}
