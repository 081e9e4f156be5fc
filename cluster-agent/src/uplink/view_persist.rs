//! Persists the view. Changes are appended to a log, and while nothing changes only the revision is advanced. A full
//! snapshot is written at first, and when the log is as large as the snapshot.

use sealane_agent_model::view::{self, CachedView, ViewChangeLog, ViewFileError, ViewOrigin};
use sealane_core::identity::FederationId;
use sealane_core::time::Revision;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Limits a constantly changing view to one write a second, so that its fsyncs do not delay more urgent disk I/O.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the cached view on disk, for `/status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ViewDiskStatus {
    /// The revision of the view that was last saved to disk.
    pub revision: Option<Revision>,
    /// Whether the storage is ephemeral and lost with this pod.
    pub ephemeral: bool,
    /// The error that prevents saving the view.
    pub error: Option<String>,
}

impl ViewDiskStatus {
    /// The revision on disk. Until the first save, it is the one that was loaded.
    pub(super) fn revision_of(&self, cached_view: &CachedView) -> Revision {
        let read = (cached_view.origin == ViewOrigin::Disk).then_some(cached_view.revision);
        self.revision.or(read).unwrap_or_default()
    }

    fn record_save(&mut self, result: Result<Revision, String>) {
        match result {
            Ok(revision) => (self.revision, self.error) = (Some(revision), None),
            Err(error) => self.error = Some(error),
        }
    }
}

/// The state of the view's files.
#[derive(Debug, Clone)]
struct PersistedView {
    path: PathBuf,
    federation: FederationId,
    /// The view that is stored on disk.
    view: Arc<CachedView>,
    /// The revision up to which the view on disk is known to be valid.
    valid_until: Revision,
    /// The log of view changes that this process appended after the snapshot on disk; `None` if a new snapshot is needed
    /// first.
    changes: Option<ViewChangeLog>,
}

impl PersistedView {
    /// Whether the disk already holds this view, so that nothing needs writing.
    fn is_current(&self, now: &CachedView) -> bool {
        now.origin != ViewOrigin::Store || (self.has_same_content(now) && now.revision == self.valid_until)
    }

    /// Whether a view has the same content as the one on disk, ignoring its revision.
    fn has_same_content(&self, now: &CachedView) -> bool {
        self.view.origin != ViewOrigin::Nothing
            && now.items.ptr_eq(&self.view.items)
            && now.scope == self.view.scope
            && now.checkpoint == self.view.checkpoint
    }

    fn save(mut self, now: Arc<CachedView>) -> Result<Self, ViewFileError> {
        let few = self.changes.filter(|changes| changes.below_compaction_threshold(&self.path));
        // Fall back to a snapshot if appending fails, for example because the files were deleted.
        let changes = match few.and_then(|changes| self.append(changes, &now).ok()) {
            Some(changes) => changes,
            None => {
                view::save(&self.path, self.federation, &now)?;
                ViewChangeLog::default()
            }
        };
        self.valid_until = now.revision;
        (self.view, self.changes) = (now, Some(changes));
        Ok(self)
    }

    /// Appends the difference between the stored view and `now` to the change log on disk.
    fn append(&self, changes: ViewChangeLog, now: &CachedView) -> Result<ViewChangeLog, ViewFileError> {
        if changes.is_empty() && self.has_same_content(now) {
            view::advance_revision(&self.path, now.revision)?;
            return Ok(changes);
        }
        changes.append_change(&self.path, &self.view, now)
    }
}

/// Saves the view whenever it changes, and once more when stopped.
pub async fn persist(
    path: PathBuf,
    federation: FederationId,
    mut cached_view: watch::Receiver<Arc<CachedView>>,
    disk_status: watch::Sender<ViewDiskStatus>,
    stop: CancellationToken,
) {
    let found = cached_view.borrow_and_update().clone();
    // Mark the view as changed so that the loop checks it once: a view received before this task started is not on disk yet.
    cached_view.mark_changed();
    let is_on_disk = found.origin == ViewOrigin::Disk;
    let changes = if is_on_disk { ViewChangeLog::after_start(&path) } else { None };
    let view = if is_on_disk { found } else { Arc::new(CachedView::empty()) };
    let mut persisted = PersistedView { path, federation, valid_until: view.revision, view, changes };
    loop {
        let stopped = tokio::select! {
            () = stop.cancelled() => true,
            changed = cached_view.changed() => changed.is_err(),
        };
        let now = cached_view.borrow_and_update().clone();
        if !persisted.is_current(&now) {
            let previous = persisted.clone();
            let saved = tokio::task::spawn_blocking(move || previous.save(now)).await;
            let saved = saved.map_err(|e| e.to_string()).and_then(|saved| saved.map_err(|e| e.to_string()));
            if let Err(error) = &saved {
                tracing::error!(
                    error,
                    "cannot save the view to disk: a restart while the federation is unreachable would use \
                     an older one"
                );
                // After a failed save the files' state is unknown, so write a full snapshot next.
                persisted.changes = None;
            }
            let seen = saved.map(|saved| {
                persisted = saved;
                persisted.valid_until
            });
            disk_status.send_modify(|on_disk| on_disk.record_save(seen));
            // Wait between saves. On shutdown, cut the wait short and run the loop once more to save the last view.
            let _ = tokio::time::timeout(MIN_SAVE_INTERVAL, stop.cancelled()).await;
        }
        if stopped {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_identity::state_dir::StateDir;
    use sealane_agent_model::proxy_config::testing::{exported, held};
    use std::path::Path;

    const FEDERATION: FederationId = FederationId([7; 16]);

    /// Saves the views in order, and returns which were written as snapshots.
    async fn save_all(path: &Path, start: CachedView, views: &[CachedView]) -> Vec<bool> {
        let (sender, on_disk) =
            (watch::Sender::new(Arc::new(start)), watch::Sender::<ViewDiskStatus>::default());
        let (mut disk_status, stop) = (on_disk.subscribe(), CancellationToken::new());
        let keeper =
            tokio::spawn(persist(path.to_owned(), FEDERATION, sender.subscribe(), on_disk, stop.clone()));
        // Yield, so that the persist task starts with the view loaded from disk before a new one is sent.
        tokio::task::yield_now().await;
        let mut whole = Vec::new();
        for view in views {
            let before = std::fs::read(path).ok();
            sender.send_replace(Arc::new(view.clone()));
            disk_status.changed().await.unwrap();
            whole.push(std::fs::read(path).ok() != before);
        }
        stop.cancel();
        keeper.await.unwrap();
        whole
    }

    #[tokio::test]
    async fn unchanged_view_is_written_once_and_its_revision_advances() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let first = held(5, vec![exported("shop/a", &["west"])]);
        let later =
            |view: &CachedView, index| CachedView { revision: held(index, vec![]).revision, ..view.clone() };
        let views = [first.clone(), later(&first, 6), later(&first, 9)];
        assert_eq!(save_all(&state.view(), CachedView::empty(), &views).await, [true, false, false]);

        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, CachedView { origin: ViewOrigin::Disk, ..later(&first, 9) });

        // After a restart the server confirms the stored view. Then the view changes, and the change is appended to the log.
        let second = held(12, vec![exported("shop/b", &["west"])]);
        let views = [CachedView { origin: ViewOrigin::Store, ..later(&found, 11) }, second.clone()];
        assert_eq!(save_all(&state.view(), found, &views).await, [false, false]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, CachedView { origin: ViewOrigin::Disk, ..second });

        // A restarted agent does not append to a change log that an earlier process wrote; it writes a new snapshot.
        let third = held(15, vec![exported("shop/a", &["west"]), exported("shop/b", &["west"])]);
        let views = [third.clone(), later(&third, 16)];
        assert_eq!(save_all(&state.view(), found, &views).await, [true, false]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, CachedView { origin: ViewOrigin::Disk, ..later(&third, 16) });
    }

    #[tokio::test]
    async fn deleted_view_file_is_rewritten_as_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let first = held(5, vec![exported("shop/a", &["west"])]);
        let next = held(7, vec![exported("shop/b", &["west"])]);
        assert_eq!(save_all(&state.view(), CachedView::empty(), std::slice::from_ref(&first)).await, [true]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        std::fs::remove_file(state.view()).unwrap();
        assert_eq!(save_all(&state.view(), found, std::slice::from_ref(&next)).await, [true]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, CachedView { origin: ViewOrigin::Disk, ..next });
    }
}
