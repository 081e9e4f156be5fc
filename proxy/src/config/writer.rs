//! Writes the saved configuration on a blocking thread: in batches, or at once for a delta that must be written ahead.
//!
//! Invariant: at most one save runs. If a save fails, a file that may admit excluded callers is deleted.

use super::persist::ConfigStore;
use super::saved::{SaveMode, SavedConfig, SavedTargets};
use bytes::Bytes;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The minimum interval between saves of changes that exclude no caller.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a failed save is retried, as on a full disk.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Schedules and runs the saves of one proxy.
#[derive(Debug, Default)]
pub(crate) struct ConfigWriter {
    /// `None` without a state directory.
    pub(crate) store: Option<ConfigStore>,
    /// When the next batch of changes is saved; `None` if there are none.
    save_at: Option<Instant>,
    /// The targets that may be on disk, including those of a running save.
    targets: SavedTargets,
    /// The running save, if there is one. It returns the targets that it wrote, or `None` if it failed.
    running: JoinSet<Option<SavedTargets>>,
}

impl ConfigWriter {
    pub(crate) fn new(store: Option<ConfigStore>) -> Self {
        ConfigWriter { store, ..ConfigWriter::default() }
    }

    /// The targets that may be on disk.
    pub(crate) fn targets(&self) -> &SavedTargets {
        &self.targets
    }

    /// Schedules a batch, unless one is scheduled.
    pub(crate) fn schedule(&mut self) {
        self.save_at.get_or_insert_with(|| Instant::now() + SAVE_INTERVAL);
    }

    /// Waits until the scheduled batch is due, and no save is running. It is cancel-safe.
    pub(crate) async fn wait_due(&mut self) {
        self.finish().await;
        match self.save_at {
            Some(deadline) => sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    }

    /// Starts to save the scheduled batch, so that no delta waits for the disk. No other save may be running.
    pub(crate) fn start_batch(&mut self, config: &SavedConfig) {
        // Clear the deadline even without a store, or `wait_due` would return forever.
        if self.save_at.take().is_some() {
            self.start(config, SaveMode::Batch);
        }
    }

    /// Saves the scheduled batch now.
    pub(crate) async fn flush(&mut self, config: &SavedConfig) {
        self.finish().await;
        self.start_batch(config);
        self.finish().await;
    }

    /// Returns when the configuration is on disk, or the outdated file is deleted.
    pub(crate) async fn write_ahead(&mut self, config: &SavedConfig) {
        self.finish().await;
        self.start(config, SaveMode::WriteAhead);
        self.finish().await;
    }

    fn start(&mut self, config: &SavedConfig, mode: SaveMode) {
        let Some(store) = self.store.clone() else { return };
        let (welcome, delta, ingress) =
            (config.welcome.clone(), config.full_delta(), config.ingress().cloned());
        let imports: Vec<Bytes> = config.imports().values().cloned().collect();
        let targets = SavedTargets::of(&delta);
        let must_replace = mode == SaveMode::WriteAhead || self.targets.has_outdated_address(&targets);
        self.targets.extend(&targets);
        self.running.spawn_blocking(move || {
            let is_saved = store.save(&welcome, delta, &imports, ingress.as_ref());
            if must_replace && !is_saved {
                store.delete();
            }
            is_saved.then_some(targets)
        });
    }

    /// Waits for the running save, if there is one. A failed one is retried later.
    async fn finish(&mut self) {
        match self.running.join_next().await {
            Some(Ok(Some(targets))) => self.targets = targets,
            Some(Ok(None)) => self.save_at = Some(Instant::now() + SAVE_RETRY_DELAY),
            Some(Err(error)) if error.is_panic() => {
                tracing::error!("the thread that saves the configuration failed")
            }
            // The runtime is shutting down, or no save is running.
            Some(Err(_)) | None => {}
        }
    }

    #[cfg(test)]
    pub(crate) fn is_scheduled(&self) -> bool {
        self.save_at.is_some()
    }

    #[cfg(test)]
    pub(crate) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }
}
