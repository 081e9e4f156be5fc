//! The source that reads a cluster from a directory of Kubernetes YAML.
//!
//! A file is read when its writer closes it or renames it into place, never while it is being written. After lost
//! notifications, and once a minute, everything that changed on disk is reread. Unreadable or invalid input is reported and
//! removes nothing: a missing directory is an error, not an empty cluster, and an object with an invalid document keeps its
//! last valid version, even across a restart.
//!
//! Files are read as `kubectl apply -f DIRECTORY` reads them: any input it accepts means the same here.

mod documents;
mod encoding;
mod field;
mod files;
mod last_good;
mod locate;
mod mesh;
mod policies;
mod rejected_denies;
mod scan;
mod secrets;
mod split;
pub mod untyped_objects;
pub mod validate;
mod watch;
mod yaml;

pub use files::ManifestDirectory;

use crate::{SourceEvent, UnreadableKinds};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use watch::{DIRECTORY_LOST_REASON, DirectoryChange, DirectoryWatcher};

/// The maximum size of a manifest file. It fits the manifests of a cluster with some thousand pods.
pub const MAX_MANIFEST_BYTES: u64 = 16 * 1024 * 1024;
/// The maximum number of manifest files. It fits everything that one cluster may export, with one object per file.
pub const MAX_FILES: usize = 100_000;
/// The maximum number of subfolders in the manifest directory. It fits one folder per service and per namespace.
pub const MAX_FOLDERS: usize = 20_000;
/// The most objects in one file. A file within the size limit cannot hold more meaningful ones.
pub const MAX_DOCUMENTS: usize = 50_000;

/// The key in [`UnreadableKinds`] for an unreadable directory.
pub(super) const DIRECTORY: &str = sealane_core::diagnostics::error_prefix::MANIFEST_DIRECTORY_SUBJECT;

/// How often everything is rescanned in case a notification was lost.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// How often to check that the path still leads to the watched directory. No notification reports a replaced parent
/// directory or symlink. The same applies to the targets of symlinked files.
const PATH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a file must be missing to count as deleted: `git checkout` deletes a file to rewrite it, and editors rename it
/// away. Checked every `PATH_CHECK_INTERVAL`.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How often changed files are backed up for the next restart.
const BACKUP_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Watches the directory until the receiver is dropped.
pub async fn run(mut files: ManifestDirectory, events: mpsc::Sender<SourceEvent>) {
    files.deletion_grace_period = DELETION_GRACE_PERIOD;
    let mut backup_task = tokio::task::spawn_blocking(|| ());
    watch_with_retry(&mut files, &events, &mut backup_task).await;
    // Wait for the running backup, so that it cannot overwrite a newer one.
    let _ = backup_task.await;
    if let Some(copies) = files.backup_job() {
        let _ = tokio::task::spawn_blocking(copies).await;
    }
}

async fn watch_with_retry(
    files: &mut ManifestDirectory,
    events: &mpsc::Sender<SourceEvent>,
    backup_task: &mut JoinHandle<()>,
) {
    let directory = files.directory().to_owned();
    let mut ready = false;
    let mut last_reason = None;
    loop {
        let watch = DirectoryWatcher::begin(&directory, files.folders().is_some())
            .map_err(|e| format!("{}: {}", directory.display(), watch::describe_notify_error(&e)));
        let watched = match watch {
            Ok(watch) => {
                let followed = watch_directory(files, watch, events, (&mut ready, backup_task)).await;
                last_reason = None;
                followed
            }
            Err(reason) => Err(reason),
        };
        let Err(reason) = watched else { return };
        // Log that the directory is unreadable only when the reason changes, not on every retry.
        if last_reason.as_ref() != Some(&reason) {
            tracing::warn!(
                directory = %directory.display(), reason,
                "cannot read the manifest directory: the agent keeps using its last known content"
            );
            last_reason = Some(reason.clone());
        }
        if events.send(SourceEvent::Unavailable([(DIRECTORY, reason)].into())).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Reads everything, then each change. Returns when the receiver is dropped, and fails when the directory is lost.
async fn watch_directory(
    files: &mut ManifestDirectory,
    mut watch: DirectoryWatcher,
    events: &mpsc::Sender<SourceEvent>,
    (ready, backup_task): (&mut bool, &mut JoinHandle<()>),
) -> Result<(), String> {
    files.restart_grace_periods();
    read_everything(files, &mut watch)?;
    let mut initial = vec![SourceEvent::Unavailable(UnreadableKinds::new())];
    initial.extend(files.take_events());
    if !*ready {
        initial.push(SourceEvent::Ready);
        *ready = true;
    }
    for event in initial {
        if events.send(event).await.is_err() {
            return Ok(());
        }
    }
    let mut check =
        tokio::time::interval_at(tokio::time::Instant::now() + PATH_CHECK_INTERVAL, PATH_CHECK_INTERVAL);
    let mut copy = tokio::time::interval(BACKUP_INTERVAL);
    let mut rescan = tokio::time::interval_at(tokio::time::Instant::now() + RESCAN_INTERVAL, RESCAN_INTERVAL);
    loop {
        let change = tokio::select! {
            change = watch.next() => change,
            _ = check.tick() => match watch.is_current() {
                true => {
                    let mut written = files.changed_links();
                    written.extend(files.deleted());
                    DirectoryChange::Paths { written, removed: BTreeSet::new() }
                }
                false => DirectoryChange::Lost(DIRECTORY_LOST_REASON.to_owned()),
            },
            _ = rescan.tick() => DirectoryChange::Everything,
            _ = copy.tick() => {
                if backup_task.is_finished() && let Some(copies) = files.backup_job() {
                    *backup_task = tokio::task::spawn_blocking(copies);
                }
                continue;
            }
            () = events.closed() => return Ok(()),
        };
        match change {
            DirectoryChange::Paths { written, removed } => {
                removed.iter().for_each(|path| files.mark_missing(path));
                written.iter().for_each(|path| files.read(path));
                if files.has_capacity_again() {
                    read_everything(files, &mut watch)?;
                }
            }
            DirectoryChange::Everything => read_everything(files, &mut watch)?,
            DirectoryChange::Lost(reason) => return Err(reason),
        }
        for event in files.take_events() {
            // Back up a changed AccessPolicy now: an agent killed before the next backup would revert to an older policy.
            if policies::has_policy_change(&event) {
                copy.reset_immediately();
            }
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
    }
}

/// Rescans until all folders are watched. A new folder is read again after its watch starts, so that no change is missed.
fn read_everything(files: &mut ManifestDirectory, watch: &mut DirectoryWatcher) -> Result<(), String> {
    loop {
        files.scan()?;
        if !files.folders().is_some_and(|folders| watch.watch_folders(folders)) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
