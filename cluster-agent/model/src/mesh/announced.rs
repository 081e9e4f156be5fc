//! The file in which the agent of a manifest cluster stores the pods whose sidecars support local calls.

use crate::index::AnnouncedPods;
use sealane_core::name::{Namespace, PodKey};
use sealane_runtime::file::{self, FileAccess};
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

/// Reads the file. A missing file lists no pods.
///
/// # Errors
/// Fails if the file is unreadable, damaged or of a newer format version.
pub fn load(path: &Path) -> Result<AnnouncedPods, String> {
    let Some(bytes) = file::read_if_exists(path, MAX_FILE_BYTES).map_err(|e| e.to_string())? else {
        return Ok(AnnouncedPods::new());
    };
    let stored: StoredPods = serde_json::from_slice(&bytes).map_err(|e| e.to_string())?;
    if stored.version != FORMAT_VERSION {
        return Err(format!("it has the format version {}, which a newer agent wrote", stored.version));
    }
    let entry = |pod: StoredPod| {
        let namespace = Namespace::parse(&pod.namespace).map_err(|e| e.to_string())?;
        Ok((PodKey { namespace, name: pod.name.into() }, pod.uid))
    };
    stored.pods.into_iter().map(entry).collect()
}

/// Replaces the file atomically.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn store(path: &Path, pods: AnnouncedPods) -> Result<(), String> {
    let entry = |(key, uid): (PodKey, _)| StoredPod {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid,
    };
    let stored = StoredPods { version: FORMAT_VERSION, pods: pods.into_iter().map(entry).collect() };
    let bytes = serde_json::to_vec(&stored).map_err(|e| e.to_string())?;
    file::write(path, &bytes, FileAccess::Private).map_err(|e| e.to_string())
}
