//! Agent summaries, server health, and diagnostic queries to agents.
//!
//! Each server keeps its connected agents' summaries in memory, and collects the rest from its peers on demand. Invariant:
//! none of this is in the log, and no decision depends on it. No server waits for a peer longer than [`COLLECT_TIMEOUT`],
//! however many clients ask.

mod agent_connection;
mod agent_queries;
mod collect;
mod local_cache;
mod merge;
mod peer_cache;
pub(crate) mod problem_cache;
mod query_routing;
mod server_health;
mod view_lag;

pub(crate) use agent_connection::Connection;
pub use agent_queries::AskError;

use crate::identity::pki::Pki;
use crate::lease::Leasing;
use crate::replication::peers::Peers;
use crate::replication::state_machine::Machine;
use crate::replication::writer::Writer;
use agent_queries::Asking;
use collect::{Gathered, Heard};
use local_cache::Book;
use sealane_core::diagnostics::problem::{Seen, Server};
use sealane_core::diagnostics::summary::Summary;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_federation_consensus::replica::Replica;
use server_health::{Disk, ahead};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use view_lag::Sent;

/// Timeout for collecting from the other servers.
pub const PATIENCE: Duration = Duration::from_millis(500);
/// How long a collected result is reused.
pub const EVERY: Duration = Duration::from_secs(1);
/// Maximum concurrent agent queries relayed by this server.
const QUESTIONS: usize = 8;

/// The observations of all servers, merged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Collected {
    /// The observations of each cluster, outside the replicated state.
    pub clusters: BTreeMap<ClusterId, Seen>,
    /// The health of each server.
    pub servers: BTreeMap<ServerId, Server>,
    /// The servers that did not respond in time. An older server that replies `Unimplemented` counts as responsive.
    pub silent: Vec<ServerId>,
}

/// The dependencies of the summary service.
pub struct SummariesParts {
    /// This server's raft replica.
    pub replica: Replica<Machine>,
    /// Provides the servers' agreed time.
    pub writer: Writer,
    /// The channels to the other servers.
    pub peers: Arc<Peers>,
    /// The lease manager, which tracks the last contact with each cluster.
    pub leasing: Leasing,
    /// This server's certificates.
    pub pki: Arc<Pki>,
    /// The storage directory, for disk usage.
    pub storage: PathBuf,
}

/// Stores and collects summaries, and relays queries to agents. Clones share it.
#[derive(Clone)]
pub struct Summaries(Arc<Inner>);

struct Inner {
    parts: SummariesParts,
    disk: Disk,
    book: Mutex<Book>,
    asking: Mutex<Asking>,
    sent: Mutex<Sent>,
    /// The last connection number. It starts at a random value, so that it cannot collide with numbers that peers cached
    /// from an earlier run.
    connections: AtomicU64,
    /// Why this server does not serve the web UI with sign-in.
    pages_closed: Mutex<Option<String>>,
    /// The cached collection result, and when it started.
    gathered: tokio::sync::Mutex<Option<(Instant, Arc<Gathered>)>>,
    /// When each server last answered, or when it was first missed.
    heard: Mutex<BTreeMap<ServerId, Heard>>,
    questions: Arc<Semaphore>,
}

impl fmt::Debug for Summaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Summaries").field("server", &self.0.parts.replica.id()).finish_non_exhaustive()
    }
}

impl Summaries {
    /// Creates an empty service.
    #[must_use]
    pub fn new(parts: SummariesParts) -> Self {
        Summaries(Arc::new(Inner {
            disk: Disk::of(parts.storage.clone()),
            parts,
            book: Mutex::default(),
            asking: Mutex::default(),
            sent: Mutex::default(),
            connections: AtomicU64::new(rand::random::<u32>().into()),
            pages_closed: Mutex::default(),
            gathered: tokio::sync::Mutex::default(),
            heard: Mutex::default(),
            questions: Arc::new(Semaphore::new(QUESTIONS)),
        }))
    }

    /// Stores a summary received from an agent replica on this connection.
    pub fn put(&self, cluster: ClusterId, connection: u64, summary: Summary) {
        let clock_ms = ahead(summary.now, self.0.parts.writer.clock().now());
        self.0.book().put(Instant::now(), (cluster, connection), summary, clock_ms);
    }

    /// Handles the end of a connection. Its summary is kept for a minute.
    pub fn gone(&self, cluster: ClusterId, connection: u64) {
        self.0.book().gone(Instant::now(), (cluster, connection));
        self.0.asking().gone((cluster, connection));
        self.0.sent().gone((cluster, connection));
    }

    /// Sets why the web UI with sign-in is unavailable. `None` once it works.
    pub(crate) fn pages_closed(&self, why: Option<String>) {
        *self.0.closed() = why;
    }

    /// Collects the observations of all servers. Peers are asked at most once a second, with a timeout of half a second.
    pub async fn collect(&self) -> Arc<Collected> {
        self.gathered().await.collected.clone()
    }

    /// Allocates a unique connection number.
    fn next_connection(&self) -> u64 {
        self.0.connections.fetch_add(1, Ordering::Relaxed)
    }
}

impl Inner {
    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn asking(&self) -> MutexGuard<'_, Asking> {
        self.asking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sent(&self) -> MutexGuard<'_, Sent> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn closed(&self) -> MutexGuard<'_, Option<String>> {
        self.pages_closed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<ServerId, Heard>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
