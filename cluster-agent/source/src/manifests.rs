//! A directory of Kubernetes YAML as the description of a cluster.
//!
//! A file is read when its writer closed it or renamed it into place, never while it is written; after lost
//! notifications, and once a minute, everything that changed on disk is read again. What can not be read or understood
//! is reported and takes nothing away: a missing directory is an error and not an empty cluster, and an object whose
//! document is bad stays as its file last said it well, also over a restart.
//!
//! Files are read as `kubectl apply -f DIRECTORY` reads them: whatever that takes means the same here.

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

/// The largest file that is read: all that a cluster of some thousand pods says of them.
pub const MAX_FILE: u64 = 16 * 1024 * 1024;
/// The most files that are read: enough for all that one cluster may export, with each object in a file of its own.
pub const MAX_FILES: usize = 100_000;
/// The most folders that are read: enough for one for each service and each namespace.
pub const MAX_FOLDERS: usize = 20_000;
/// The most objects in one file: no file of that size has more that say something.
pub const MAX_DOCUMENTS: usize = 50_000;

/// What can not be read while the directory can not, among the [`Failures`].
pub(super) const DIRECTORY: &str = sealane_core::diagnostics::problem::DIRECTORY;

/// How often everything is looked over in case a notification was lost.
const RESCAN: Duration = Duration::from_secs(60);
/// How often it is made sure that the watched directory is still the one of that name: no notification tells that a
/// directory above it, or a link on the way, was exchanged. The same goes for the files that links lead to.
const CHECK: Duration = Duration::from_secs(1);
/// For how long a file must be missing to count as deleted: `git checkout` deletes a file to write it anew, and editors rename it
/// away. This is looked at with every check.
const GONE: Duration = Duration::from_secs(1);
/// How often what changed is copied for the time after a restart.
const COPY: Duration = Duration::from_secs(5);
/// How often an unreadable directory is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// Follows the directory until the receiver is gone.
pub async fn run(mut files: Files, events: mpsc::Sender<SourceEvent>) {
    files.patience = GONE;
    let mut copying = tokio::task::spawn_blocking(|| ());
    keep_following(&mut files, &events, &mut copying).await;
    // An older copy must not come after a newer one.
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
        // Once, and again when the reason is another one.
        if told.as_ref() != Some(&reason) {
            tracing::warn!(
                directory = %directory.display(), reason,
                "cannot read the manifest directory: the agent goes on with what it read last"
            );
            told = Some(reason.clone());
        }
        if events.send(SourceEvent::Unavailable([(DIRECTORY, reason)].into())).await.is_err() {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reads everything, then what changes; returns when the receiver is gone, fails when the directory is.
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
            // An agent that is killed before the next copy would go back to an older policy.
            if policies::has_policy_change(&event) {
                copy.reset_immediately();
            }
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
    }
}

/// Reads what changed since. A folder is read again once it is watched, or what came between would be missed.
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
