//! A write-behind cache for the restart image, with its own thread.
//!
//! The raft loop only queues changed records. Once a second they are written as one batch with only the latest value of
//! each, so a hot record costs one write a second. A crash loses the queued changes, but the raft log still has them.
//!
//! Invariant: no image failure stops the server. An image that cannot be written, or whose space the log needs, is discarded
//! and rebuilt at the next start.

use super::{AbandonReason, RestartImageError, RestartImageStore, close};
use crate::state_machine::{DirtyRecords, KeyValueRecord, LazyValue};
use raft::eraftpb::SnapshotMetadata;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long changes are batched before they are written to the restart image. The raft log keeps far more entries than
/// arrive in this time.
const WRITE_BATCH_DELAY: Duration = Duration::from_secs(1);
/// The number of pending records that triggers an early write.
const MAX_PENDING_RECORDS: usize = 2_048;

/// Whether the restart image is still written.
#[derive(Debug, Default, Clone, Copy)]
enum ImageStatus {
    #[default]
    Active,
    /// The writer has yet to delete the image.
    Abandoned(AbandonReason),
    Deleted,
}

/// The changes that are waiting to be written to the restart image.
#[derive(Debug, Default)]
struct PendingImageWrites {
    records: BTreeMap<Vec<u8>, Option<LazyValue>>,
    /// The last applied log position and the required command set version, to be written to the restart image with the
    /// pending records. `None` if nothing is pending.
    head: Option<(SnapshotMetadata, u32)>,
    status: ImageStatus,
    ended: bool,
}

impl PendingImageWrites {
    fn is_active(&self) -> bool {
        matches!(self.status, ImageStatus::Active)
    }

    fn is_over(&self) -> bool {
        !self.is_active() || self.ended
    }

    fn is_full(&self) -> bool {
        self.records.len() >= MAX_PENDING_RECORDS
    }
}

#[derive(Debug)]
struct ImageWriterShared<S> {
    /// The restart image, or `None` once abandoned. Lock it before `pending`, so that an old batch is never written over a
    /// replaced image.
    store: Mutex<Option<S>>,
    pending: Mutex<PendingImageWrites>,
    wakeup: Condvar,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A restart image that a background thread writes. Dropping it writes the pending changes.
#[derive(Debug)]
pub(crate) struct WriteBehindImage<S: RestartImageStore> {
    shared: Arc<ImageWriterShared<S>>,
    writer: Option<JoinHandle<()>>,
}

impl<S: RestartImageStore> WriteBehindImage<S> {
    /// Starts the writer thread if there is a restart image.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(crate) fn start(store: Option<S>) -> std::io::Result<Self> {
        let status = if store.is_some() { ImageStatus::Active } else { ImageStatus::Deleted };
        let pending = Mutex::new(PendingImageWrites { status, ..PendingImageWrites::default() });
        let shared =
            Arc::new(ImageWriterShared { store: Mutex::new(store), pending, wakeup: Condvar::new() });
        let of = shared.clone();
        let writer = std::thread::Builder::new().name("restart-image".into()).spawn(move || of.run())?;
        Ok(WriteBehindImage { shared, writer: Some(writer) })
    }
}

impl<S: RestartImageStore> ImageWriterShared<S> {
    fn run(&self) {
        while self.wait() {
            if let Err(error) = self.write() {
                return self.discard(&error.to_string());
            }
        }
        let status = lock(&self.pending).status;
        match status {
            ImageStatus::Abandoned(AbandonReason::DiskFull) => self.discard("the log needs the disk space"),
            ImageStatus::Abandoned(AbandonReason::LargeState) if self.delete() => {
                tracing::info!("deleted the restart image: a state of this size starts from a snapshot");
            }
            _ => {}
        }
    }

    /// Waits until a batch is due. Returns `false` at shutdown. If the image was replaced during the wait, the batch is
    /// empty and the writer loop continues.
    fn wait(&self) -> bool {
        let pending = lock(&self.pending);
        let nothing = |pending: &mut PendingImageWrites| pending.head.is_none() && !pending.is_over();
        let pending = self.wakeup.wait_while(pending, nothing).unwrap_or_else(PoisonError::into_inner);
        let early = |pending: &mut PendingImageWrites| !pending.is_full() && !pending.is_over();
        let waited = self.wakeup.wait_timeout_while(pending, WRITE_BATCH_DELAY, early);
        let (pending, _) = waited.unwrap_or_else(PoisonError::into_inner);
        pending.is_active() && (pending.head.is_some() || !pending.ended)
    }

    /// Discards the restart image. The server continues without it, and rebuilds it at its next start.
    fn discard(&self, why: &str) {
        if self.delete() {
            tracing::warn!(
                why,
                "discarded the restart image: the server goes on without it, and rebuilds it at its next start"
            );
        }
    }

    /// Deletes the restart image. Returns whether there was one.
    fn delete(&self) -> bool {
        let store = lock(&self.store).take();
        *lock(&self.pending) =
            PendingImageWrites { status: ImageStatus::Deleted, ..PendingImageWrites::default() };
        self.wakeup.notify_one();
        store.map(S::discard).is_some()
    }

    fn write(&self) -> Result<(), RestartImageError> {
        let mut store = lock(&self.store);
        let Some(store) = store.as_mut() else { return Ok(()) };
        let (records, head) = {
            let mut pending = lock(&self.pending);
            (std::mem::take(&mut pending.records), pending.head.take())
        };
        match head {
            Some((applied, min_version)) => store.apply(records.into_iter().collect(), &applied, min_version),
            None => Ok(()),
        }
    }
}

impl<S: RestartImageStore> RestartImageStore for WriteBehindImage<S> {
    /// Queues changed records for the background writer.
    fn apply(
        &mut self,
        dirty: DirtyRecords,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError> {
        let mut pending = lock(&self.shared.pending);
        if !pending.is_active() {
            return Ok(());
        }
        let first = pending.head.is_none();
        pending.records.extend(dirty);
        pending.head = Some((applied.clone(), min_version));
        if first || pending.is_full() {
            self.shared.wakeup.notify_one();
        }
        Ok(())
    }

    fn load(
        &self,
        version: u32,
    ) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError> {
        self.shared.write()?;
        match lock(&self.shared.store).as_ref() {
            Some(store) => store.load(version),
            None => Ok(None),
        }
    }

    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = KeyValueRecord>,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), RestartImageError> {
        let mut store = lock(&self.shared.store);
        let Some(image) = store.as_mut() else { return Ok(()) };
        {
            let mut pending = lock(&self.shared.pending);
            if !pending.is_active() {
                return Ok(());
            }
            *pending = PendingImageWrites::default();
        }
        let replaced = image.replace(records, applied, min_version);
        drop(store);
        if let Err(error) = replaced {
            self.shared.discard(&error.to_string());
        }
        Ok(())
    }

    fn abandon(&mut self, reason: AbandonReason) {
        lock(&self.shared.pending).status = ImageStatus::Abandoned(reason);
        self.shared.wakeup.notify_one();
    }
}

impl<S: RestartImageStore> Drop for WriteBehindImage<S> {
    fn drop(&mut self) {
        lock(&self.shared.pending).ended = true;
        self.shared.wakeup.notify_one();
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the thread that writes the restart image failed");
        }
        let store = lock(&self.shared.store).take();
        close(store);
    }
}

#[cfg(test)]
mod tests {
    use super::super::SledRestartImage;
    use super::*;

    fn at(index: u64) -> SnapshotMetadata {
        let mut metadata = SnapshotMetadata::default();
        (metadata.index, metadata.term) = (index, 2);
        metadata.mut_conf_state().set_voters(vec![1]);
        metadata
    }

    fn record(key: &str, value: &str) -> KeyValueRecord {
        (key.into(), value.into())
    }

    fn set(key: &str, value: &str) -> (Vec<u8>, Option<LazyValue>) {
        (key.into(), Some(value.into()))
    }

    /// Enough records to be written without the batching delay.
    fn full_batch() -> DirtyRecords {
        (0..MAX_PENDING_RECORDS).map(|key| set(&key.to_string(), "1")).collect()
    }

    /// A store that records its batches, and can be set to fail.
    #[derive(Default)]
    struct CountingStore {
        batches: Arc<Mutex<Vec<(u64, usize)>>>,
        refuses: bool,
        discarded: Arc<Mutex<bool>>,
    }

    impl RestartImageStore for CountingStore {
        fn apply(
            &mut self,
            dirty: DirtyRecords,
            applied: &SnapshotMetadata,
            _: u32,
        ) -> Result<(), RestartImageError> {
            lock(&self.batches).push((applied.index, dirty.len()));
            if self.refuses { Err(RestartImageError::MissingHeader) } else { Ok(()) }
        }

        fn load(&self, _: u32) -> Result<Option<(SnapshotMetadata, Vec<KeyValueRecord>)>, RestartImageError> {
            Ok(None)
        }

        fn replace(
            &mut self,
            records: &mut dyn Iterator<Item = KeyValueRecord>,
            applied: &SnapshotMetadata,
            _: u32,
        ) -> Result<(), RestartImageError> {
            lock(&self.batches).push((applied.index, records.count()));
            if self.refuses { Err(RestartImageError::MissingHeader) } else { Ok(()) }
        }

        fn discard(self) {
            *lock(&self.discarded) = true;
        }
    }

    #[test]
    fn hot_record_is_written_once_and_pending_writes_flush_on_drop() {
        let batches = Arc::new(Mutex::default());
        let counted = CountingStore { batches: batches.clone(), ..CountingStore::default() };
        let mut image = WriteBehindImage::start(Some(counted)).unwrap();
        for index in 1..=1000 {
            image.apply(vec![set("a", "1"), set(["b", "c"][index % 2], "2")], &at(index as u64), 1).unwrap();
        }
        drop(image);
        let batches = lock(&batches);
        assert!(batches.len() < 10, "{batches:?}");
        assert_eq!(batches.last().unwrap().0, 1000);
    }

    #[test]
    fn pending_writes_do_not_overwrite_replaced_image() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = WriteBehindImage::start(Some(SledRestartImage::open(&path).unwrap())).unwrap();
        image.apply(vec![set("old", "1")], &at(5), 1).unwrap();
        assert_eq!(image.load(1).unwrap(), Some((at(5), vec![record("old", "1")])));
        image.apply(vec![set("older", "1")], &at(6), 1).unwrap();
        image.replace(&mut [record("new", "2")].into_iter(), &at(9), 1).unwrap();
        image.apply(vec![set("newer", "3")], &at(10), 1).unwrap();
        drop(image);
        let records = vec![record("new", "2"), record("newer", "3")];
        assert_eq!(SledRestartImage::open(&path).unwrap().load(1).unwrap(), Some((at(10), records)));
    }

    #[test]
    fn writes_continue_after_replace() {
        let (mut image, batches, _) = watched(false);
        image.apply(vec![set("a", "1")], &at(1), 1).unwrap();
        image.replace(&mut [record("a", "2")].into_iter(), &at(2), 1).unwrap();
        // Wait until the first batch is due. It is empty by then, because the restart image was replaced.
        std::thread::sleep(WRITE_BATCH_DELAY + Duration::from_millis(200));
        image.apply(full_batch(), &at(3), 1).unwrap();
        let until = std::time::Instant::now() + Duration::from_secs(10);
        while lock(&batches).last() != Some(&(3, MAX_PENDING_RECORDS)) {
            assert!(std::time::Instant::now() < until, "{:?}", lock(&batches));
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A test restart image, the record of its writes, and whether it was discarded.
    type ObservedImage = (WriteBehindImage<CountingStore>, Arc<Mutex<Vec<(u64, usize)>>>, Arc<Mutex<bool>>);

    fn watched(refuses: bool) -> ObservedImage {
        let counted = CountingStore { refuses, ..CountingStore::default() };
        let (batches, discarded) = (counted.batches.clone(), counted.discarded.clone());
        (WriteBehindImage::start(Some(counted)).unwrap(), batches, discarded)
    }

    /// Asserts that, once the restart image is discarded, writes still return `Ok` but no longer reach the underlying store.
    fn goes_on_without(mut image: WriteBehindImage<CountingStore>, batches: &Mutex<Vec<(u64, usize)>>) {
        let before = lock(batches).clone();
        image.apply(vec![set("a", "1")], &at(2), 1).unwrap();
        image.replace(&mut [record("a", "1")].into_iter(), &at(3), 1).unwrap();
        assert_eq!(image.load(1).unwrap(), None);
        drop(image);
        assert_eq!(*lock(batches), before);
    }

    #[test]
    fn unwritable_image_is_discarded() {
        let (mut image, batches, discarded) = watched(true);
        image.apply(full_batch(), &at(1), 1).unwrap();
        image.writer.take().unwrap().join().unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
        let (mut image, batches, discarded) = watched(true);
        image.replace(&mut [record("a", "1")].into_iter(), &at(1), 1).unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
    }

    #[test]
    fn image_is_discarded_when_its_space_is_needed() {
        let (mut image, batches, discarded) = watched(false);
        image.abandon(AbandonReason::DiskFull);
        image.writer.take().unwrap().join().unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
    }
}
