//! Notifications of the operating system, reduced to the paths worth reading.

use super::scan::manifest_name;
use notify::event::{AccessKind, AccessMode, CreateKind, ModifyKind, RemoveKind, RenameMode};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use sealane_runtime::error_text::system;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

/// How many notifications may wait; when they are more, everything is read again instead.
const NOTICES: usize = 1_024;

/// Why a watch ended.
pub(super) const LOST: &str = "the directory was removed, renamed or replaced";

/// What happened in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Noticed {
    /// Something happened to these files.
    Paths {
        /// They were finished, or renamed to here.
        whole: BTreeSet<PathBuf>,
        /// They were deleted or renamed away. Whoever did may be writing them anew.
        left: BTreeSet<PathBuf>,
    },
    /// Anything may have changed.
    Everything,
    /// The directory itself is gone.
    Lost(String),
}

/// A watch on one directory, until it is dropped.
pub(super) struct Watch {
    /// Absolute, as the notifications name it.
    directory: PathBuf,
    /// Which directory it was when the watch began.
    place: Place,
    /// The folders in it that are watched too, and which they were; `None` where none are to be.
    folders: Option<BTreeMap<PathBuf, Place>>,
    notices: mpsc::Receiver<Event>,
    overflow: Arc<AtomicBool>,
    watcher: RecommendedWatcher,
}

/// What tells a directory from another one of its name.
type Place = (u64, u64);

fn place(directory: &Path) -> io::Result<Place> {
    let metadata = std::fs::metadata(directory)?;
    if !metadata.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok((metadata.dev(), metadata.ino()))
}

/// Why a directory can not be watched. The kernel bounds watches, and says of each bound that it is another one.
pub(super) fn why(error: &notify::Error) -> String {
    let is_full = |error: &io::Error| error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error());
    match &error.kind {
        notify::ErrorKind::MaxFilesWatch => {
            "this user watches as many files as it may: raise fs.inotify.max_user_watches".to_owned()
        }
        notify::ErrorKind::Io(error) if is_full(error) => {
            "this user has as many watchers as it may, or this process as many open files: raise \
             fs.inotify.max_user_instances, or the limit of open files (ulimit -n)"
                .to_owned()
        }
        notify::ErrorKind::Io(error) => system(error),
        notify::ErrorKind::PathNotFound => system(&io::ErrorKind::NotFound.into()),
        _ => error.to_string(),
    }
}

impl Watch {
    /// Watches a directory; the folders in it only as they are given to [`Watch::cover`].
    pub(super) fn begin(directory: &Path, with_subfolders: bool) -> notify::Result<Self> {
        let directory = std::path::absolute(directory)?;
        let place = place(&directory)?;
        let (sender, notices) = mpsc::channel(NOTICES);
        let overflow = Arc::new(AtomicBool::new(false));
        let lost = Arc::clone(&overflow);
        let mut watcher = notify::recommended_watcher(move |result: notify::Result<Event>| {
            let delivered = match result {
                Ok(event) if !(worth(&event) || (with_subfolders && is_of_folder(&event))) => true,
                Ok(event) => !event.need_rescan() && sender.try_send(event).is_ok(),
                Err(_) => false,
            };
            if !delivered {
                lost.store(true, Ordering::SeqCst);
                // A full channel wakes the reader as well; then this one is not needed.
                let _ = sender.try_send(Event::new(EventKind::Other));
            }
        })?;
        watcher.watch(&directory, RecursiveMode::NonRecursive)?;
        let folders = with_subfolders.then(BTreeMap::new);
        let watch = Watch { directory, place, folders, notices, overflow, watcher };
        // Else it was exchanged just now, and nobody knows which one is watched.
        if watch.holds() {
            Ok(watch)
        } else {
            Err(io::Error::other("the directory was just replaced").into())
        }
    }

    /// Whether the watched directory is still the one of that name.
    pub(super) fn holds(&self) -> bool {
        place(&self.directory).is_ok_and(|place| place == self.place)
    }

    /// Watches these folders in the directory, and no others. Says whether there is one that was not watched before.
    pub(super) fn cover(&mut self, wanted: &BTreeSet<PathBuf>) -> bool {
        let Some(folders) = &mut self.folders else { return false };
        let wanted: BTreeMap<PathBuf, Place> =
            wanted.iter().filter_map(|folder| Some((folder.clone(), place(folder).ok()?))).collect();
        // First, for a folder that was renamed is one watch.
        for folder in folders.iter().filter(|(folder, place)| wanted.get(*folder) != Some(place)) {
            // It ended with its folder, if that is gone.
            let _ = self.watcher.unwatch(folder.0);
        }
        let (mut news, mut unwatched) = (false, None);
        for folder in wanted.iter().filter(|(folder, place)| folders.get(*folder) != Some(place)) {
            news = true;
            if let Err(error) = self.watcher.watch(folder.0, RecursiveMode::NonRecursive) {
                let first = || (folder.0.clone(), error, 0_usize);
                unwatched.get_or_insert_with(first).2 += 1;
            }
        }
        // Once for all: most likely there are more than the kernel allows.
        if let Some((first, error, folders)) = unwatched {
            tracing::warn!(
                folder = %first.display(), folders, error = why(&error),
                "cannot watch some folders: there the agent looks for changes once a minute"
            );
        }
        *folders = wanted;
        news
    }

    /// What happened since; waits until something did. Takes all that is there, so that one write of many files is
    /// one change.
    pub(super) async fn next(&mut self) -> Noticed {
        let Some(mut event) = self.notices.recv().await else {
            return Noticed::Lost("the watch on the directory ended".to_owned());
        };
        let (mut whole, mut left) = (BTreeSet::new(), BTreeSet::new());
        let mut everything = false;
        loop {
            if self.is_end(&event) {
                return Noticed::Lost(LOST.to_owned());
            }
            // A volume of Kubernetes swaps the link `..data`: every file behind it changes at once.
            everything |= event.paths.iter().any(|p| name(p).starts_with(".."));
            // Only a listing reports a name that is not UTF-8.
            everything |=
                event.paths.iter().any(|p| p.file_name().is_some_and(|name| name.to_str().is_none()));
            everything |= self.folders.as_ref().is_some_and(|folders| touches_folder(&event, folders));
            let (now, before) =
                if has_left(&event) { (&mut left, &mut whole) } else { (&mut whole, &mut left) };
            // Both sides of a renaming have been told of one by one.
            for path in event.paths.into_iter().filter(|_| event.kind != RENAMED) {
                before.remove(&path);
                now.insert(path);
            }
            match self.notices.try_recv() {
                Ok(next) => event = next,
                Err(_) => break,
            }
        }
        everything |= self.overflow.swap(false, Ordering::SeqCst);
        if everything { Noticed::Everything } else { Noticed::Paths { whole, left } }
    }

    fn is_end(&self, event: &Event) -> bool {
        let of_directory = event.paths.contains(&self.directory);
        let gone = matches!(event.kind, EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)));
        of_directory && gone && !self.holds()
    }
}

/// What tells of both sides of a renaming.
const RENAMED: EventKind = EventKind::Modify(ModifyKind::Name(RenameMode::Both));

/// Whether files were deleted or renamed away.
fn has_left(event: &Event) -> bool {
    matches!(event.kind, EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(RenameMode::From)))
}

fn name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().map(|n| n.to_string_lossy()).unwrap_or_default()
}

/// Whether a folder came or went. Of what is renamed only the name tells.
fn is_of_folder(event: &Event) -> bool {
    let may_be = |path: &PathBuf| manifest_name(Path::new(&*name(path))).is_none();
    match event.kind {
        EventKind::Create(CreateKind::Folder) | EventKind::Remove(RemoveKind::Folder) => true,
        EventKind::Modify(ModifyKind::Name(_)) => event.paths.iter().any(may_be),
        _ => false,
    }
}

/// Whether a folder that is watched went, or another one came: a file that is renamed is no reason to read others.
fn touches_folder(event: &Event, folders: &BTreeMap<PathBuf, Place>) -> bool {
    is_of_folder(event) && event.paths.iter().any(|path| folders.contains_key(path) || path.is_dir())
}

/// Whether a file came whole, as links do: no close tells of them.
fn is_whole(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_symlink() || found.nlink() > 1)
}

/// Writes that go on are not worth a look: the close that ends them is.
fn worth(event: &Event) -> bool {
    event.need_rescan()
        || (event.kind == EventKind::Create(CreateKind::File)
            && event.paths.iter().any(|path| is_whole(path)))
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
