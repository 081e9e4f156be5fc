//! Loading what rests: the log as the anchor, and the state from the image, or from a snapshot where there is no
//! usable image.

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

/// How long another handle in this process may still be closing the image.
const CLOSING: Duration = Duration::from_secs(10);

/// What is said where there is no space for the image.
const WITHOUT_IMAGE: &str = "there is no space for the restart image: the server goes on without it";

/// What a replica starts from.
pub struct Loaded<M> {
    /// The write-ahead log.
    pub log: Wal,
    /// The state machine.
    pub machine: M,
    /// The last entry that the state machine has applied.
    pub applied: SnapshotMetadata,
    /// None where there is no space for it.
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
    image::remove_given_up(&state).map_err(io_error("remove what was given up of", &state))?;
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
    // Only now: where the log lost its end, the server was refused above, and these may be the best that is left.
    remove_beyond(&named, log.last().index)?;
    Ok(Loaded { log, machine, applied, image, snapshot })
}

/// Makes the image of a directory anew, if there is space for it.
fn fill<M: StateMachine>(
    image: Option<Image>,
    path: &Path,
    machine: &M,
    applied: &SnapshotMetadata,
) -> Result<Option<Image>, StateError> {
    let Some(mut image) = image else {
        // What could not be opened has space that the log may need, and the state is here without it.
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

/// The places that whole snapshots cover, oldest first.
fn whole(named: &[Named]) -> Vec<Position> {
    let verified = named.iter().filter_map(|file| snapshot::verify(&file.path).ok());
    verified.map(|header| header.position()).collect()
}

/// The snapshots that the log goes on from, oldest first.
fn usable(named: &[Named], log: &Wal) -> Vec<Named> {
    let fits = |file: &&Named| log.term(file.position.index) == Some(file.position.term);
    named.iter().filter(fits).cloned().collect()
}

/// Removes the snapshots that are beyond the log: they came from a leader and were never taken up.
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
            tracing::warn!(%error, "skipped a snapshot that is damaged");
            None
        }
    })
}

/// Opens the image, waiting for another handle of this process to let go of it.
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

/// Whether the image itself is to blame, and not the disk or a newer build.
fn is_damage(error: &StateError) -> bool {
    match error {
        StateError::Sled(sled::Error::Io(_)) | StateError::Format(_) | StateError::TooNew { .. } => false,
        StateError::Sled(_) | StateError::Panicked(_) | StateError::Headless | StateError::Head(_) => true,
    }
}

/// How a restart image stands to its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fit {
    /// The log goes on from it.
    Good,
    /// It is older than the log's beginning.
    Older,
    /// It holds what the log lost.
    Beyond,
    /// It holds what another entry of the log replaced.
    Replaced,
}

/// How an image that came as far as `at` stands to a log.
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

/// The image, and what it holds if that can be used. A damaged one is moved aside for a new one.
fn open_image<M: StateMachine>(path: &Path, log: &Wal, version: u32) -> Result<(Image, Found<M>), OpenError> {
    let opened = open_once(path).and_then(|image| match image.load(version) {
        // The server was killed while it made the image. That is no damage, and the image is made anew in its place.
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
                    // Images were not always marked by what they need.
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
            Err(error) => tracing::warn!(%error, "skipped a snapshot that is damaged"),
        }
    }
    if log.truncated().index == 0 {
        return Ok((M::restore(std::iter::empty())?, SnapshotMetadata::default()));
    }
    Err(OpenError::NoState { first: log.truncated().index + 1 })
}

#[cfg(test)]
mod tests;
