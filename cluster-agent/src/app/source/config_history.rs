//! Loads, saves and reports the journal of changes to routes and policies.

use super::Source;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::uplink::ConfigChangeReporter;
use anyhow::ensure;
use sealane_agent_model::config_journal::ConfigJournal;
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::watch_ext;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const FORMAT_VERSION: u32 = 1;
const MAX_FILE_BYTES: u64 = 128 << 20;
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct JournalFile {
    version: u32,
    journal: ConfigJournal,
}

impl Source {
    /// Call this before the source starts, which compares the cluster with the loaded journal.
    pub(in crate::app) fn start_config_history(&self, agent: &Agent, handles: &Handles) {
        let Agent { tasks, stop, .. } = agent;
        let (journal, path) = (&self.publishers.journal, agent.state.config_journal());
        journal.send_replace(load(&path).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "cannot read the journal of routes and policies: starting a new one");
            ConfigJournal::default()
        }));
        tasks.spawn(persist(journal.subscribe(), path, stop.clone()));
        let reporter = ConfigChangeReporter {
            store: agent.store.clone(),
            leadership: handles.election.leadership.clone(),
            catalog: self.catalog.subscribe(),
            journal: journal.subscribe(),
            sharing: agent.args.telemetry.config_sharing(),
        };
        tasks.spawn(reporter.run(stop.clone()));
    }
}

fn load(path: &Path) -> anyhow::Result<ConfigJournal> {
    let Some(bytes) = file::read_if_exists(path, MAX_FILE_BYTES)? else {
        return Ok(ConfigJournal::default());
    };
    let JournalFile { version, journal } = serde_json::from_slice(&bytes)?;
    ensure!(version == FORMAT_VERSION, "it has the unknown version {version}");
    Ok(journal)
}

/// The file is private, because it has the specs with their secret values.
async fn save(path: PathBuf, journal: ConfigJournal) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || {
        let bytes = serde_json::to_vec(&JournalFile { version: FORMAT_VERSION, journal })?;
        Ok(file::write(&path, &bytes, FileAccess::Private)?)
    })
    .await?
}

async fn persist(mut journal: watch::Receiver<ConfigJournal>, path: PathBuf, stop: CancellationToken) {
    loop {
        tokio::select! {
            // Save the last change before stopping.
            biased;
            () = watch_ext::next_change(&mut journal) => {}
            () = stop.cancelled() => return,
        }
        let current = journal.borrow_and_update().clone();
        if let Err(error) = save(path.clone(), current).await {
            tracing::warn!(%error, "cannot save the journal of routes and policies");
        }
        stop.run_until_cancelled(tokio::time::sleep(MIN_SAVE_INTERVAL)).await;
    }
}
