//! Keeps fetched keys across restarts, in a file of the agent's directory.

use sealane_agent_model::token_keys::{
    FetchedKeys, KeySetStatus, KeySetStatuses, MAX_SOURCES, MAX_USABLE_KEY_BYTES,
};
use sealane_core::time::Millis;
use sealane_runtime::file::{self, FileAccess, FileError};
use sealane_runtime::watch_ext::next_change;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const FORMAT_VERSION: u32 = 1;
/// Escaping at most doubles a key set.
const MAX_FILE_BYTES: u64 = (3 * MAX_SOURCES * MAX_USABLE_KEY_BYTES) as u64;
/// The minimum interval between writes, and the delay before a retry.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// How far a stored expiry may lag behind. Each fetch moves an expiry, and most change nothing else.
const MAX_EXPIRY_LAG_MS: u64 = 600_000;

#[derive(Serialize, Deserialize)]
struct KeyFile<Sets> {
    version: u32,
    sets: Sets,
}

/// Why the file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFileError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the file is damaged: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the file has version {0}, but this agent reads only version {FORMAT_VERSION}")]
    Version(u32),
}

/// The stored keys that have not expired.
pub(crate) fn load(path: &Path, now: Millis) -> Result<KeySetStatuses, KeyFileError> {
    let Some(bytes) = file::read_if_exists(path, MAX_FILE_BYTES)? else { return Ok(KeySetStatuses::new()) };
    let stored: KeyFile<serde_json::Value> = serde_json::from_slice(&bytes)?;
    if stored.version != FORMAT_VERSION {
        return Err(KeyFileError::Version(stored.version));
    }
    let sets: BTreeMap<String, FetchedKeys> = serde_json::from_value(stored.sets)?;
    let valid = sets.into_iter().filter(|(_, keys)| now.0 < keys.expires_ms);
    Ok(valid.map(|(id, keys)| (id, KeySetStatus { keys: Some(Arc::new(keys)), error: None })).collect())
}

fn keys_of(statuses: &KeySetStatuses) -> BTreeMap<&String, &FetchedKeys> {
    statuses.iter().filter_map(|(id, status)| Some((id, status.keys.as_deref()?))).collect()
}

fn write(path: &Path, statuses: &KeySetStatuses) -> Result<(), KeyFileError> {
    let bytes = serde_json::to_vec(&KeyFile { version: FORMAT_VERSION, sets: keys_of(statuses) })?;
    Ok(file::write(path, &bytes, FileAccess::Private)?)
}

fn needs_write(stored: &KeySetStatuses, current: &KeySetStatuses) -> bool {
    let (stored, current) = (keys_of(stored), keys_of(current));
    !stored.keys().eq(current.keys())
        || stored.values().zip(current.values()).any(|(old, new)| {
            old.jwks != new.jwks || old.expires_ms.abs_diff(new.expires_ms) > MAX_EXPIRY_LAG_MS
        })
}

/// Writes the keys after each change, and a last time when stopped. `stored` is what the file holds at the start.
pub(crate) async fn persist(
    path: PathBuf,
    mut stored: Arc<KeySetStatuses>,
    mut statuses: watch::Receiver<Arc<KeySetStatuses>>,
    stop: CancellationToken,
) {
    let mut is_failing = false;
    loop {
        let is_last = stop.is_cancelled();
        let current = statuses.borrow_and_update().clone();
        if needs_write(&stored, &current) {
            let path = path.clone();
            let written = tokio::task::spawn_blocking(move || write(&path, &current).map(|()| current));
            match written.await.expect("writing the key file panicked") {
                Ok(written) => (stored, is_failing) = (written, false),
                Err(_) if is_failing => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot store the keys of token issuers");
                    is_failing = true;
                }
            }
            stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await;
        } else {
            stop.run_until_cancelled(next_change(&mut statuses)).await;
        }
        if is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token_keys::testing::statuses;

    #[tokio::test]
    async fn keys_outlast_a_restart_until_they_expire() {
        let directory = tempfile::tempdir().unwrap();
        let (path, stop) = (directory.path().join("keys"), CancellationToken::new());
        stop.cancel();
        let run = |current| persist(path.clone(), Arc::default(), watch::channel(current).1, stop.clone());
        run(Arc::default()).await;
        assert!(!path.exists());
        assert!(load(&path, Millis(0)).unwrap().is_empty());
        run(statuses(&[("a", "one", 7)])).await;
        let version_1 = r#"{"version":1,"sets":{"a":{"jwks":"one","expires_ms":7}}}"#;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), version_1);
        assert_eq!(load(&path, Millis(6)).unwrap(), *statuses(&[("a", "one", 7)]));
        assert!(load(&path, Millis(7)).unwrap().is_empty());
        std::fs::write(&path, r#"{"version":2,"sets":[]}"#).unwrap();
        assert!(matches!(load(&path, Millis(0)), Err(KeyFileError::Version(2))));
    }

    #[test]
    fn only_a_small_move_of_an_expiry_is_not_written() {
        let is_written = |set| needs_write(&statuses(&[("a", "one", 0)]), &statuses(&[set]));
        assert!(!is_written(("a", "one", MAX_EXPIRY_LAG_MS)));
        assert!(
            [("a", "one", MAX_EXPIRY_LAG_MS + 1), ("a", "two", 1), ("b", "one", 0)]
                .into_iter()
                .all(is_written)
        );
    }
}
