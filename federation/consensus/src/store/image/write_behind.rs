//! A write-behind cache for the restart image, with its own thread.
//!
//! The raft loop only queues changed records. Once a second they are written as one batch with only the latest value of
//! each, so a hot record costs one write a second. A crash loses the queue, which the log still has.
//!
//! Invariant: no image failure stops the server. An image that cannot be written, or whose space the log needs, is discarded
//! and rebuilt at the next start.

use super::{Dirty, StateError, StateStore, close};
use crate::state_machine::Record;
use raft::eraftpb::SnapshotMetadata;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long changes are batched. The log keeps far more entries than arrive in this time.
const GATHERED: Duration = Duration::from_secs(1);
/// Pending bytes that trigger an early write.
const MOST: usize = 8 << 20;

/// The changes that are waiting to be written to the restart image.
#[derive(Debug, Default)]
struct Noted {
    records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The applied position and required command version of the pending records. `None` if nothing is pending.
    head: Option<(SnapshotMetadata, u32)>,
    bytes: usize,
    /// Whether the image was abandoned, so that nothing more is written.
    given_up: bool,
    ended: bool,
}

impl Noted {
    fn is_over(&self) -> bool {
        self.given_up || self.ended
    }
}

#[derive(Debug)]
struct Shared<S> {
    /// The image, or `None` once abandoned. Lock it before `pending`, so that an old batch is never written over a replaced
    /// image.
    store: Mutex<Option<S>>,
    noted: Mutex<Noted>,
    news: Condvar,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An image behind a background writer. Dropping it writes the pending changes.
#[derive(Debug)]
pub(crate) struct Deferred<S: StateStore> {
    shared: Arc<Shared<S>>,
    writer: Option<JoinHandle<()>>,
}

impl<S: StateStore> Deferred<S> {
    /// Starts the writer thread if there is a restart image.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(crate) fn start(store: Option<S>) -> std::io::Result<Self> {
        let noted = Mutex::new(Noted { given_up: store.is_none(), ..Noted::default() });
        let shared = Arc::new(Shared { store: Mutex::new(store), noted, news: Condvar::new() });
        let of = shared.clone();
        let writer = std::thread::Builder::new().name("restart-image".into()).spawn(move || of.run())?;
        Ok(Deferred { shared, writer: Some(writer) })
    }
}

impl<S: StateStore> Shared<S> {
    fn run(&self) {
        while self.wait() {
            if let Err(error) = self.write() {
                return self.discard(&error.to_string());
            }
        }
        if lock(&self.noted).given_up {
            self.discard("the log needs the disk space");
        }
    }

    /// Waits until a batch is due. Returns `false` at shutdown. If the image was replaced in the meantime, the batch is
    /// empty and the loop continues.
    fn wait(&self) -> bool {
        let noted = lock(&self.noted);
        let nothing = |noted: &mut Noted| noted.head.is_none() && !noted.is_over();
        let noted = self.news.wait_while(noted, nothing).unwrap_or_else(PoisonError::into_inner);
        let early = |noted: &mut Noted| noted.bytes < MOST && !noted.is_over();
        let waited = self.news.wait_timeout_while(noted, GATHERED, early);
        let (noted, _) = waited.unwrap_or_else(PoisonError::into_inner);
        !noted.given_up && (noted.head.is_some() || !noted.ended)
    }

    /// Discards the image permanently.
    fn discard(&self, why: &str) {
        let store = lock(&self.store).take();
        *lock(&self.noted) = Noted { given_up: true, ..Noted::default() };
        self.news.notify_one();
        if let Some(store) = store {
            tracing::warn!(
                why,
                "discarded the restart image: the server goes on without it, and rebuilds it at its next start"
            );
            store.discard();
        }
    }

    fn write(&self) -> Result<(), StateError> {
        let mut store = lock(&self.store);
        let Some(store) = store.as_mut() else { return Ok(()) };
        let (records, head) = {
            let mut noted = lock(&self.noted);
            noted.bytes = 0;
            (std::mem::take(&mut noted.records), noted.head.take())
        };
        match head {
            Some((applied, min_version)) => store.apply(records.into_iter().collect(), &applied, min_version),
            None => Ok(()),
        }
    }
}

impl<S: StateStore> StateStore for Deferred<S> {
    /// Queues a round's changes.
    fn apply(
        &mut self,
        dirty: Dirty,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), StateError> {
        let mut noted = lock(&self.shared.noted);
        if noted.given_up {
            return Ok(());
        }
        let first = noted.head.is_none();
        for (key, value) in dirty {
            noted.bytes += key.len() + value.as_ref().map_or(0, Vec::len);
            noted.records.insert(key, value);
        }
        noted.head = Some((applied.clone(), min_version));
        if first || noted.bytes >= MOST {
            self.shared.news.notify_one();
        }
        Ok(())
    }

    fn load(&self, version: u32) -> Result<Option<(SnapshotMetadata, Vec<Record>)>, StateError> {
        self.shared.write()?;
        match lock(&self.shared.store).as_ref() {
            Some(store) => store.load(version),
            None => Ok(None),
        }
    }

    fn replace(
        &mut self,
        records: &mut dyn Iterator<Item = Record>,
        applied: &SnapshotMetadata,
        min_version: u32,
    ) -> Result<(), StateError> {
        let mut store = lock(&self.shared.store);
        let Some(image) = store.as_mut() else { return Ok(()) };
        {
            let mut noted = lock(&self.shared.noted);
            if noted.given_up {
                return Ok(());
            }
            *noted = Noted::default();
        }
        let replaced = image.replace(records, applied, min_version);
        drop(store);
        if let Err(error) = replaced {
            self.shared.discard(&error.to_string());
        }
        Ok(())
    }

    fn give_up(&mut self) {
        lock(&self.shared.noted).given_up = true;
        self.shared.news.notify_one();
    }
}

impl<S: StateStore> Drop for Deferred<S> {
    fn drop(&mut self) {
        lock(&self.shared.noted).ended = true;
        self.shared.news.notify_one();
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the thread that writes the restart image failed");
        }
        let store = lock(&self.shared.store).take();
        close(store);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Image;
    use super::*;

    fn at(index: u64) -> SnapshotMetadata {
        let mut metadata = SnapshotMetadata::default();
        (metadata.index, metadata.term) = (index, 2);
        metadata.mut_conf_state().set_voters(vec![1]);
        metadata
    }

    fn record(key: &str, value: &str) -> Record {
        (key.into(), value.into())
    }

    fn set(key: &str, value: &str) -> (Vec<u8>, Option<Vec<u8>>) {
        (key.into(), Some(value.into()))
    }

    /// A store that records its batches, and can be set to fail.
    #[derive(Default)]
    struct Counted {
        batches: Arc<Mutex<Vec<(u64, usize)>>>,
        refuses: bool,
        discarded: Arc<Mutex<bool>>,
    }

    impl StateStore for Counted {
        fn apply(&mut self, dirty: Dirty, applied: &SnapshotMetadata, _: u32) -> Result<(), StateError> {
            lock(&self.batches).push((applied.index, dirty.len()));
            if self.refuses { Err(StateError::Headless) } else { Ok(()) }
        }

        fn load(&self, _: u32) -> Result<Option<(SnapshotMetadata, Vec<Record>)>, StateError> {
            Ok(None)
        }

        fn replace(
            &mut self,
            records: &mut dyn Iterator<Item = Record>,
            applied: &SnapshotMetadata,
            _: u32,
        ) -> Result<(), StateError> {
            lock(&self.batches).push((applied.index, records.count()));
            if self.refuses { Err(StateError::Headless) } else { Ok(()) }
        }

        fn discard(self) {
            *lock(&self.discarded) = true;
        }
    }

    #[test]
    fn what_changes_all_the_time_is_written_once_and_what_waits_is_written_at_the_end() {
        let batches = Arc::new(Mutex::default());
        let counted = Counted { batches: batches.clone(), ..Counted::default() };
        let mut image = Deferred::start(Some(counted)).unwrap();
        for index in 1..=1000 {
            image.apply(vec![set("a", "1"), set(["b", "c"][index % 2], "2")], &at(index as u64), 1).unwrap();
        }
        drop(image);
        let batches = lock(&batches);
        assert!(batches.len() < 10, "{batches:?}");
        assert_eq!(batches.last().unwrap().0, 1000);
    }

    #[test]
    fn nothing_of_before_is_written_over_what_replaced_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut image = Deferred::start(Some(Image::open(&path).unwrap())).unwrap();
        image.apply(vec![set("old", "1")], &at(5), 1).unwrap();
        assert_eq!(image.load(1).unwrap(), Some((at(5), vec![record("old", "1")])));
        image.apply(vec![set("older", "1")], &at(6), 1).unwrap();
        image.replace(&mut [record("new", "2")].into_iter(), &at(9), 1).unwrap();
        image.apply(vec![set("newer", "3")], &at(10), 1).unwrap();
        drop(image);
        let records = vec![record("new", "2"), record("newer", "3")];
        assert_eq!(Image::open(&path).unwrap().load(1).unwrap(), Some((at(10), records)));
    }

    #[test]
    fn an_image_that_was_replaced_is_written_on() {
        let (mut image, batches, _) = watched(false);
        image.apply(vec![set("a", "1")], &at(1), 1).unwrap();
        image.replace(&mut [record("a", "2")].into_iter(), &at(2), 1).unwrap();
        // The first batch becomes due, but it is empty now.
        std::thread::sleep(GATHERED + Duration::from_millis(200));
        image.apply(vec![(vec![0; MOST], None)], &at(3), 1).unwrap();
        let until = std::time::Instant::now() + Duration::from_secs(10);
        while lock(&batches).last() != Some(&(3, 1)) {
            assert!(std::time::Instant::now() < until, "{:?}", lock(&batches));
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A test restart image, the record of its writes, and whether it was discarded.
    type Watched = (Deferred<Counted>, Arc<Mutex<Vec<(u64, usize)>>>, Arc<Mutex<bool>>);

    fn watched(refuses: bool) -> Watched {
        let counted = Counted { refuses, ..Counted::default() };
        let (batches, discarded) = (counted.batches.clone(), counted.discarded.clone());
        (Deferred::start(Some(counted)).unwrap(), batches, discarded)
    }

    /// Asserts that later writes succeed without reaching the store.
    fn goes_on_without(mut image: Deferred<Counted>, batches: &Mutex<Vec<(u64, usize)>>) {
        let before = lock(batches).clone();
        image.apply(vec![set("a", "1")], &at(2), 1).unwrap();
        image.replace(&mut [record("a", "1")].into_iter(), &at(3), 1).unwrap();
        assert_eq!(image.load(1).unwrap(), None);
        drop(image);
        assert_eq!(*lock(batches), before);
    }

    #[test]
    fn an_image_that_can_not_be_written_is_given_up() {
        let (mut image, batches, discarded) = watched(true);
        // Exceed the pending limit, so that the write happens without the delay.
        image.apply(vec![(vec![0; MOST], None)], &at(1), 1).unwrap();
        image.writer.take().unwrap().join().unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
        let (mut image, batches, discarded) = watched(true);
        image.replace(&mut [record("a", "1")].into_iter(), &at(1), 1).unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
    }

    #[test]
    fn an_image_whose_space_is_needed_is_given_up() {
        let (mut image, batches, discarded) = watched(false);
        image.give_up();
        image.writer.take().unwrap().join().unwrap();
        assert!(*lock(&discarded));
        goes_on_without(image, &batches);
    }
}
