//! Loads stored data. The log is authoritative; the state comes from the restart image, or from a snapshot if the image is
//! unusable.

use super::{Config, Layout, OpenError, io_error};
use crate::driver::{Files, restore};
use crate::state_machine::StateMachine;
use crate::store::image::{self, Image, StateError, StateStore};
use crate::store::log::wal::Wal;
use crate::store::log::{Position, RaftLog};
use crate::store::snapshot::{self, Named};
use raft::eraftpb::SnapshotMetadata;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for another handle in this process to close the image.
const CLOSING: Duration = Duration::from_secs(10);

/// The warning when the restart image does not fit on the disk.
const WITHOUT_IMAGE: &str = "there is no space for the restart image: the server goes on without it";

/// The log and state that a replica loads at startup.
pub struct Loaded<M> {
    /// The write-ahead log.
    pub log: Wal,
    /// The state machine.
    pub machine: M,
    /// The last entry that the state machine has applied.
    pub applied: SnapshotMetadata,
    /// `None` if the disk has no space for it.
    pub(super) image: Option<Image>,
    pub(super) snapshot: Option<SnapshotMetadata>,
}

/// Opens the log, and restores the state machine from the restart image or a snapshot.
pub fn load<M: StateMachine>(layout: &Layout, config: &Config) -> Result<Loaded<M>, OpenError> {
    let snapshots = layout.snapshots();
    snapshot::remove_unfinished(&snapshots)?;
    let named = snapshot::list(&snapshots)?;
    let log = Wal::open(&layout.log(), config.wal, || whole(&named))?;
    let files = usable(&named, &log);
    let state = layout.state();
    image::remove_given_up(&state).map_err(io_error("remove the abandoned restart image of", &state))?;
    let (image, found) = match open_image::<M>(&state, &log, config.version) {
        Err(OpenError::State(error)) if error.lacks_space() => {
            tracing::warn!(%error, "{WITHOUT_IMAGE}");
            (None, None)
        }
        opened => opened.map(|(image, found)| (Some(image), found))?,
    };
    let snapshot = latest(&files);
    let (machine, applied, image) = if let Some((machine, applied)) = found {
        (machine, applied, image)
    } else {
        let (machine, applied) = from_snapshots::<M>(&snapshots, &files, &log, config.version)?;
        let image = fill(image, &state, &machine, &applied)?;
        (machine, applied, image)
    };
    // Prune last: if the log lost its tail, the start failed above, and these snapshots may be the best data left.
    remove_beyond(&named, log.last().index)?;
    Ok(Loaded { log, machine, applied, image, snapshot })
}

/// Rebuilds the restart image, if there is space for it.
fn fill<M: StateMachine>(
    image: Option<Image>,
    path: &Path,
    machine: &M,
    applied: &SnapshotMetadata,
) -> Result<Option<Image>, StateError> {
    let Some(mut image) = image else {
        // Delete the image that could not be opened: the log may need its space, and the state is already loaded.
        image::delete(path);
        return Ok(None);
    };
    match image.replace(&mut machine.records(), applied, machine.min_version()) {
        Ok(()) => Ok(Some(image)),
        Err(error) if error.lacks_space() => {
            tracing::warn!(%error, "{WITHOUT_IMAGE}");
            image.discard();
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The positions of all intact snapshots, oldest first.
fn whole(named: &[Named]) -> Vec<Position> {
    let verified = named.iter().filter_map(|file| snapshot::verify(&file.path).ok());
    verified.map(|header| header.position()).collect()
}

/// The snapshots that the log continues from, oldest first.
fn usable(named: &[Named], log: &Wal) -> Vec<Named> {
    let fits = |file: &&Named| log.term(file.position.index) == Some(file.position.term);
    named.iter().filter(fits).cloned().collect()
}

/// Removes snapshots beyond the end of the log. They came from a leader and were never installed.
fn remove_beyond(named: &[Named], last: u64) -> Result<(), OpenError> {
    for file in named.iter().filter(|file| file.position.index > last) {
        crate::store::durable::remove_file(&file.path).map_err(io_error("remove", &file.path))?;
    }
    Ok(())
}

fn latest(files: &[Named]) -> Option<SnapshotMetadata> {
    files.iter().rev().find_map(|file| match snapshot::verify(&file.path) {
        Ok(header) => Some(header.metadata),
        Err(error) => {
            tracing::warn!(%error, "skipped a snapshot that is corrupt");
            None
        }
    })
}

/// Opens the image, waiting for another handle in this process to release it.
fn open_once(path: &Path) -> Result<Image, StateError> {
    let until = Instant::now() + CLOSING;
    loop {
        match Image::open(path) {
            Err(StateError::Sled(sled::Error::Io(e))) if is_lock(&e) && Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(20));
            }
            opened => return opened,
        }
    }
}

fn is_lock(error: &std::io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

/// Whether the error means a damaged image, as opposed to a disk error or a newer format.
fn is_damage(error: &StateError) -> bool {
    match error {
        StateError::Sled(sled::Error::Io(_)) | StateError::Format(_) | StateError::TooNew { .. } => false,
        StateError::Sled(_) | StateError::Panicked(_) | StateError::Headless | StateError::Head(_) => true,
    }
}

/// How a restart image relates to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fit {
    /// The log continues from the image.
    Good,
    /// The image is older than the start of the log.
    Older,
    /// The image has entries that the log lost.
    Beyond,
    /// The log has a different entry at the image's position.
    Replaced,
}

/// Compares an image at position `at` with a log.
pub fn fit<L: RaftLog>(at: Position, log: &L) -> Fit {
    if at.index > log.last().index {
        Fit::Beyond
    } else if at.index < log.truncated().index {
        Fit::Older
    } else if log.term(at.index) != Some(at.term) {
        Fit::Replaced
    } else {
        Fit::Good
    }
}

type Found<M> = Option<(M, SnapshotMetadata)>;

/// Opens the image and loads its content if usable. A damaged image is moved aside and replaced by an empty one.
fn open_image<M: StateMachine>(path: &Path, log: &Wal, version: u32) -> Result<(Image, Found<M>), OpenError> {
    let opened = open_once(path).and_then(|image| match image.load(version) {
        // The server was killed while building the image. That is not damage; rebuild it in place.
        Err(StateError::Headless) => Ok((image, None)),
        found => Ok((image, found?)),
    });
    let why = match opened {
        Ok((image, None)) => return Ok((image, None)),
        Ok((image, Some((applied, records)))) => {
            let at = Position { index: applied.index, term: applied.term };
            match fit(at, log) {
                Fit::Beyond => {
                    return Err(OpenError::LogTooShort { applied: at.index, last: log.last().index });
                }
                Fit::Older => {
                    tracing::warn!(
                        applied = at.index,
                        "the restart image is older than the log; building a new one"
                    );
                    return Ok((image, None));
                }
                Fit::Replaced => {
                    return Err(OpenError::LogReplaced { applied: at.index, term: at.term });
                }
                Fit::Good => match M::restore(records.into_iter().map(Ok)) {
                    // Check the restored machine too, because older images do not record their required version.
                    Ok(machine) if machine.min_version() > version => {
                        return Err(StateError::TooNew { needs: machine.min_version(), version }.into());
                    }
                    Ok(machine) => return Ok((image, Some((machine, applied)))),
                    Err(fatal) => fatal.to_string(),
                },
            }
        }
        Err(error) if is_damage(&error) => error.to_string(),
        Err(error) => return Err(error.into()),
    };
    let aside = image::move_aside(path).map_err(io_error("move aside", path))?;
    tracing::warn!(why, aside = %aside.display(), "the restart image is damaged; moved it aside and building a new one");
    Ok((open_once(path)?, None))
}

fn from_snapshots<M: StateMachine>(
    dir: &Path,
    files: &[Named],
    log: &Wal,
    version: u32,
) -> Result<(M, SnapshotMetadata), OpenError> {
    for file in files.iter().rev() {
        match snapshot::verify(&file.path) {
            Ok(header) => {
                let machine = restore(&Files::new(dir), header.position(), version)?;
                tracing::info!(index = header.metadata.index, "rebuilt the state from a snapshot");
                return Ok((machine, header.metadata));
            }
            Err(error) => tracing::warn!(%error, "skipped a snapshot that is corrupt"),
        }
    }
    if log.truncated().index == 0 {
        return Ok((M::restore(std::iter::empty())?, SnapshotMetadata::default()));
    }
    Err(OpenError::NoState { first: log.truncated().index + 1 })
}

#[cfg(test)]
mod tests;
