//! Persists the view. Changes are appended to a log, and while nothing changes only the revision is advanced. A full
//! snapshot is written at first, and when the log is as large as the snapshot.

use sealane_agent_model::view::{self, Changes, Held, Origin, ViewFileError};
use sealane_core::identity::FederationId;
use sealane_core::time::Revision;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Limits a constantly changing view to one write a second, so that its fsyncs do not delay more urgent disk I/O.
const REST: Duration = Duration::from_secs(1);

/// The state of the cached view on disk, for `/status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnDisk {
    /// The last saved revision.
    pub revision: Option<Revision>,
    /// Whether the storage is ephemeral and lost with this pod.
    pub ephemeral: bool,
    /// The error that prevents saving the view.
    pub error: Option<String>,
}

impl OnDisk {
    /// The revision on disk. Until the first save, it is the one that was loaded.
    pub(super) fn revision_of(&self, held: &Held) -> Revision {
        let read = (held.origin == Origin::Disk).then_some(held.revision);
        self.revision.or(read).unwrap_or_default()
    }

    fn kept(&mut self, result: Result<Revision, String>) {
        match result {
            Ok(revision) => (self.revision, self.error) = (Some(revision), None),
            Err(error) => self.error = Some(error),
        }
    }
}

/// The state of the view's files.
#[derive(Debug, Clone)]
struct Kept {
    path: PathBuf,
    federation: FederationId,
    /// The view that is stored on disk.
    view: Arc<Held>,
    /// The revision up to which that view is known to be valid.
    seen: Revision,
    /// The change log that this process appended to the snapshot; `None` if a new snapshot is needed first.
    changes: Option<Changes>,
}

impl Kept {
    /// Whether the disk already holds this view, so that nothing needs writing.
    fn has(&self, now: &Held) -> bool {
        now.origin != Origin::Store || (self.is_about(now) && now.revision == self.seen)
    }

    /// Whether a view has the same content as the files, at any revision.
    fn is_about(&self, now: &Held) -> bool {
        self.view.origin != Origin::Nothing
            && now.items.ptr_eq(&self.view.items)
            && now.scope == self.view.scope
            && now.checkpoint == self.view.checkpoint
    }

    fn keep(mut self, now: Arc<Held>) -> Result<Self, ViewFileError> {
        let few = self.changes.filter(|changes| changes.are_few(&self.path));
        // Fall back to a snapshot if appending fails, for example because the files were deleted.
        let changes = match few.and_then(|changes| self.add(changes, &now).ok()) {
            Some(changes) => changes,
            None => {
                view::save(&self.path, self.federation, &now)?;
                Changes::default()
            }
        };
        self.seen = now.revision;
        (self.view, self.changes) = (now, Some(changes));
        Ok(self)
    }

    /// Appends the changes that lead to this view.
    fn add(&self, changes: Changes, now: &Held) -> Result<Changes, ViewFileError> {
        if changes.is_empty() && self.is_about(now) {
            view::prolong(&self.path, now.revision)?;
            return Ok(changes);
        }
        changes.add(&self.path, &self.view, now)
    }
}

/// Saves the view whenever it changes, and once more when stopped.
pub async fn persist(
    path: PathBuf,
    federation: FederationId,
    mut held: watch::Receiver<Arc<Held>>,
    told: watch::Sender<OnDisk>,
    stop: CancellationToken,
) {
    let found = held.borrow_and_update().clone();
    // A view that arrived meanwhile is not saved yet.
    held.mark_changed();
    let is_on_disk = found.origin == Origin::Disk;
    let changes = if is_on_disk { Changes::after_start(&path) } else { None };
    let view = if is_on_disk { found } else { Arc::new(Held::nothing()) };
    let mut kept = Kept { path, federation, seen: view.revision, view, changes };
    loop {
        let stopped = tokio::select! {
            () = stop.cancelled() => true,
            changed = held.changed() => changed.is_err(),
        };
        let now = held.borrow_and_update().clone();
        if !kept.has(&now) {
            let former = kept.clone();
            let saved = tokio::task::spawn_blocking(move || former.keep(now)).await;
            let saved = saved.map_err(|e| e.to_string()).and_then(|saved| saved.map_err(|e| e.to_string()));
            if let Err(error) = &saved {
                tracing::error!(
                    error,
                    "cannot save the view to disk: a restart while the federation is unreachable would use \
                     an older one"
                );
                // The files' state is now unknown.
                kept.changes = None;
            }
            let seen = saved.map(|saved| {
                kept = saved;
                kept.seen
            });
            told.send_modify(|on_disk| on_disk.kept(seen));
            // On shutdown, skip the wait and loop once more.
            let _ = tokio::time::timeout(REST, stop.cancelled()).await;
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
    async fn keeps(path: &Path, start: Held, views: &[Held]) -> Vec<bool> {
        let (sender, on_disk) = (watch::Sender::new(Arc::new(start)), watch::Sender::<OnDisk>::default());
        let (mut told, stop) = (on_disk.subscribe(), CancellationToken::new());
        let keeper =
            tokio::spawn(persist(path.to_owned(), FEDERATION, sender.subscribe(), on_disk, stop.clone()));
        // Let the task start from the view found on disk.
        tokio::task::yield_now().await;
        let mut whole = Vec::new();
        for view in views {
            let before = std::fs::read(path).ok();
            sender.send_replace(Arc::new(view.clone()));
            told.changed().await.unwrap();
            whole.push(std::fs::read(path).ok() != before);
        }
        stop.cancel();
        keeper.await.unwrap();
        whole
    }

    #[tokio::test]
    async fn a_view_that_does_not_change_is_written_once_and_a_restart_knows_how_far_it_holds() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let first = held(5, vec![exported("shop/a", &["west"])]);
        let later = |view: &Held, index| Held { revision: held(index, vec![]).revision, ..view.clone() };
        let views = [first.clone(), later(&first, 6), later(&first, 9)];
        assert_eq!(keeps(&state.view(), Held::nothing(), &views).await, [true, false, false]);

        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, Held { origin: Origin::Disk, ..later(&first, 9) });

        // The next process gets the view confirmed; then it changes, and the change is appended.
        let second = held(12, vec![exported("shop/b", &["west"])]);
        let views = [Held { origin: Origin::Store, ..later(&found, 11) }, second.clone()];
        assert_eq!(keeps(&state.view(), found, &views).await, [false, false]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, Held { origin: Origin::Disk, ..second });

        // A new process does not append to a log that it did not write.
        let third = held(15, vec![exported("shop/a", &["west"]), exported("shop/b", &["west"])]);
        let views = [third.clone(), later(&third, 16)];
        assert_eq!(keeps(&state.view(), found, &views).await, [true, false]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, Held { origin: Origin::Disk, ..later(&third, 16) });
    }

    #[tokio::test]
    async fn a_view_whose_file_somebody_took_away_is_saved_whole() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::create(directory.path()).unwrap();
        let first = held(5, vec![exported("shop/a", &["west"])]);
        let next = held(7, vec![exported("shop/b", &["west"])]);
        assert_eq!(keeps(&state.view(), Held::nothing(), std::slice::from_ref(&first)).await, [true]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        std::fs::remove_file(state.view()).unwrap();
        assert_eq!(keeps(&state.view(), found, std::slice::from_ref(&next)).await, [true]);
        let found = view::load(&state.view(), FEDERATION).unwrap().unwrap();
        assert_eq!(found, Held { origin: Origin::Disk, ..next });
    }
}
