//! The memory budget for data that session streams buffer until their applications read it, and the limits on inbound
//! sessions.
//!
//! A stream buffers at most one window, and a session one for each stream. That bounds one abusive peer, but is far too much
//! for all peers together. So all streams are checked periodically: heavy peers get smaller windows, and if that does not
//! help, the largest streams are terminated.

use crate::telemetry::connections::{Over, Revoked};
use h2::FlowControl;
use sealane_core::diagnostics::summary::Reason;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

/// The limit for the bytes buffered by all streams.
const IN_ALL: usize = 64 * 1024 * 1024;
/// The limit for the bytes buffered by the streams of one peer.
const OF_PEER: usize = IN_ALL / 2;
/// Above this total no stream is added: a dedicated connection buffers no unread data here. One peer alone cannot exceed it,
/// so it cannot take sessions away from others.
const MUCH: usize = IN_ALL / 2;
/// The same threshold for outbound streams, which is independent of other peers.
const MUCH_OF_OURS: usize = OF_PEER / 2;
/// Above this, a peer's streams get small windows. Under memory pressure the threshold is a quarter of it.
const HEAVY: usize = OF_PEER / 4;
/// How long a peer with small windows may exceed its limit, while its applications read the backlog.
const RELIEF: Duration = Duration::from_secs(30);
/// The interval between budget checks.
const LOOK: Duration = Duration::from_secs(1);
/// The check interval while a peer is heavy, or after a burst of new streams.
const SOON: Duration = Duration::from_millis(100);
/// This many new streams trigger an immediate check.
const CROWD: usize = 16;

/// The limits on inbound sessions: per peer, per cluster, and in total.
const SESSIONS_OF_PEER: usize = 1_000;
const SESSIONS_OF_CLUSTER: usize = 3_000;
const SESSIONS: usize = 4_000;

/// The limit for one peer's streams in shared sessions. Each further one needs its own connection, which a gateway's limiter
/// counts against the peer's address. The limiter here sees only the gateway's address, so all callers behind it share that
/// limit.
const STREAMS_OF_PEER: usize = 2_500;

/// The reason for a stream that was terminated to free memory.
pub(crate) const TOO_MUCH: Over = Over {
    why: "the proxy's memory budget is exhausted by data that applications are not reading",
    reason: Reason::OwnLimit,
};

/// The owner of a stream's buffered data, and the signal that terminates the stream.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    /// The budget that counts the stream.
    pub(crate) held: Arc<Held>,
    /// The peer's SPIFFE ID.
    pub(crate) peer: Arc<str>,
    /// Whether our side opened the stream.
    pub(crate) is_ours: bool,
    /// Terminates the stream's connection.
    pub(crate) end: Arc<Revoked>,
}

impl Holder {
    /// Starts counting a stream's buffered bytes.
    pub(crate) fn count(&self, flow: FlowControl) -> Counted {
        let number = self.held.next.fetch_add(1, Ordering::Relaxed);
        let Holder { peer, is_ours, end, .. } = self.clone();
        let stream = Stream { peer, is_ours, flow, end };
        let mut streams = self.held.streams();
        streams.insert(number, stream);
        // Scale with the number of streams, so that the amortized cost of a check stays small.
        let crowd = CROWD.max(streams.len() / 8);
        drop(streams);
        if self.held.fresh.fetch_add(1, Ordering::Relaxed) + 1 >= crowd {
            self.held.crowd.notify_one();
        }
        Counted { held: Arc::clone(&self.held), number }
    }
}

/// Counts a stream until dropped. It also keeps the stream alive in h2, so it must be dropped first.
#[derive(Debug)]
pub(crate) struct Counted {
    held: Arc<Held>,
    number: u64,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let stream = self.held.streams().remove(&self.number);
        drop(stream);
    }
}

#[derive(Debug)]
struct Stream {
    peer: Arc<str>,
    is_ours: bool,
    flow: FlowControl,
    end: Arc<Revoked>,
}

/// The peers that buffer much data, and since when.
pub(super) type Heavy = BTreeMap<Arc<str>, Instant>;

/// Tracks the buffered bytes of all session streams, and the inbound sessions of each peer.
#[derive(Debug, Default)]
pub(crate) struct Held {
    streams: Mutex<BTreeMap<u64, Stream>>,
    next: AtomicU64,
    is_much: AtomicBool,
    is_much_of_ours: AtomicBool,
    heavy: watch::Sender<Heavy>,
    /// The number of streams opened since the last check.
    fresh: AtomicUsize,
    /// Notified on a burst of new streams.
    crowd: Notify,
    /// The peers with inbound sessions.
    guests: Mutex<BTreeMap<Arc<str>, Share>>,
}

/// One peer's session count and stream permits.
#[derive(Debug)]
struct Share {
    sessions: usize,
    streams: Arc<Semaphore>,
}

/// Counts one inbound session of a peer until dropped.
#[derive(Debug)]
pub(crate) struct Guest {
    held: Arc<Held>,
    peer: Arc<str>,
    streams: Arc<Semaphore>,
}

impl Guest {
    /// Takes a stream permit of this peer; `None` at its limit.
    pub(crate) fn stream(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.streams).try_acquire_owned().ok()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let mut guests = self.held.guests();
        if let Some(share) = guests.get_mut(&self.peer) {
            share.sessions -= 1;
            if share.sessions == 0 {
                guests.remove(&self.peer);
            }
        }
    }
}

impl Held {
    fn guests(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Share>> {
        // Ignore lock poisoning: after a panic at most one count is wrong.
        self.guests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits one more session of a peer; `None` if a session limit is reached.
    pub(crate) fn enter(self: &Arc<Self>, peer: &Arc<str>) -> Option<Guest> {
        let mut guests = self.guests();
        let sessions = |is_meant: &dyn Fn(&str) -> bool| -> usize {
            guests.iter().filter(|(guest, _)| is_meant(guest)).map(|(_, share)| share.sessions).sum()
        };
        if sessions(&|_| true) >= SESSIONS
            || sessions(&|guest| cluster(guest) == cluster(peer)) >= SESSIONS_OF_CLUSTER
            || guests.get(peer).is_some_and(|share| share.sessions >= SESSIONS_OF_PEER)
        {
            return None;
        }
        let nothing = || Share { sessions: 0, streams: Arc::new(Semaphore::new(STREAMS_OF_PEER)) };
        let share = guests.entry(Arc::clone(peer)).or_insert_with(nothing);
        share.sessions += 1;
        Some(Guest { held: Arc::clone(self), peer: Arc::clone(peer), streams: Arc::clone(&share.streams) })
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<u64, Stream>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether so much is buffered that new callers should get dedicated connections.
    pub(crate) fn is_much(&self) -> bool {
        self.is_much.load(Ordering::Relaxed)
    }

    /// Whether local applications leave so much unread that their new connections should be dedicated.
    pub(crate) fn is_much_of_ours(&self) -> bool {
        self.is_much_of_ours.load(Ordering::Relaxed)
    }

    /// Subscribes to the set of heavy peers.
    pub(super) fn heavy(&self) -> watch::Receiver<Heavy> {
        self.heavy.subscribe()
    }

    /// For tests: marks exactly these peers as heavy.
    #[cfg(test)]
    pub(crate) fn believe_heavy(&self, peers: &[&str]) {
        self.heavy.send_replace(peers.iter().map(|peer| (Arc::from(*peer), Instant::now())).collect());
    }

    /// The bytes that all streams buffer now.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.streams().values().map(|stream| stream.flow.used_capacity()).sum()
    }

    /// For tests: simulates memory pressure.
    #[cfg(test)]
    pub(crate) fn believe_much(&self) {
        self.is_much.store(true, Ordering::Relaxed);
        self.is_much_of_ours.store(true, Ordering::Relaxed);
    }

    /// Checks all streams against the budget. Returns the delay until the next check.
    fn look(&self, now: Instant) -> Duration {
        let was_crowded = self.fresh.swap(0, Ordering::Relaxed) >= CROWD;
        let (mut streams, mut ours) = (Vec::new(), 0);
        let is_any_heavy = !self.heavy.borrow().is_empty();
        for stream in self.streams().values_mut() {
            if is_any_heavy {
                // A smaller window may leave a fully read stream without credit, and h2 reopens it only on a release. The
                // call fails for a closed stream.
                let _ = stream.flow.release_capacity(0);
            }
            let bytes = stream.flow.used_capacity();
            ours += if stream.is_ours { bytes } else { 0 };
            streams.push((Arc::clone(&stream.peer), bytes, Arc::clone(&stream.end)));
        }
        let holding: Vec<(&str, usize)> = streams.iter().map(|(peer, bytes, _)| (&**peer, *bytes)).collect();
        // Count a peer only up to its limit, so that its grace period does not affect others.
        let counted: usize = of_peers(&holding).values().map(|bytes| bytes.min(&OF_PEER)).sum();
        self.is_much.store(counted > MUCH, Ordering::Relaxed);
        self.is_much_of_ours.store(ours > MUCH_OF_OURS, Ordering::Relaxed);
        let heavy = heavy(&holding, &self.heavy.borrow(), now);
        let is_relieved = |peer: &str| heavy.get(peer).is_some_and(|since| now - *since >= RELIEF);
        for at in excess(&holding, is_relieved) {
            streams[at].2.tell(TOO_MUCH);
        }
        let pause = if was_crowded || !heavy.is_empty() { SOON } else { LOOK };
        self.heavy.send_if_modified(|known| {
            let is_news = !known.keys().eq(heavy.keys());
            *known = heavy;
            is_news
        });
        pause
    }
}

/// Enforces the budget, forever.
pub(crate) async fn follow(held: Arc<Held>) {
    let mut pause = LOOK;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = held.crowd.notified() => {}
        }
        pause = held.look(Instant::now());
    }
}

/// The trust domain of a peer's SPIFFE ID. A cluster can create any number of identities, but only in its own domain.
fn cluster(peer: &str) -> &str {
    let id = peer.strip_prefix("spiffe://").unwrap_or(peer);
    id.split_once('/').map_or(id, |(domain, _)| domain)
}

/// The buffered bytes of each peer.
fn of_peers<'a>(holding: &[(&'a str, usize)]) -> BTreeMap<&'a str, usize> {
    let mut by: BTreeMap<&str, usize> = BTreeMap::new();
    for (peer, bytes) in holding {
        *by.entry(*peer).or_default() += bytes;
    }
    by
}

/// The peers that are heavy now. A peer stays heavy until it falls to half the threshold, so that windows do not flap.
fn heavy(holding: &[(&str, usize)], known: &Heavy, now: Instant) -> Heavy {
    let all: usize = holding.iter().map(|(_, bytes)| bytes).sum();
    let much = if all > MUCH { HEAVY / 4 } else { HEAVY };
    let of_peers = of_peers(holding).into_iter();
    let heavy = of_peers.filter_map(|(peer, bytes)| match known.get_key_value(peer) {
        Some((peer, since)) => (bytes > much / 2).then(|| (Arc::clone(peer), *since)),
        None => (bytes > much).then(|| (Arc::from(peer), now)),
    });
    heavy.collect()
}

/// Selects streams to terminate until the budget holds: the largest stream of the heaviest peer in the heaviest cluster
/// first. The per-peer limit applies only after that peer's grace period.
fn excess(holding: &[(&str, usize)], is_relieved: impl Fn(&str) -> bool) -> Vec<usize> {
    let mut all: usize = holding.iter().map(|(_, bytes)| bytes).sum();
    if all <= OF_PEER {
        return Vec::new();
    }
    let mut by = of_peers(holding);
    let mut clusters = of_peers(&by.iter().map(|(peer, sum)| (cluster(peer), *sum)).collect::<Vec<_>>());
    let mut left: Vec<usize> = (0..holding.len()).collect();
    left.sort_by_key(|at| Reverse(holding[*at].1));
    let mut over = Vec::new();
    loop {
        let is_over = |peer: &str, sum: usize| all > IN_ALL || sum > OF_PEER && is_relieved(peer);
        let most = by
            .iter_mut()
            .filter(|(peer, sum)| is_over(peer, **sum))
            .max_by_key(|(peer, sum)| (clusters.get(cluster(peer)).copied(), **sum));
        let Some((peer, sum)) = most else { break };
        let Some(largest) = left.iter().position(|at| holding[*at].0 == *peer) else { break };
        let at = left.remove(largest);
        *sum -= holding[at].1;
        all -= holding[at].1;
        clusters.entry(cluster(peer)).and_modify(|sum| *sum -= holding[at].1);
        over.push(at);
    }
    over
}

#[cfg(test)]
mod tests;
