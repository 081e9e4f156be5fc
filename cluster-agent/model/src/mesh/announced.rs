//! The file in which the agent of a manifest cluster stores the pods whose sidecars support local calls.

use crate::index::AnnouncedPods;
use sealane_core::name::{NameError, Namespace, PodKey};
use sealane_runtime::file::{self, FileAccess, FileError};
use serde::{Deserialize, Serialize};
use std::path::Path;

const FORMAT_VERSION: u32 = 1;
const MAX_FILE_BYTES: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct StoredPod {
    namespace: String,
    name: String,
    uid: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct StoredPods {
    version: u32,
    pods: Vec<StoredPod>,
}

/// The file could not be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum AnnouncedPodsError {
    /// The file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The content is not the expected JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A pod's namespace is invalid.
    #[error(transparent)]
    Namespace(#[from] NameError),
    /// The format version is unknown.
    #[error("it has the format version {0}, which a newer agent wrote")]
    NewerVersion(u32),
}

/// Reads the file. A missing file lists no pods.
///
/// # Errors
/// Fails if the file is unreadable, damaged or of a newer format version.
pub fn load(path: &Path) -> Result<AnnouncedPods, AnnouncedPodsError> {
    let Some(bytes) = file::read_if_exists(path, MAX_FILE_BYTES)? else {
        return Ok(AnnouncedPods::new());
    };
    let stored: StoredPods = serde_json::from_slice(&bytes)?;
    if stored.version != FORMAT_VERSION {
        return Err(AnnouncedPodsError::NewerVersion(stored.version));
    }
    let entry = |pod: StoredPod| {
        let namespace = Namespace::parse(&pod.namespace)?;
        Ok((PodKey { namespace, name: pod.name.into() }, pod.uid))
    };
    stored.pods.into_iter().map(entry).collect()
}

/// Replaces the file atomically.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn store(path: &Path, pods: AnnouncedPods) -> Result<(), AnnouncedPodsError> {
    let entry = |(key, uid): (PodKey, _)| StoredPod {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid,
    };
    let stored = StoredPods { version: FORMAT_VERSION, pods: pods.into_iter().map(entry).collect() };
    let bytes = serde_json::to_vec(&stored)?;
    Ok(file::write(path, &bytes, FileAccess::Private)?)
}
