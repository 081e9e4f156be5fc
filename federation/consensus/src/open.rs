//! Opens a replica from an empty directory or from existing storage, and never discards stored data.

mod assemble;
mod load;

use crate::driver::FileSnapshotStore;
use crate::node::NodeConfig;
use crate::replica::Replica;
use crate::state_machine::{FatalReplicaError, StateMachine};
use crate::store::durable;
use crate::store::image::RestartImageError;
use crate::store::image::write_behind::WriteBehindImage;
use crate::store::log::RaftLogError;
use crate::store::log::wal::{Wal, WalConfig};
use crate::store::marker::{MarkerError, StorageMarker};
use crate::store::snapshot::{SnapshotError, SnapshotFileHeader, SnapshotWriter};
use crate::transport::{RaftTransport, ReplicaLink};
pub(crate) use assemble::ReplicaParts;
#[doc(hidden)]
pub use load::{ImageLogFit, LoadedStorage, check_image_fit, load};
use raft::eraftpb::{HardState, SnapshotMetadata};
use sealane_core::identity::{FederationId, ServerId};
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file::{self, FileError, FileLock};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The subdirectory in which new storage is staged before it is renamed into place.
const STAGING_DIR: &str = "unfinished";

/// The configuration of a replica.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The storage directory.
    pub dir: PathBuf,
    /// This server's id.
    pub id: ServerId,
    /// The federation's id.
    pub federation: FederationId,
    /// The highest version of the command set that this build understands.
    pub version: u32,
    /// The raft tick interval.
    pub tick: Duration,
    /// Raft timeouts and snapshot thresholds.
    pub node: NodeConfig,
    /// Write-ahead log sizes.
    pub wal: WalConfig,
}

impl ReplicaConfig {
    /// The default configuration, which replaces a lost leader in under a second.
    pub fn new(dir: PathBuf, id: ServerId, federation: FederationId) -> Self {
        ReplicaConfig {
            dir,
            id,
            federation,
            version: sealane_core::command::COMMAND_VERSION,
            tick: Duration::from_millis(25),
            node: NodeConfig::default(),
            wal: WalConfig::default(),
        }
    }
}

/// How a replica starts, and what its directory must contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Found a new federation from an empty directory. All initial voters start this way.
    Found {
        /// All initial voters, including this one.
        voters: BTreeSet<ServerId>,
    },
    /// Join with an empty directory. The leader adds this server under an id that was never used.
    Join,
    /// Restart from this server's existing storage.
    Restart,
}

/// An error that prevents a replica from starting.
#[derive(Debug, thiserror::Error)]
pub enum OpenReplicaError {
    /// An I/O error in the directory.
    #[error("could not {doing} {path}: {}", describe_io_error(.source), path = path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// Another process has locked the directory.
    #[error(transparent)]
    Lock(#[from] FileError),
    /// The marker file, which names the directory's owner, is unreadable or invalid.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// The directory should be empty, but contains a server.
    #[error("{path} already contains server {found} of a federation: start it with `run`", path = path.display())]
    Occupied {
        /// The storage directory.
        path: PathBuf,
        /// The server that owns the directory.
        found: ServerId,
    },
    /// The directory has a raft log, but no marker file that names its owner.
    #[error(
        "{path} contains a log but no marker file, so the log's owner is unknown. Restore the marker file, \
         or join the server again with an empty directory. If this is the last disk of the federation, run \
         `sealane-federation recover --force-new-cluster`",
        path = .0.display()
    )]
    Unmarked(PathBuf),
    /// The directory should contain a server, but is empty.
    #[error("{path} contains no server: create a federation with `init`, or join one with `join`", path = .0.display())]
    Empty(PathBuf),
    /// The directory belongs to another server or federation.
    #[error(
        "{path} belongs to server {found_server} of federation {found_federation}, but this is server {server} of \
         federation {federation}",
        path = path.display()
    )]
    Foreign {
        /// The storage directory.
        path: PathBuf,
        /// The server that the directory's marker file names as its owner.
        found_server: ServerId,
        /// The federation that the directory's marker file names.
        found_federation: FederationId,
        /// This server.
        server: ServerId,
        /// This server's federation.
        federation: FederationId,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] RaftLogError),
    /// A snapshot cannot be read or written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The restart image failed for a reason other than damage.
    #[error(transparent)]
    State(#[from] RestartImageError),
    /// The log lost entries that the restart image has applied.
    #[error(
        "the log ends at entry {last}, but the restart image contains entries up to {applied}: the log lost entries \
         that were acknowledged, so the server does not start. Let it join again with an empty directory. If this is \
         the last disk of the federation, run `sealane-federation recover --force-new-cluster`"
    )]
    LogTooShort {
        /// The last log index applied in the restart image.
        applied: u64,
        /// The log's last index.
        last: u64,
    },
    /// The log has a different entry at the image's applied index.
    #[error(
        "the log and the restart image have different entries at {applied} (the image's is of term {term}): the log \
         lost entries that were acknowledged, so the server does not start. Put back the log that belongs to the image, \
         or let the server join again with an empty directory. If this is the last disk of the federation, run \
         `sealane-federation recover --force-new-cluster`"
    )]
    LogReplaced {
        /// The last log index applied in the restart image.
        applied: u64,
        /// The raft term of the last entry applied in the restart image.
        term: u64,
    },
    /// No restart image or snapshot reaches the start of the log.
    #[error(
        "the log begins at entry {first}, and there is no restart image and no undamaged snapshot of what came before, \
         so the server does not start. Let it join again with an empty directory. If this is the last disk of the \
         federation, run `sealane-federation recover --force-new-cluster`"
    )]
    NoState {
        /// The log's first index.
        first: u64,
    },
    /// The state machine or raft failed to start.
    #[error(transparent)]
    Fatal(#[from] FatalReplicaError),
}

pub(crate) fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenReplicaError {
    let path = path.to_owned();
    move |source| OpenReplicaError::Io { doing, path, source }
}

/// The paths inside a storage directory.
#[derive(Debug, Clone)]
pub struct StorageLayout {
    /// The server's storage directory, which holds the raft log, snapshots and restart image.
    pub dir: PathBuf,
}

impl StorageLayout {
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.dir.join("state")
    }

    /// Locks the directory for this process until the returned lock is dropped.
    pub(crate) fn lock(&self) -> Result<FileLock, OpenReplicaError> {
        durable::create_dir(&self.dir).map_err(io_error("create", &self.dir))?;
        Ok(file::lock(&self.dir)?)
    }
}

/// The initial snapshot and raft hard state that are written into a new storage directory.
pub(crate) struct StorageSeed<'a, R: IntoIterator<Item = crate::state_machine::KeyValueRecord>> {
    pub(crate) header: &'a SnapshotFileHeader,
    pub(crate) hard_state: &'a HardState,
    pub(crate) records: R,
}

/// Creates the log and snapshots of new storage in `at`.
pub(crate) fn create_storage_files<R>(
    at: &StorageLayout,
    wal: WalConfig,
    seed: StorageSeed<'_, R>,
) -> Result<Wal, OpenReplicaError>
where
    R: IntoIterator<Item = crate::state_machine::KeyValueRecord>,
{
    let snapshots = at.snapshots();
    durable::create_dir(&at.dir).map_err(io_error("create", &at.dir))?;
    durable::create_dir(&snapshots).map_err(io_error("create", &snapshots))?;
    let position = seed.header.position();
    if position.index > 0 {
        let mut writer = SnapshotWriter::create(&snapshots, seed.header)?;
        for record in seed.records {
            writer.push(&record)?;
        }
        // This reads the synced file back and verifies it.
        writer.finish()?;
    }
    Ok(Wal::create(&at.log(), wal, position, seed.hard_state, rand::random())?)
}

/// The initial snapshot metadata and hard state. Every initial voter writes the same, as if entry 1 of term 1 had named the
/// voters. A server that joins later therefore always needs the snapshot that names them.
pub(crate) fn founding(voters: &BTreeSet<ServerId>) -> (SnapshotMetadata, HardState) {
    let mut metadata = SnapshotMetadata::default();
    let mut hard_state = HardState::default();
    if !voters.is_empty() {
        (metadata.index, metadata.term) = (1, 1);
        (hard_state.term, hard_state.commit) = (1, 1);
    }
    metadata.mut_conf_state().set_voters(voters.iter().map(|id| id.0).collect());
    (metadata, hard_state)
}

fn make_storage<M: StateMachine>(
    layout: &StorageLayout,
    config: &ReplicaConfig,
    voters: &BTreeSet<ServerId>,
) -> Result<(), OpenReplicaError> {
    let unfinished = StorageLayout { dir: layout.dir.join(STAGING_DIR) };
    if unfinished.dir.exists() {
        // Remove directories left by a crash while founding or joining a federation. Nothing in them was ever acknowledged.
        for dir in [unfinished.dir.clone(), layout.log(), layout.snapshots(), layout.state()] {
            if dir.exists() {
                fs::remove_dir_all(&dir).map_err(io_error("remove", &dir))?;
            }
        }
    } else if layout.log().exists() {
        return Err(OpenReplicaError::Unmarked(layout.dir.clone()));
    }
    let (metadata, hard_state) = founding(voters);
    let machine = M::restore(std::iter::empty())?;
    let header =
        SnapshotFileHeader { metadata, min_version: machine.min_version(), federation: config.federation };
    let seed = StorageSeed { header: &header, hard_state: &hard_state, records: machine.records() };
    drop(create_storage_files(&unfinished, config.wal, seed)?);
    for (from, to) in [(unfinished.log(), layout.log()), (unfinished.snapshots(), layout.snapshots())] {
        durable::rename(&from, &to).map_err(io_error("rename", &from))?;
    }
    StorageMarker { federation: config.federation, server: config.id, storage: rand::random() }
        .store(&layout.dir)?;
    fs::remove_dir(&unfinished.dir).map_err(io_error("remove", &unfinished.dir))
}

/// Checks who owns the directory, and creates new storage if the bootstrap mode asks for it.
fn prepare<M: StateMachine>(
    layout: &StorageLayout,
    config: &ReplicaConfig,
    bootstrap: &BootstrapMode,
) -> Result<(), OpenReplicaError> {
    let marker = StorageMarker::load(&layout.dir)?;
    match (marker, bootstrap) {
        (None, BootstrapMode::Found { voters }) => make_storage::<M>(layout, config, voters),
        (None, BootstrapMode::Join) => make_storage::<M>(layout, config, &BTreeSet::new()),
        (None, BootstrapMode::Restart) if layout.log().exists() => {
            Err(OpenReplicaError::Unmarked(layout.dir.clone()))
        }
        (None, BootstrapMode::Restart) => Err(OpenReplicaError::Empty(layout.dir.clone())),
        (Some(found), BootstrapMode::Found { .. } | BootstrapMode::Join) => {
            Err(OpenReplicaError::Occupied { path: layout.dir.clone(), found: found.server })
        }
        (Some(found), BootstrapMode::Restart) => {
            if (found.server, found.federation) == (config.id, config.federation) {
                return Ok(());
            }
            Err(OpenReplicaError::Foreign {
                path: layout.dir.clone(),
                found_server: found.server,
                found_federation: found.federation,
                server: config.id,
                federation: config.federation,
            })
        }
    }
}

/// Opens a replica and starts its thread. Blocks on disk I/O, so do not call it on an async thread.
///
/// `connect` builds the transport, given the `ReplicaLink` to which the transport reports delivery results.
pub fn open<M: StateMachine>(
    config: &ReplicaConfig,
    bootstrap: &BootstrapMode,
    connect: impl FnOnce(ReplicaLink) -> Arc<dyn RaftTransport>,
) -> Result<Replica<M>, OpenReplicaError> {
    let layout = StorageLayout { dir: config.dir.clone() };
    let lock = layout.lock()?;
    prepare::<M>(&layout, config, bootstrap)?;
    let LoadedStorage { log, machine, applied, image, snapshot } = load::<M>(&layout, config)?;
    let parts = ReplicaParts {
        id: config.id,
        federation: config.federation,
        version: config.version,
        tick: config.tick,
        node: config.node,
        log,
        machine,
        applied,
        image: Box::new(
            WriteBehindImage::start(image)
                .map_err(io_error("start the restart image writer of", &config.dir))?,
        ),
        snapshot,
        snapshots: Arc::new(FileSnapshotStore::new(&layout.snapshots())),
        dir: layout.snapshots(),
        seed: rand::random(),
        fault: None,
        lock: Some(lock),
        now: Instant::now(),
    };
    let (driver, replica) = parts.assemble(connect)?;
    let thread = std::thread::Builder::new().name(format!("raft-{}", config.id));
    thread.spawn(move || driver.run()).map_err(io_error("start the thread of", &config.dir))?;
    Ok(replica)
}
