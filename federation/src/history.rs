//! The change history: what changed, when, and by whom. Each server records what it applies in its own files (`history/`).
//!
//! Invariant: the history is not part of the replicated state, and nothing waits for it. The state machine pushes notes to a
//! bounded queue; a task turns them into entries and writes them. Missing changes get a gap entry, so a gap never looks like
//! inactivity. A full disk or damaged files interrupt the history, never the server.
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

/// Maximum entries per response.
pub(crate) const MOST: usize = 10_000;
/// How long entries are batched before they are written.
const PACE: Duration = Duration::from_millis(250);
/// How often the writer runs without changes, to flush aggregated endpoint changes.
const IDLE: Duration = Duration::from_secs(15);

/// A history filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The earliest time.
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
pub struct Memory {
    /// The time since which the history has no gaps; `None` before anything was written.
    pub complete_since: Option<Millis>,
    /// The entries, in order.
    pub entries: Vec<Entry>,
    /// Whether earlier entries were omitted because of the limit.
    pub more: bool,
}

/// The history of this server. Clones share it.
#[derive(Debug, Clone)]
pub struct History(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    written: Mutex<Written>,
    /// This server's unwritten observations, and the notification that wakes the writer.
    seen: Mutex<Vec<Entry>>,
    news: Notify,
}

/// The readable part of the history.
#[derive(Debug, Clone, Default)]
struct Written {
    segments: Vec<Segment>,
    /// This server's latest observations.
    observed: Arc<Vec<Entry>>,
    complete_since: Option<Millis>,
    /// Older entries are past retention and hidden.
    kept_since: Millis,
}

impl History {
    /// Creates a history in `directory`, which is created at the first write.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        History(Arc::new(Shared {
            directory,
            written: Mutex::default(),
            seen: Mutex::default(),
            news: Notify::new(),
        }))
    }

    /// Records what a replica applies, until the token is cancelled.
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
                    tracing::error!(%error, "the change history stopped recording: this is a bug in Sealane, please report it");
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
                    // A stopped replica changes nothing more. The rest is written at shutdown.
                    if applied.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                    sleep(PACE).await;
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
    pub fn read(&self, query: &Query) -> Memory {
        let Written { segments, complete_since, kept_since, .. } = self.written().clone();
        let query = Query { since: query.since.max(kept_since), ..query.clone() };
        let (entries, more) = segments::read(&self.0.directory, &segments, &query);
        Memory { complete_since, entries, more }
    }

    /// The matching entries among this server's latest observations. Reads no file.
    pub(crate) fn observed(&self, query: &Query) -> Vec<Entry> {
        let written = self.written();
        written
            .observed
            .iter()
            .filter(|entry| entry.at >= written.kept_since.0 && query.has(entry))
            .cloned()
            .collect()
    }

    /// Queues an observation for writing. The queue is bounded, in case the disk is full.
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

    /// Ignores poisoning: nothing panics while holding this lock.
    fn written(&self) -> MutexGuard<'_, Written> {
        self.0.written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Query {
    /// Whether an entry matches. A gap entry matches every cluster and service.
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
