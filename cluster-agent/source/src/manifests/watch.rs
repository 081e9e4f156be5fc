//! File system notifications (inotify), reduced to the paths that need reading.

use super::scan::manifest_name;
use notify::event::{AccessKind, AccessMode, CreateKind, ModifyKind, RemoveKind, RenameMode};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use sealane_runtime::error_text::describe_io_error;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// The capacity of the file notification queue. On overflow, the whole directory is rescanned instead.
const EVENT_QUEUE_CAPACITY: usize = 1_024;

pub(super) const DIRECTORY_LOST_REASON: &str = "the directory was removed, renamed or replaced";

/// A change in the watched directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DirectoryChange {
    /// These files changed.
    Paths {
        /// The files that were closed after writing, or renamed into place.
        written: BTreeSet<PathBuf>,
        /// The files that were deleted or renamed away, perhaps to be rewritten.
        removed: BTreeSet<PathBuf>,
    },
    /// Any file may have changed, so the whole directory must be read.
    Everything,
    /// The watched directory itself is gone.
    Lost(String),
}

/// A file system watch on one directory. Dropping it ends the watch.
pub(super) struct DirectoryWatcher {
    /// The watched directory. The path is absolute, like the paths in notifications.
    directory: PathBuf,
    /// The directory's device and inode numbers when the watch began.
    id: DirectoryId,
    /// The watched subfolders and their identities; `None` if recursion is off.
    folders: Option<BTreeMap<PathBuf, DirectoryId>>,
    events: mpsc::Receiver<Event>,
    overflow: Arc<AtomicBool>,
    watcher: RecommendedWatcher,
}

/// A directory's device and inode numbers.
type DirectoryId = (u64, u64);

fn directory_id(directory: &Path) -> io::Result<DirectoryId> {
    let metadata = std::fs::metadata(directory)?;
    if !metadata.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok((metadata.dev(), metadata.ino()))
}

/// Describes a watch error. The kernel reports its inotify limits under misleading error codes.
pub(super) fn describe_notify_error(error: &notify::Error) -> String {
    let is_full = |error: &io::Error| error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error());
    match &error.kind {
        notify::ErrorKind::MaxFilesWatch => {
            "the inotify watch limit is reached: raise fs.inotify.max_user_watches".to_owned()
        }
        notify::ErrorKind::Io(error) if is_full(error) => {
            "the inotify instance limit or the open file limit is reached: raise \
             fs.inotify.max_user_instances, or the limit of open files (ulimit -n)"
                .to_owned()
        }
        notify::ErrorKind::Io(error) => describe_io_error(error),
        notify::ErrorKind::PathNotFound => describe_io_error(&io::ErrorKind::NotFound.into()),
        _ => error.to_string(),
    }
}

impl DirectoryWatcher {
    /// Watches a directory. Subfolders are added with [`DirectoryWatcher::watch_folders`].
    pub(super) fn begin(directory: &Path, with_subfolders: bool) -> notify::Result<Self> {
        let directory = std::path::absolute(directory)?;
        let id = directory_id(&directory)?;
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let overflow = Arc::new(AtomicBool::new(false));
        let lost = Arc::clone(&overflow);
        let mut watcher = notify::recommended_watcher(move |result: notify::Result<Event>| {
            let delivered = match result {
                Ok(event) if !(is_relevant(&event) || (with_subfolders && is_of_folder(&event))) => true,
                Ok(event) => !event.need_rescan() && sender.try_send(event).is_ok(),
                Err(_) => false,
            };
            if !delivered {
                lost.store(true, Ordering::SeqCst);
                // Send a dummy event to wake the task that reads the notifications. If the channel is full, it wakes anyway.
                let _ = sender.try_send(Event::new(EventKind::Other));
            }
        })?;
        watcher.watch(&directory, RecursiveMode::NonRecursive)?;
        let folders = with_subfolders.then(BTreeMap::new);
        let watch = DirectoryWatcher { directory, id, folders, events, overflow, watcher };
        // The directory may have been replaced while the watch was set up.
        if watch.is_current() {
            Ok(watch)
        } else {
            Err(io::Error::other("the directory was just replaced").into())
        }
    }

    /// Whether the path still leads to the watched directory.
    pub(super) fn is_current(&self) -> bool {
        directory_id(&self.directory).is_ok_and(|id| id == self.id)
    }

    /// Watches exactly these subfolders. Returns whether any is new.
    pub(super) fn watch_folders(&mut self, wanted: &BTreeSet<PathBuf>) -> bool {
        let Some(folders) = &mut self.folders else { return false };
        let wanted: BTreeMap<PathBuf, DirectoryId> =
            wanted.iter().filter_map(|folder| Some((folder.clone(), directory_id(folder).ok()?))).collect();
        // Remove the old folder watches before adding new ones, because a renamed folder keeps the same inotify watch.
        for folder in folders.iter().filter(|(folder, id)| wanted.get(*folder) != Some(id)) {
            // Ignore errors: the watch may have ended when its folder was deleted.
            let _ = self.watcher.unwatch(folder.0);
        }
        let (mut added, mut unwatched) = (false, None);
        for folder in wanted.iter().filter(|(folder, id)| folders.get(*folder) != Some(id)) {
            added = true;
            if let Err(error) = self.watcher.watch(folder.0, RecursiveMode::NonRecursive) {
                let first = || (folder.0.clone(), error, 0_usize);
                unwatched.get_or_insert_with(first).2 += 1;
            }
        }
        // Log one warning for all folders that cannot be watched: the cause is most likely the kernel's inotify limit.
        if let Some((first, error, folders)) = unwatched {
            tracing::warn!(
                folder = %first.display(), folders, error = describe_notify_error(&error),
                "cannot watch some folders: the agent rescans them once a minute"
            );
        }
        *folders = wanted;
        added
    }

    /// Waits for the next change. Drains all queued events, so that writing many files is one change.
    pub(super) async fn next(&mut self) -> DirectoryChange {
        let Some(mut event) = self.events.recv().await else {
            return DirectoryChange::Lost("the watch on the directory ended".to_owned());
        };
        let (mut written, mut removed) = (BTreeSet::new(), BTreeSet::new());
        let mut everything = false;
        loop {
            if self.is_end(&event) {
                return DirectoryChange::Lost(DIRECTORY_LOST_REASON.to_owned());
            }
            // A Kubernetes volume swaps the link `..data`, which changes all files at once.
            everything |= event.paths.iter().any(|p| name(p).starts_with(".."));
            // Rescan for a file name that is not UTF-8: only a directory listing reports that problem.
            everything |=
                event.paths.iter().any(|p| p.file_name().is_some_and(|name| name.to_str().is_none()));
            everything |= self.folders.as_ref().is_some_and(|folders| touches_folder(&event, folders));
            let (now, before) =
                if is_removal(&event) { (&mut removed, &mut written) } else { (&mut written, &mut removed) };
            // Skip the combined rename event; both sides were reported separately.
            for path in event.paths.into_iter().filter(|_| event.kind != RENAMED) {
                before.remove(&path);
                now.insert(path);
            }
            match self.events.try_recv() {
                Ok(next) => event = next,
                Err(_) => break,
            }
        }
        everything |= self.overflow.swap(false, Ordering::SeqCst);
        if everything { DirectoryChange::Everything } else { DirectoryChange::Paths { written, removed } }
    }

    fn is_end(&self, event: &Event) -> bool {
        let of_directory = event.paths.contains(&self.directory);
        let gone = matches!(event.kind, EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)));
        of_directory && gone && !self.is_current()
    }
}

/// The event that reports both sides of a rename.
const RENAMED: EventKind = EventKind::Modify(ModifyKind::Name(RenameMode::Both));

/// Whether files were deleted or renamed away.
fn is_removal(event: &Event) -> bool {
    matches!(event.kind, EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(RenameMode::From)))
}

fn name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().map(|n| n.to_string_lossy()).unwrap_or_default()
}

/// Whether an event may be about a created, removed or renamed folder. A rename counts if a name is not that of a manifest.
fn is_of_folder(event: &Event) -> bool {
    let may_be = |path: &PathBuf| manifest_name(Path::new(&*name(path))).is_none();
    match event.kind {
        EventKind::Create(CreateKind::Folder) | EventKind::Remove(RemoveKind::Folder) => true,
        EventKind::Modify(ModifyKind::Name(_)) => event.paths.iter().any(may_be),
        _ => false,
    }
}

/// Whether a watched folder disappeared or a new one appeared. A renamed file does not trigger a rescan.
fn touches_folder(event: &Event, folders: &BTreeMap<PathBuf, DirectoryId>) -> bool {
    is_of_folder(event) && event.paths.iter().any(|path| folders.contains_key(path) || path.is_dir())
}

/// Whether a file is a symlink or hard link. A new link already has its full content, and no inotify close event follows.
fn is_link(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_symlink() || found.nlink() > 1)
}

/// Whether an event needs handling. Writes in progress do not; the final close does.
fn is_relevant(event: &Event) -> bool {
    event.need_rescan()
        || (event.kind == EventKind::Create(CreateKind::File) && event.paths.iter().any(|path| is_link(path)))
        || matches!(
            event.kind,
            EventKind::Access(AccessKind::Close(AccessMode::Write))
                | EventKind::Modify(ModifyKind::Name(_) | ModifyKind::Metadata(_))
                | EventKind::Remove(
                    RemoveKind::File | RemoveKind::Any | RemoveKind::Other | RemoveKind::Folder
                )
                | EventKind::Create(CreateKind::Other | CreateKind::Any)
                | EventKind::Other
        )
}
