//! Keeps the pods of a manifest cluster meshed across restarts of the agent.

use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::mesh::announced;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The minimum interval between writes, and the delay before a retry.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);

/// Loads the pods whose sidecars announced local calls to the previous run.
pub(super) fn restore(index: &mut ClusterIndex, path: &Path) {
    match announced::load(path) {
        Ok(pods) => index.restore_announced_pods(pods),
        Err(error) => tracing::error!(
            error = error.to_string(), path = %path.display(),
            "cannot read the list of meshed pods: a pod counts as meshed only after its sidecar reconnects"
        ),
    }
}

/// Writes the announced pods after each change, and a last time when stopped.
pub(super) async fn persist(
    index: Arc<RwLock<ClusterIndex>>,
    path: PathBuf,
    mut changes: watch::Receiver<()>,
    stop: CancellationToken,
) {
    let mut last_error = None;
    loop {
        if last_error.is_none() {
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = stop.cancelled() => return,
            }
        }
        let pods = index.read().unwrap_or_else(PoisonError::into_inner).announced_pods().clone();
        let path = path.clone();
        let written = tokio::task::spawn_blocking(move || announced::store(&path, pods)).await;
        let error = match written {
            Ok(stored) => stored.err().map(|error| error.to_string()),
            Err(panic) => Some(panic.to_string()),
        };
        if error.is_some() && error != last_error {
            tracing::warn!(error, "cannot store the list of meshed pods");
        }
        last_error = error;
        let is_stopped = stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await.is_none();
        if is_stopped && last_error.is_some() {
            return;
        }
    }
}
