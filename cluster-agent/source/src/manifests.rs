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
mod policies;
mod scan;
mod split;
mod watch;
mod yaml;

pub use files::Files;

use crate::{Failures, SourceEvent};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use watch::{LOST, Noticed, Watch};

/// Fits the manifests of a cluster with some thousand pods in one file.
pub const MAX_FILE: u64 = 16 * 1024 * 1024;
/// Fits everything that one cluster may export, with one object per file.
pub const MAX_FILES: usize = 100_000;
/// Fits one folder per service and per namespace.
pub const MAX_FOLDERS: usize = 20_000;
/// The most objects in one file. A file within the size limit cannot hold more meaningful ones.
pub const MAX_DOCUMENTS: usize = 50_000;

/// The key in [`UnreadableKinds`] for an unreadable directory.
pub(super) const DIRECTORY: &str = sealane_core::diagnostics::problem::DIRECTORY;

/// How often everything is rescanned in case a notification was lost.
const RESCAN: Duration = Duration::from_secs(60);
/// How often to check that the path still leads to the watched directory. No notification reports a replaced parent
/// directory or symlink. The same applies to the targets of symlinked files.
const CHECK: Duration = Duration::from_secs(1);
/// How long a file must be missing to count as deleted: `git checkout` deletes a file to rewrite it, and editors rename it
/// away. Evaluated at every path check.
const GONE: Duration = Duration::from_secs(1);
/// How often changed files are backed up for the next restart.
const COPY: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);

/// Watches the directory until the receiver is dropped.
pub async fn run(mut files: Files, events: mpsc::Sender<SourceEvent>) {
    files.patience = GONE;
    let mut copying = tokio::task::spawn_blocking(|| ());
    keep_following(&mut files, &events, &mut copying).await;
    // Wait for the running backup, so that it cannot overwrite a newer one.
    let _ = copying.await;
    if let Some(copies) = files.copies() {
        let _ = tokio::task::spawn_blocking(copies).await;
    }
}

async fn keep_following(files: &mut Files, events: &mpsc::Sender<SourceEvent>, copying: &mut JoinHandle<()>) {
    let directory = files.directory().to_owned();
    let mut ready = false;
    let mut told = None;
    loop {
        let watch = Watch::begin(&directory, files.folders().is_some())
            .map_err(|e| format!("{}: {}", directory.display(), watch::why(&e)));
        let watched = match watch {
            Ok(watch) => {
                let followed = follow(files, watch, events, (&mut ready, copying)).await;
                told = None;
                followed
            }
            Err(reason) => Err(reason),
        };
        let Err(reason) = watched else { return };
        // Log once per distinct reason.
        if told.as_ref() != Some(&reason) {
            tracing::warn!(
                directory = %directory.display(), reason,
                "cannot read the manifest directory: the agent keeps using its last known content"
            );
            told = Some(reason.clone());
        }
        if events.send(SourceEvent::Unavailable([(DIRECTORY, reason)].into())).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reads everything, then each change. Returns when the receiver is dropped, and fails when the directory is lost.
async fn follow(
    files: &mut Files,
    mut watch: Watch,
    events: &mpsc::Sender<SourceEvent>,
    (ready, copying): (&mut bool, &mut JoinHandle<()>),
) -> Result<(), String> {
    files.directory_is_back();
    read_everything(files, &mut watch)?;
    let mut begun = vec![SourceEvent::Unavailable(Failures::new())];
    begun.extend(files.take_events());
    if !*ready {
        begun.push(SourceEvent::Ready);
        *ready = true;
    }
    for event in begun {
        if events.send(event).await.is_err() {
            return Ok(());
        }
    }
    let mut check = tokio::time::interval_at(tokio::time::Instant::now() + CHECK, CHECK);
    let mut copy = tokio::time::interval(COPY);
    let mut rescan = tokio::time::interval_at(tokio::time::Instant::now() + RESCAN, RESCAN);
    loop {
        let noticed = tokio::select! {
            noticed = watch.next() => noticed,
            _ = check.tick() => match watch.holds() {
                true => {
                    let mut whole = files.exchanged();
                    whole.extend(files.deleted());
                    Noticed::Paths { whole, left: BTreeSet::new() }
                }
                false => Noticed::Lost(LOST.to_owned()),
            },
            _ = rescan.tick() => Noticed::Everything,
            _ = copy.tick() => {
                if copying.is_finished() && let Some(copies) = files.copies() {
                    *copying = tokio::task::spawn_blocking(copies);
                }
                continue;
            }
            () = events.closed() => return Ok(()),
        };
        match noticed {
            Noticed::Paths { whole, left } => {
                left.iter().for_each(|path| files.leave(path));
                whole.iter().for_each(|path| files.read(path));
                if files.has_room_again() {
                    read_everything(files, &mut watch)?;
                }
            }
            Noticed::Everything => read_everything(files, &mut watch)?,
            Noticed::Lost(reason) => return Err(reason),
        }
        for event in files.take_events() {
            // Back up now: an agent killed before the next backup would revert to an older policy.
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
fn read_everything(files: &mut Files, watch: &mut Watch) -> Result<(), String> {
    loop {
        files.scan()?;
        if !files.folders().is_some_and(|folders| watch.cover(folders)) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
