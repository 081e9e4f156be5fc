//! Loads stored data. The log is authoritative; the state comes from the restart image, or from a snapshot if the image is
//! unusable.

use super::{OpenReplicaError, ReplicaConfig, StorageLayout, io_error};
use crate::driver::{FileSnapshotStore, restore};
use crate::state_machine::StateMachine;
use crate::store::image::{self, MAX_IMAGE_RECORDS, RestartImageError, RestartImageStore, SledRestartImage};
use crate::store::log::wal::Wal;
use crate::store::log::{LogPosition, RaftLog};
use crate::store::snapshot::{self, SnapshotFileName};
use raft::eraftpb::SnapshotMetadata;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for another handle in this process to close the restart image.
const IMAGE_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The warning logged when the disk has no space for the restart image (the on-disk copy of the applied state).
const NO_SPACE_FOR_IMAGE_MESSAGE: &str =
    "there is no space for the restart image: the server goes on without it";

/// The log and state that a replica loads at startup.
pub struct LoadedStorage<M> {
    /// The write-ahead log.
    pub log: Wal,
    /// The state machine.
    pub machine: M,
    /// The last entry that the state machine has applied.
    pub applied: SnapshotMetadata,
    /// The restart image; `None` if the disk has no space for it, or the state is too large.
    pub(super) image: Option<SledRestartImage>,
    pub(super) snapshot: Option<SnapshotMetadata>,
}

/// Opens the log, and restores the state machine from the restart image or a snapshot.
pub fn load<M: StateMachine>(
    layout: &StorageLayout,
    config: &ReplicaConfig,
) -> Result<LoadedStorage<M>, OpenReplicaError> {
    let snapshots = layout.snapshots();
    snapshot::remove_unfinished(&snapshots)?;
    let snapshot_files = snapshot::list(&snapshots)?;
    let log = Wal::open(&layout.log(), config.wal, || verified_positions(&snapshot_files))?;
    let files = usable(&snapshot_files, &log);
    let state = layout.state();
    image::remove_discarded(&state).map_err(io_error("remove the abandoned restart image of", &state))?;
    let (image, found) = match open_image::<M>(&state, &log, config.version) {
        Err(OpenReplicaError::State(error)) if error.is_disk_full() => {
            tracing::warn!(%error, "{NO_SPACE_FOR_IMAGE_MESSAGE}");
            (None, None)
        }
        opened => opened.map(|(image, found)| (Some(image), found))?,
    };
    let (machine, applied, image, snapshot) = if let Some((machine, applied)) = found {
        (machine, applied, image, latest(&files))
    } else {
        let (machine, snapshot) = from_snapshots::<M>(&snapshots, &files, &log, config.version)?;
        let applied = snapshot.clone().unwrap_or_default();
        let image = image.filter(|_| machine.record_count() <= MAX_IMAGE_RECORDS);
        let image = rebuild_image(image, &state, &machine, &applied)?;
        (machine, applied, image, snapshot)
    };
    // Delete snapshots beyond the log's end last: if the log lost its tail, startup failed above, and those snapshots may be
    // the best data left.
    remove_beyond(&snapshot_files, log.last().index)?;
    Ok(LoadedStorage { log, machine, applied, image, snapshot })
}

/// Rebuilds the restart image, if there is space for it.
fn rebuild_image<M: StateMachine>(
    image: Option<SledRestartImage>,
    path: &Path,
    machine: &M,
    applied: &SnapshotMetadata,
) -> Result<Option<SledRestartImage>, RestartImageError> {
    let Some(mut image) = image else {
        // Delete what is left of the restart image: the raft log may need its disk space, and the state is already loaded.
        image::delete(path);
        return Ok(None);
    };
    match image.replace(&mut machine.records(), applied, machine.min_version()) {
        Ok(()) => Ok(Some(image)),
        Err(error) if error.is_disk_full() => {
            tracing::warn!(%error, "{NO_SPACE_FOR_IMAGE_MESSAGE}");
            image.discard();
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The positions of all intact snapshots, oldest first.
fn verified_positions(snapshot_files: &[SnapshotFileName]) -> Vec<LogPosition> {
    let verified = snapshot_files.iter().filter_map(|file| snapshot::verify(&file.path).ok());
    verified.map(|header| header.position()).collect()
}

/// The snapshots that the log continues from, oldest first.
fn usable(snapshot_files: &[SnapshotFileName], log: &Wal) -> Vec<SnapshotFileName> {
    let fits = |file: &&SnapshotFileName| log.term(file.position.index) == Some(file.position.term);
    snapshot_files.iter().filter(fits).cloned().collect()
}

/// Removes snapshots beyond the end of the log. They came from a leader and were never installed.
fn remove_beyond(snapshot_files: &[SnapshotFileName], last: u64) -> Result<(), OpenReplicaError> {
    for file in snapshot_files.iter().filter(|file| file.position.index > last) {
        crate::store::durable::remove_file(&file.path).map_err(io_error("remove", &file.path))?;
    }
    Ok(())
}

fn latest(files: &[SnapshotFileName]) -> Option<SnapshotMetadata> {
    files.iter().rev().find_map(|file| match snapshot::verify(&file.path) {
        Ok(header) => Some(header.metadata),
        Err(error) => {
            tracing::warn!(%error, "skipped a snapshot that is corrupt");
            None
        }
    })
}

/// Opens the restart image, waiting for another handle in this process to release its file lock.
fn open_once(path: &Path) -> Result<SledRestartImage, RestartImageError> {
    let until = Instant::now() + IMAGE_LOCK_TIMEOUT;
    loop {
        match SledRestartImage::open(path) {
            Err(RestartImageError::Sled(sled::Error::Io(e))) if is_lock(&e) && Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(20));
            }
            opened => return opened,
        }
    }
}

fn is_lock(error: &std::io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

/// Whether the error means a damaged restart image, as opposed to a disk error or a newer format.
fn is_damage(error: &RestartImageError) -> bool {
    match error {
        RestartImageError::Sled(sled::Error::Io(_))
        | RestartImageError::Format(_)
        | RestartImageError::TooNew { .. } => false,
        RestartImageError::Sled(_)
        | RestartImageError::Panicked(_)
        | RestartImageError::MissingHeader
        | RestartImageError::BadHeader(_) => true,
    }
}

/// Whether the raft log continues from the last entry applied in the restart image (the on-disk copy of the state), and if
/// not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageLogFit {
    /// The log contains every entry after the restart image's position, so the image is usable.
    Good,
    /// The restart image's last applied entry is before the start of the raft log, so the entries in between are missing.
    Older,
    /// The restart image has applied entries that the log lost.
    Beyond,
    /// The log has an entry of a different raft term at the restart image's applied index.
    Replaced,
}

/// Checks whether the raft log continues from a restart image whose last applied entry is at `at`.
pub fn check_image_fit<L: RaftLog>(at: LogPosition, log: &L) -> ImageLogFit {
    if at.index > log.last().index {
        ImageLogFit::Beyond
    } else if at.index < log.truncated().index {
        ImageLogFit::Older
    } else if log.term(at.index) != Some(at.term) {
        ImageLogFit::Replaced
    } else {
        ImageLogFit::Good
    }
}

type ImageContent<M> = Option<(M, SnapshotMetadata)>;

/// Opens the restart image and loads its content if usable. A damaged image is moved aside and replaced by an empty one.
fn open_image<M: StateMachine>(
    path: &Path,
    log: &Wal,
    version: u32,
) -> Result<(SledRestartImage, ImageContent<M>), OpenReplicaError> {
    let opened = open_once(path).and_then(|image| match image.load(version) {
        // The server was killed while building the restart image. That is not damage; rebuild it in place.
        Err(RestartImageError::MissingHeader) => Ok((image, None)),
        found => Ok((image, found?)),
    });
    let why = match opened {
        Ok((image, None)) => return Ok((image, None)),
        Ok((image, Some((applied, records)))) => {
            let at = LogPosition { index: applied.index, term: applied.term };
            match check_image_fit(at, log) {
                ImageLogFit::Beyond => {
                    return Err(OpenReplicaError::LogTooShort { applied: at.index, last: log.last().index });
                }
                ImageLogFit::Older => {
                    tracing::warn!(
                        applied = at.index,
                        "the restart image is older than the log; building a new one"
                    );
                    return Ok((image, None));
                }
                ImageLogFit::Replaced => {
                    return Err(OpenReplicaError::LogReplaced { applied: at.index, term: at.term });
                }
                ImageLogFit::Good => match M::restore(records.into_iter().map(Ok)) {
                    // Check the restored state machine's command version too, because older restart images do not record the
                    // version they require.
                    Ok(machine) if machine.min_version() > version => {
                        return Err(
                            RestartImageError::TooNew { needs: machine.min_version(), version }.into()
                        );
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

/// Restores the newest intact snapshot, and returns its metadata. One pass reads, verifies and decodes the file.
fn from_snapshots<M: StateMachine>(
    dir: &Path,
    files: &[SnapshotFileName],
    log: &Wal,
    version: u32,
) -> Result<(M, Option<SnapshotMetadata>), OpenReplicaError> {
    for file in files.iter().rev() {
        match restore::<M>(&FileSnapshotStore::new(dir), file.position, version) {
            Ok((machine, metadata)) => {
                tracing::info!(index = metadata.index, "rebuilt the state from a snapshot");
                return Ok((machine, Some(metadata)));
            }
            // Only a corrupt file is skipped. An intact one that this build cannot restore stops the server.
            Err(fatal) => match snapshot::verify(&file.path) {
                Ok(_) => return Err(fatal.into()),
                Err(error) => tracing::warn!(%error, "skipped a snapshot that is corrupt"),
            },
        }
    }
    if log.truncated().index == 0 {
        return Ok((M::restore(std::iter::empty())?, None));
    }
    Err(OpenReplicaError::NoState { first: log.truncated().index + 1 })
}

#[cfg(test)]
mod tests;
