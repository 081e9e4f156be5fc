//! The change history: what changed, when, and by whom. Each server records what it applies in its own files (`history/`).
//!
//! Invariant: the history is not part of the replicated state, and nothing waits for it. The state machine pushes a note of
//! each command's changes to a bounded queue; a task turns the notes into entries and writes them. Missing changes get a gap
//! entry, so a gap never looks like inactivity. A full disk or damaged files interrupt the history, never the server.
//!
//! `NoteQueue` is the queue, `HistoryLedger` turns notes into entries, `HistorySegments` has the files, and
//! `HistoryWriter` connects the three. Queries also go to other servers, whose history may be longer. Server starts,
//! losses and leaders come from observation, not from commands. `config` has the changes of routes and policies that agents report.
//! `problems` has the starts and ends of problems, which each server also observes on its own.

pub(crate) mod config;
mod entry_builder;
mod problems;
mod recorder;
mod segments;
pub(crate) mod server_events;
#[cfg(test)]
mod tests;

pub use entry_builder::HistoryLogEntry;
pub(crate) use entry_builder::entry;

use crate::replication::state_machine::FederationMachine;
use config::{ConfigFiles, ConfigLog};
use recorder::HistoryWriter;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_diagnostics::episodes::{ProblemLog, ProblemRecord};
use sealane_diagnostics::history::CauseFilter;
use sealane_federation_consensus::replica::Replica;
use segments::{CachedEntries, HistorySegment, RETENTION_PERIOD_MS};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Maximum number of entries in one history response.
pub(crate) const MAX_HISTORY_ENTRIES: usize = 10_000;
/// How long entries are batched before they are written.
const WRITE_BATCH_DELAY: Duration = Duration::from_millis(250);
/// How often the history writer runs when no command is applied, to flush aggregated endpoint changes.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(15);

/// A history filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryQuery {
    /// Return only the entries at or after this time.
    pub since: Millis,
    /// Return only the entries about this cluster.
    pub cluster: Option<ClusterName>,
    /// Return only the entries about this service.
    pub service: Option<ServiceKey>,
    /// The maximum number of entries. The latest are kept.
    pub limit: usize,
}

/// The result of a history query on one server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryPage {
    /// The time since which the history has no gaps; `None` before anything was written.
    pub complete_since: Option<Millis>,
    /// The matching history entries, in order.
    pub entries: Vec<HistoryLogEntry>,
    /// Whether earlier entries were omitted because of the limit.
    pub more: bool,
}

/// The history of this server. Clones share it.
#[derive(Debug, Clone)]
pub struct ChangeHistory(Arc<HistoryShared>);

#[derive(Debug)]
struct HistoryShared {
    directory: PathBuf,
    written: Mutex<HistoryReadState>,
    /// Server events that this server observed but has not written yet.
    pending_observations: Mutex<Vec<HistoryLogEntry>>,
    wakeup: Notify,
    config: Mutex<ConfigLog>,
    problems: Mutex<ProblemLog>,
}

/// A snapshot of what has been written to the history, for readers.
#[derive(Debug, Clone, Default)]
struct HistoryReadState {
    segments: Vec<HistorySegment>,
    /// The latest server events (starts, losses, elections) that this server observed.
    observed: CachedEntries,
    /// The latest changes that can cause a problem.
    causes: CachedEntries,
    complete_since: Option<Millis>,
    /// The start of the retention period. Queries do not return older entries.
    retained_since: Millis,
}

impl ChangeHistory {
    /// Creates a history in `directory`, which is created at the first write. Reads the recorded problems, because the first
    /// diagnosis needs them.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        ChangeHistory(Arc::new(HistoryShared {
            problems: Mutex::new(ProblemLog::new(problems::load(&directory), RETENTION_PERIOD_MS)),
            directory,
            written: Mutex::default(),
            pending_observations: Mutex::default(),
            wakeup: Notify::new(),
            config: Mutex::new(ConfigLog::new(rand::random())),
        }))
    }

    /// Records what a replica applies, until the token is cancelled.
    pub async fn follow(self, replica: Replica<FederationMachine>, stop: CancellationToken) {
        let mut applied = replica.applied();
        let mut writer = HistoryWriter::new(replica.id(), self.clone());
        loop {
            let is_last = stop.is_cancelled();
            let machine = replica.state().1.clone();
            let has_disk_space = replica.status().borrow().disk_full.is_none();
            let round = spawn_blocking(move || {
                writer.round(&machine, has_disk_space, is_last);
                writer
            });
            writer = match round.await {
                Ok(writer) => writer,
                Err(error) => {
                    tracing::error!(%error, "the change history stopped recording: this is a bug in Sealane, please report it");
                    return;
                }
            };
            if is_last {
                return;
            }
            tokio::select! {
                () = stop.cancelled() => {}
                () = sleep(IDLE_FLUSH_INTERVAL) => {}
                () = self.0.wakeup.notified() => {}
                () = async {
                    // A stopped replica applies no more commands, so stop waiting for it. The remaining entries are written
                    // at shutdown.
                    if applied.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                    sleep(WRITE_BATCH_DELAY).await;
                } => {}
            }
        }
    }

    /// The time since which this server's history has no gaps.
    #[must_use]
    pub fn complete_since(&self) -> Option<Millis> {
        self.written().complete_since
    }

    /// Reads the matching entries. Blocks on file I/O, so do not call it on an async thread.
    #[must_use]
    pub fn read(&self, query: &HistoryQuery) -> HistoryPage {
        let HistoryReadState { segments, complete_since, retained_since, .. } = self.written().clone();
        let query = HistoryQuery { since: query.since.max(retained_since), ..query.clone() };
        let (entries, more) = segments::read(&self.0.directory, &segments, &query);
        HistoryPage { complete_since, entries, more }
    }

    /// The matching entries among the latest server events and problems that this server observed. Reads no file.
    pub(crate) fn observed(&self, query: &HistoryQuery) -> Vec<HistoryLogEntry> {
        let HistoryReadState { observed, retained_since, .. } = self.written().clone();
        let query = HistoryQuery { since: query.since.max(retained_since), ..query.clone() };
        let log = self.problems();
        let records = log.records().iter().filter(|record| query.matches_problem(record));
        let events = observed.iter().map(Arc::as_ref).filter(|entry| query.matches(entry));
        events.cloned().chain(records.map(problems::to_entry)).collect()
    }

    /// The last change that can have caused a problem. Reads no file.
    pub(crate) fn last_change(&self, filter: &CauseFilter<'_>) -> Option<HistoryLogEntry> {
        let HistoryReadState { causes, retained_since, .. } = self.written().clone();
        let (config, period) = (self.config(), filter.period());
        let applied = causes.iter().map(Arc::as_ref).rfind(|entry| {
            // An entry without a cluster is about a cluster.
            let cluster = entry.cluster.as_ref().unwrap_or(&entry.name);
            period.contains(&entry.at)
                && filter.accepts(&entry.code, (cluster, true), entry.at, |service| entry.name == service)
                && !config.has_report_of(entry)
        });
        let latest = applied.into_iter().chain(config.last_change(filter)).max_by_key(|entry| entry.at);
        latest.filter(|entry| entry.at >= retained_since.0).cloned()
    }

    /// Lets `update` append starts and ends of problems, and has them written.
    pub(crate) fn record_problems(&self, update: impl FnOnce(&mut ProblemLog)) {
        let mut log = self.problems();
        let version = log.version();
        update(&mut log);
        if log.version() != version {
            self.0.wakeup.notify_one();
        }
    }

    fn problems(&self) -> MutexGuard<'_, ProblemLog> {
        self.0.problems.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The changes of routes and policies that agents reported.
    pub(crate) fn config(&self) -> MutexGuard<'_, ConfigLog> {
        self.0.config.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn config_files(&self) -> ConfigFiles {
        ConfigFiles(self.0.directory.join("config"))
    }

    /// Queues an observed server event for writing. The queue is bounded, in case the disk is full.
    pub(crate) fn record_observation(&self, entry: HistoryLogEntry) {
        let mut seen = self.pending_observations();
        if seen.len() < server_events::MAX_CACHED_OBSERVATIONS {
            seen.push(entry);
        }
        self.0.wakeup.notify_one();
    }

    fn pending_observations(&self) -> MutexGuard<'_, Vec<HistoryLogEntry>> {
        self.0.pending_observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores poisoning: nothing panics while holding this lock.
    fn written(&self) -> MutexGuard<'_, HistoryReadState> {
        self.0.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HistoryQuery {
    fn matches_problem(&self, record: &ProblemRecord) -> bool {
        record.at >= self.since && record.concerns(self.cluster.as_ref(), self.service.as_ref())
    }

    /// Whether an entry matches. A gap entry matches every cluster and service.
    fn matches(&self, entry: &HistoryLogEntry) -> bool {
        let is_of = |cluster: &ClusterName| {
            entry.cluster.as_deref() == Some(cluster.as_str())
                || (entry.kind == entry_builder::CLUSTER_KIND && entry.name == cluster.as_str())
        };
        let is_about = |service: &ServiceKey| {
            entry.kind == entry_builder::SERVICE_KIND && entry.name == service.to_string()
        };
        let is_meant = self.cluster.as_ref().is_none_or(is_of) && self.service.as_ref().is_none_or(is_about);
        entry.at >= self.since.0 && (is_meant || entry.code == entry_builder::GAP_CODE)
    }
}
