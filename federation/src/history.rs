//! What changed, when, and by whom: each server writes down what it applies, in files of its own (`history/`).
//!
//! Law: the history is no part of the replicated state, and nothing waits for it. The state machine leaves notes in a bounded
//! queue; a task turns them into entries and writes them. What is missing is named by an entry of its own, so a gap never looks
//! like silence. A disk that is full, or files that are damaged, end the history for a while and never the server.
//!
//! `replication::change_queue` is the queue, `entry_builder` makes entries of notes, `segments` has the files, and `recorder` joins the three. `context::history_query` asks
//! other servers, which may remember more. `server_events` has what no command says: which servers run, and which of them leads.

mod entry_builder;
mod recorder;
mod segments;
pub(crate) mod server_events;
#[cfg(test)]
mod tests;

pub use entry_builder::Entry;
pub(crate) use entry_builder::entry;

use crate::replication::state_machine::Machine;
use recorder::Keeper;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_federation_consensus::replica::Replica;
use segments::Segment;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The most entries of one answer.
pub(crate) const MOST: usize = 10_000;
/// How long entries may wait until they are written together.
const PACE: Duration = Duration::from_millis(250);
/// After so long without a change it is time for the sums of endpoints.
const IDLE: Duration = Duration::from_secs(15);

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// Since when.
    pub since: Millis,
    /// Only what concerns this cluster.
    pub cluster: Option<ClusterName>,
    /// Only what concerns this service.
    pub service: Option<ServiceKey>,
    /// The latest so many.
    pub limit: usize,
}

/// What a server remembers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Memory {
    /// Since when nothing is missing; `None` before anything was written.
    pub complete_since: Option<Millis>,
    /// The entries, in order.
    pub entries: Vec<Entry>,
    /// Whether earlier ones were left out because of the limit.
    pub more: bool,
}

/// The history of this server. Clones share it.
#[derive(Debug, Clone)]
pub struct History(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    written: Mutex<Written>,
    /// What this server saw for itself and has not written yet, and the word that there is some.
    seen: Mutex<Vec<Entry>>,
    news: Notify,
}

/// What there is to read.
#[derive(Debug, Clone, Default)]
struct Written {
    segments: Vec<Segment>,
    /// The latest of what this server saw for itself.
    observed: Arc<Vec<Entry>>,
    complete_since: Option<Millis>,
    /// What is older is on its way out, and not shown.
    kept_since: Millis,
}

impl History {
    /// In this directory, which is made when something is written.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        History(Arc::new(Shared {
            directory,
            written: Mutex::default(),
            seen: Mutex::default(),
            news: Notify::new(),
        }))
    }

    /// Writes down what a replica applies, until the token is cancelled.
    pub async fn follow(self, replica: Replica<Machine>, stop: CancellationToken) {
        let mut applied = replica.applied();
        let mut keeper = Keeper::new(replica.id(), self.clone());
        loop {
            let is_last = stop.is_cancelled();
            let machine = replica.state().1.clone();
            let has_room = replica.status().borrow().full.is_none();
            let round = spawn_blocking(move || {
                keeper.round(&machine, has_room, is_last);
                keeper
            });
            keeper = match round.await {
                Ok(keeper) => keeper,
                Err(error) => {
                    tracing::error!(%error, "the history of changes ends here: this is a defect in Sealane, please report it");
                    return;
                }
            };
            if is_last {
                return;
            }
            tokio::select! {
                () = stop.cancelled() => {}
                () = sleep(IDLE) => {}
                () = self.0.news.notified() => {}
                () = async {
                    // A replica that ended changes nothing more; what is left is written at the end.
                    if applied.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                    sleep(PACE).await;
                } => {}
            }
        }
    }

    /// Since when nothing is missing here.
    #[must_use]
    pub fn complete_since(&self) -> Option<Millis> {
        self.written().complete_since
    }

    /// The entries that were asked for. Reads files: not for an async thread.
    #[must_use]
    pub fn read(&self, query: &Query) -> Memory {
        let Written { segments, complete_since, kept_since, .. } = self.written().clone();
        let query = Query { since: query.since.max(kept_since), ..query.clone() };
        let (entries, more) = segments::read(&self.0.directory, &segments, &query);
        Memory { complete_since, entries, more }
    }

    /// Of the latest that this server saw for itself, what was asked for. Reads no file.
    pub(crate) fn observed(&self, query: &Query) -> Vec<Entry> {
        let written = self.written();
        written
            .observed
            .iter()
            .filter(|entry| entry.at >= written.kept_since.0 && query.has(entry))
            .cloned()
            .collect()
    }

    /// Has something written down that this server saw for itself. While the disk takes nothing, only so much waits.
    pub(crate) fn put(&self, entry: Entry) {
        let mut seen = self.seen();
        if seen.len() < server_events::KEPT {
            seen.push(entry);
        }
        self.0.news.notify_one();
    }

    fn seen(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Nothing panics while it holds this lock, so a poisoned one is whole.
    fn written(&self) -> MutexGuard<'_, Written> {
        self.0.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Query {
    /// Whether an entry was asked for. A gap concerns everybody.
    fn has(&self, entry: &Entry) -> bool {
        let is_of = |cluster: &ClusterName| {
            entry.cluster.as_deref() == Some(cluster.as_str())
                || (entry.kind == entry_builder::CLUSTER && entry.name == cluster.as_str())
        };
        let is_about =
            |service: &ServiceKey| entry.kind == entry_builder::SERVICE && entry.name == service.to_string();
        let is_meant = self.cluster.as_ref().is_none_or(is_of) && self.service.as_ref().is_none_or(is_about);
        entry.at >= self.since.0 && (is_meant || entry.code == entry_builder::GAP)
    }
}
