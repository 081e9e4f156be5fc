//! Leader election: only the replica that holds the cluster's Lease (`coordination.k8s.io`) writes.
//!
//! Invariant: a write that starts while [`Leadership::may_write`] is true, and ends within [`LEADER_WRITE_TIMEOUT`] as every
//! write must, is over before another replica may start one. The leader stops starting writes one write timeout before the
//! Lease expires, by its own monotonic clock. Another replica takes the Lease only after seeing it unchanged for its whole
//! duration, by its own clock. A leader that was paused (SIGSTOP) finds its permission expired when it resumes. The Lease of
//! a process known to be dead ([`HolderIdentity`]) is taken immediately. That is safe because every write is conditional on
//! a resource version or only creates a missing object. This covers requests that the API server is still processing, and a
//! leader that was paused between its time check and its write.
//!
//! The *term* lasts until another holder is seen, even after the permission to write expired. So an API server outage does
//! not end the catalog session.

mod runner;

pub use runner::{Keeper, LeaseStatus, keep};

use crate::{is_overtaken, why};
use jiff::Timestamp;
use sealane_core::identity::InstanceId;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a Lease is valid without renewal.
pub const DURATION: Duration = Duration::from_secs(10);
/// The timeout of every request made under the Lease.
pub const WRITE: Duration = Duration::from_secs(4);
/// How often the Lease is renewed or polled.
pub const RENEW: Duration = Duration::from_secs(2);

/// Runs a request under the Lease with the write timeout. Returns `None` on a conflict, and a message on other errors.
///
/// # Errors
/// When the request fails or times out.
pub async fn ask_in_term<T>(
    what: &str,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<Option<T>, String> {
    match timeout(WRITE, request).await {
        Ok(Ok(answer)) => Ok(Some(answer)),
        Ok(Err(error)) if is_overtaken(&error) => Ok(None),
        Ok(Err(error)) => Err(format!("cannot {what}: {}", why(&error))),
        Err(_) => Err(format!("cannot {what}: the API server did not answer within {} s", WRITE.as_secs())),
    }
}

/// The identity of this process and of its dead predecessors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// This process's name. It is unique, even among processes of the same pod.
    pub own: String,
    /// The names of processes that are known to be dead.
    pub former: Vec<String>,
}

/// A replica's role in the leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Another replica is the leader, or none is.
    Follower,
    /// This replica is the leader.
    Leader {
        /// Increases each time the Lease is acquired.
        term: u32,
        /// The deadline for starting a write, unless the Lease is renewed; `None` for no deadline.
        until: Option<Instant>,
        /// The ID that all replicas of one Lease share towards the servers; `None` without replicas.
        agent: Option<InstanceId>,
    },
}

/// A handle to the replica's role. Check it before each write.
#[derive(Debug, Clone)]
pub struct Leadership(watch::Receiver<Standing>);

impl Leadership {
    /// Tracks the role in this channel.
    #[must_use]
    pub fn new(standing: watch::Receiver<Standing>) -> Self {
        Leadership(standing)
    }

    /// The leadership of an agent without replicas: a single, endless term.
    #[must_use]
    pub fn alone() -> Self {
        // A watch receiver keeps the last value after the sender is dropped.
        Leadership(watch::Sender::new(Standing::Leader { term: 0, until: None, agent: None }).subscribe())
    }

    /// Whether this replica is the leader and may start a write now.
    #[must_use]
    pub fn may_write(&self) -> bool {
        match *self.0.borrow() {
            Standing::Follower => false,
            Standing::Leader { until, .. } => until.is_none_or(|until| Instant::now() < until),
        }
    }

    /// The current term, until another holder is seen.
    #[must_use]
    pub fn term(&self) -> Option<u32> {
        match *self.0.borrow() {
            Standing::Follower => None,
            Standing::Leader { term, .. } => Some(term),
        }
    }

    /// The ID that all replicas share, during a term.
    #[must_use]
    pub fn agent(&self) -> Option<InstanceId> {
        match *self.0.borrow() {
            Standing::Follower => None,
            Standing::Leader { agent, .. } => agent,
        }
    }

    /// Waits until a write may start. Never returns if the election has stopped.
    pub async fn writable(&mut self) {
        while !self.may_write() {
            if self.0.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits for a term. Never returns if the election has stopped.
    pub async fn begun(&mut self) -> u32 {
        loop {
            self.0.borrow_and_update();
            if let Some(term) = self.term() {
                return term;
            }
            if self.0.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until this term ends. Never returns if the election has stopped.
    pub async fn over(&mut self, term: u32) {
        self.other_than(Some(term)).await;
    }

    /// Waits until the term differs from `term`. Never returns if the election has stopped.
    pub async fn other_than(&mut self, term: Option<u32>) {
        loop {
            self.0.borrow_and_update();
            if self.term() != term {
                return;
            }
            if self.0.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// The Lease as stored in the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The Lease's UID. A recreated Lease has a new one.
    pub uid: String,
    /// The holder; `None` after a release.
    pub holder: Option<String>,
    /// The Lease's duration, as its holder wrote it.
    pub duration: Duration,
    /// The number of leader changes.
    pub transitions: u32,
    /// When the holder acquired it, by the holder's clock. For display only.
    pub acquired: Option<Timestamp>,
    /// The resource version. An update with a stale one is rejected.
    pub version: String,
}

/// The election's next request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Read the Lease.
    Look,
    /// Write the Lease as its holder in this term.
    Write {
        /// The term that the write starts or renews.
        term: u32,
        /// The resource version to replace; `None` to create the Lease.
        over: Option<String>,
        /// The start of the leader's term; `None` if the term starts with this write.
        acquired: Option<Timestamp>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Seen {
    Nothing,
    Absent,
    Record { record: Record, since: Instant },
}

/// The state machine of one replica's leader election. No I/O.
#[derive(Debug, Clone)]
pub struct Election {
    me: Name,
    seen: Seen,
    held: Option<Term>,
}

/// A term that this replica holds.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    number: u32,
    /// The UID of the Lease.
    lease: String,
    /// When the last successful renewal was sent.
    renewed: Instant,
}

impl Election {
    /// Creates the state before the first read.
    #[must_use]
    pub fn new(me: Name) -> Self {
        Election { me, seen: Seen::Nothing, held: None }
    }

    /// This replica's current role.
    #[must_use]
    pub fn standing(&self) -> Standing {
        match &self.held {
            None => Standing::Follower,
            Some(held) => Standing::Leader {
                term: held.number,
                until: Some(held.renewed + (DURATION - WRITE)),
                agent: Some(agent(&held.lease)),
            },
        }
    }

    /// The last known holder of the Lease.
    #[must_use]
    pub fn holder(&self) -> Option<&str> {
        match &self.seen {
            Seen::Record { record, .. } => record.holder.as_deref(),
            Seen::Nothing | Seen::Absent => None,
        }
    }

    /// The last known number of leader changes.
    #[must_use]
    pub fn transitions(&self) -> Option<u32> {
        match &self.seen {
            Seen::Record { record, .. } => Some(record.transitions),
            Seen::Nothing | Seen::Absent => None,
        }
    }

    /// The last known resource version of the Lease.
    #[must_use]
    pub fn version(&self) -> Option<&str> {
        match &self.seen {
            Seen::Record { record, .. } => Some(&record.version),
            Seen::Nothing | Seen::Absent => None,
        }
    }

    /// Whether the Lease's state is unknown, so that it must be read first.
    #[must_use]
    pub fn is_blind(&self) -> bool {
        self.seen == Seen::Nothing
    }

    /// The next request.
    #[must_use]
    pub fn step(&self, now: Instant) -> Step {
        let (record, since) = match &self.seen {
            Seen::Nothing => return Step::Look,
            Seen::Absent => return self.begin(None),
            Seen::Record { record, since } => (record, *since),
        };
        match &record.holder {
            Some(_) if self.holds(record) => Step::Write {
                term: record.transitions,
                over: Some(record.version.clone()),
                acquired: record.acquired,
            },
            // This process wrote it, but the response was lost. No other process has this name.
            Some(holder) if *holder == self.me.own => self.begin(Some(record)),
            Some(holder) if self.me.former.contains(holder) => self.begin(Some(record)),
            Some(_) if now.duration_since(since) < record.duration => Step::Look,
            _ => self.begin(Some(record)),
        }
    }

    /// Starts a term one higher than any known, so that a deleted Lease cannot repeat a term. The first term is 0, as
    /// `leaseTransitions` is counted.
    fn begin(&self, over: Option<&Record>) -> Step {
        let known = over.map(|record| record.transitions).max(self.held.as_ref().map(|held| held.number));
        let term = known.map_or(0, |known| known.saturating_add(1));
        Step::Write { term, over: over.map(|record| record.version.clone()), acquired: None }
    }

    /// Whether `record` confirms this replica's current term.
    fn holds(&self, record: &Record) -> bool {
        record.holder.as_deref() == Some(self.me.own.as_str())
            && self.held.as_ref().is_some_and(|h| h.number == record.transitions && h.lease == record.uid)
    }

    /// Records a read. `now` is when the response arrived.
    pub fn saw(&mut self, now: Instant, found: Option<Record>) {
        let Some(record) = found else {
            // The Lease was deleted. Its holder recreates it immediately; others wait until it would have expired.
            let anothers = matches!(&self.seen, Seen::Record { record, .. } if record.holder.is_some());
            if self.held.is_some() || !anothers {
                self.seen = Seen::Absent;
            }
            return;
        };
        if !self.holds(&record) {
            self.held = None;
        }
        let since = match &self.seen {
            Seen::Record { record: known, since } if known.version == record.version => *since,
            _ => now,
        };
        self.seen = Seen::Record { record, since };
    }

    /// Records a successful write that was sent at `began`.
    pub fn wrote(&mut self, began: Instant, record: Record) {
        self.held = Some(Term { number: record.transitions, lease: record.uid.clone(), renewed: began });
        self.seen = Seen::Record { record, since: began };
    }

    /// Records a write conflict.
    pub fn refused(&mut self) {
        self.seen = Seen::Nothing;
    }
}

fn agent(lease: &str) -> InstanceId {
    let hash = sealane_trust::sha256(lease.as_bytes());
    let mut id = [0; 16];
    id.copy_from_slice(&hash[..16]);
    InstanceId(id)
}

#[cfg(test)]
mod tests;
