//! What agents sum up of their clusters, how the servers fare, and questions to agents.
//!
//! Each server has in memory what the agents that are connected to it said; whoever is asked collects the rest from the others.
//! Law: nothing of this is in the log, and nothing is decided by it. No server waits for another for longer than [`PATIENCE`],
//! however many ask.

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

/// How long the other servers may take to say what they hold.
pub const PATIENCE: Duration = Duration::from_millis(500);
/// How often they are asked at most: who asks sooner is told the same.
pub const EVERY: Duration = Duration::from_secs(1);
/// Questions to agents that this server passes on at a time.
const QUESTIONS: usize = 8;

/// What all servers hold.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Collected {
    /// What is known of the clusters, beside the state.
    pub clusters: BTreeMap<ClusterId, Seen>,
    /// The servers, by what each says of itself.
    pub servers: BTreeMap<ServerId, Server>,
    /// Those that did not answer in time. Servers of older versions do answer: that they do not know the question.
    pub silent: Vec<ServerId>,
}

/// What this works with.
pub struct SummariesParts {
    /// The replica.
    pub replica: Replica<Machine>,
    /// The servers' common time.
    pub writer: Writer,
    /// The way to the others.
    pub peers: Arc<Peers>,
    /// Contacts with clusters.
    pub leasing: Leasing,
    /// This server's certificates.
    pub pki: Arc<Pki>,
    /// Where the log is.
    pub storage: PathBuf,
}

/// Keeps summaries, collects them, and passes questions on. Clones share it.
#[derive(Clone)]
pub struct Summaries(Arc<Inner>);

struct Inner {
    parts: SummariesParts,
    disk: Disk,
    book: Mutex<Book>,
    asking: Mutex<Asking>,
    sent: Mutex<Sent>,
    /// The last connection's number. The first is drawn, so that none is of a former run of this server, which others remember.
    connections: AtomicU64,
    /// Why this server does not serve its pages for people who sign in.
    pages_closed: Mutex<Option<String>>,
    /// What was collected last, and when that began.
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
    /// Nothing said yet.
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

    /// A replica of a cluster's agent said this, over the connection of this number.
    pub fn put(&self, cluster: ClusterId, connection: u64, summary: Summary) {
        let clock_ms = ahead(summary.now, self.0.parts.writer.clock().now());
        self.0.book().put(Instant::now(), (cluster, connection), summary, clock_ms);
    }

    /// The connection ended. What was said over it is kept for a minute.
    pub fn gone(&self, cluster: ClusterId, connection: u64) {
        self.0.book().gone(Instant::now(), (cluster, connection));
        self.0.asking().gone((cluster, connection));
        self.0.sent().gone((cluster, connection));
    }

    /// This server does not serve its pages for people who sign in, and why; `None` once it does.
    pub(crate) fn pages_closed(&self, why: Option<String>) {
        *self.0.closed() = why;
    }

    /// What this server and the others hold. Asked of the others at most once a second, for at most half a second.
    pub async fn collect(&self) -> Arc<Collected> {
        self.gathered().await.collected.clone()
    }

    /// A number that no other connection has.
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
