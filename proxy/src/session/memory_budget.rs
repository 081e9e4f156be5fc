//! What the streams of sessions hold in memory for applications that do not read it yet, and how many sessions others keep here.
//!
//! Each stream holds one window at most, and each session as many as it has streams. That bounds a peer that plays with us, and
//! is still far too much for all of them together. So all are looked at: whoever holds much gets smaller windows, and those who
//! hold most are ended where that does not help.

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

/// The most that all streams may hold, in bytes.
const IN_ALL: usize = 64 * 1024 * 1024;
/// The most that those of one peer may hold.
const OF_PEER: usize = IN_ALL / 2;
/// Beyond this no stream is added: a connection by itself holds nothing here that its application does not read. One peer alone
/// does not come so far, as it must not take the sessions of others.
const MUCH: usize = IN_ALL / 2;
/// The same for the streams of our own applications, which depend on nobody else.
const MUCH_OF_OURS: usize = OF_PEER / 2;
/// From here on the streams of one peer have small windows. While all hold much, a quarter of it is enough.
const HEAVY: usize = OF_PEER / 4;
/// For how long a peer with small windows may hold more than its part: its applications read what came before.
const RELIEF: Duration = Duration::from_secs(30);
/// The time between two looks.
const LOOK: Duration = Duration::from_secs(1);
/// The same while a peer holds much, or many streams have just begun.
const SOON: Duration = Duration::from_millis(100);
/// So many new streams are looked at without delay.
const CROWD: usize = 16;

/// The most sessions that one peer may keep with this proxy, all peers of one cluster, and all of them.
const SESSIONS_OF_PEER: usize = 1_000;
const SESSIONS_OF_CLUSTER: usize = 3_000;
const SESSIONS: usize = 4_000;

/// The most streams of one peer that share sessions. Each further one needs a connection, which the gate of a gateway counts for the
/// peer's own address. The gate here sees only the gateway's, and all callers behind it share that limit.
const STREAMS_OF_PEER: usize = 2_500;

/// Why a stream ended that held too much.
pub(crate) const TOO_MUCH: Over = Over {
    why: "the proxy has too much memory in use for applications that do not read",
    reason: Reason::OwnLimit,
};

/// Whose a stream is, and how it is ended.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    /// Where it is counted.
    pub(crate) held: Arc<Held>,
    /// Who is at its other end.
    pub(crate) peer: Arc<str>,
    /// Whether our side opened it.
    pub(crate) is_ours: bool,
    /// Ends it.
    pub(crate) end: Arc<Revoked>,
}

impl Holder {
    /// Counts what a stream holds from now on.
    pub(crate) fn count(&self, flow: FlowControl) -> Counted {
        let number = self.held.next.fetch_add(1, Ordering::Relaxed);
        let Holder { peer, is_ours, end, .. } = self.clone();
        let stream = Stream { peer, is_ours, flow, end };
        let mut streams = self.held.streams();
        streams.insert(number, stream);
        // In proportion to all, so that a look at all of them costs each new one little.
        let crowd = CROWD.max(streams.len() / 8);
        drop(streams);
        if self.held.fresh.fetch_add(1, Ordering::Relaxed) + 1 >= crowd {
            self.held.crowd.notify_one();
        }
        Counted { held: Arc::clone(&self.held), number }
    }
}

/// A stream that is counted until this is dropped. It keeps the stream in the HTTP/2 library, too, so it must go first.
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

/// The peers that hold much, and since when.
pub(super) type Heavy = BTreeMap<Arc<str>, Instant>;

/// The streams of all sessions.
#[derive(Debug, Default)]
pub(crate) struct Held {
    streams: Mutex<BTreeMap<u64, Stream>>,
    next: AtomicU64,
    is_much: AtomicBool,
    is_much_of_ours: AtomicBool,
    heavy: watch::Sender<Heavy>,
    /// How many streams began since the last look.
    fresh: AtomicUsize,
    /// They are many.
    crowd: Notify,
    /// Those who keep sessions with this proxy.
    guests: Mutex<BTreeMap<Arc<str>, Share>>,
}

/// What one peer has here.
#[derive(Debug)]
struct Share {
    sessions: usize,
    streams: Arc<Semaphore>,
}

/// A session that a peer keeps with this proxy, until it is dropped.
#[derive(Debug)]
pub(crate) struct Guest {
    held: Arc<Held>,
    peer: Arc<str>,
    streams: Arc<Semaphore>,
}

impl Guest {
    /// Counts one more stream of its peer until the result is dropped; `None` when there are as many as there may be.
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
        // After a panic at most one count is off.
        self.guests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts one more session of a peer; `None` when there are as many as there may be.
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
        // Nothing is half-changed under this lock.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether so much is held that each further caller should have connections by themselves.
    pub(crate) fn is_much(&self) -> bool {
        self.is_much.load(Ordering::Relaxed)
    }

    /// Whether our own applications leave so much unread that each of their further connections should be by itself.
    pub(crate) fn is_much_of_ours(&self) -> bool {
        self.is_much_of_ours.load(Ordering::Relaxed)
    }

    /// Who holds much, now and from now on.
    pub(super) fn heavy(&self) -> watch::Receiver<Heavy> {
        self.heavy.subscribe()
    }

    /// Makes a test's proxy believe that these peers hold much, and no others.
    #[cfg(test)]
    pub(crate) fn believe_heavy(&self, peers: &[&str]) {
        self.heavy.send_replace(peers.iter().map(|peer| (Arc::from(*peer), Instant::now())).collect());
    }

    /// What all streams hold now.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.streams().values().map(|stream| stream.flow.used_capacity()).sum()
    }

    /// Makes a test's proxy believe that it holds much.
    #[cfg(test)]
    pub(crate) fn believe_much(&self) {
        self.is_much.store(true, Ordering::Relaxed);
        self.is_much_of_ours.store(true, Ordering::Relaxed);
    }

    /// Looks at all streams. Says how long the next look has time.
    fn look(&self, now: Instant) -> Duration {
        let was_crowded = self.fresh.swap(0, Ordering::Relaxed) >= CROWD;
        let (mut streams, mut ours) = (Vec::new(), 0);
        let is_any_heavy = !self.heavy.borrow().is_empty();
        for stream in self.streams().values_mut() {
            if is_any_heavy {
                // A smaller window may leave nothing to a stream that was read to its end. The HTTP/2 library opens it again only
                // when something is released. It fails for a stream that is gone.
                let _ = stream.flow.release_capacity(0);
            }
            let bytes = stream.flow.used_capacity();
            ours += if stream.is_ours { bytes } else { 0 };
            streams.push((Arc::clone(&stream.peer), bytes, Arc::clone(&stream.end)));
        }
        let holding: Vec<(&str, usize)> = streams.iter().map(|(peer, bytes, _)| (&**peer, *bytes)).collect();
        // For as long as one peer may hold more than its part, the others need not suffer.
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

/// Looks after them, for ever.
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

/// The trust domain of a peer's SPIFFE ID. A cluster can make as many identities as it likes, but only in its own domain.
fn cluster(peer: &str) -> &str {
    let id = peer.strip_prefix("spiffe://").unwrap_or(peer);
    id.split_once('/').map_or(id, |(domain, _)| domain)
}

/// What each peer holds.
fn of_peers<'a>(holding: &[(&'a str, usize)]) -> BTreeMap<&'a str, usize> {
    let mut by: BTreeMap<&str, usize> = BTreeMap::new();
    for (peer, bytes) in holding {
        *by.entry(*peer).or_default() += bytes;
    }
    by
}

/// Who holds much now. Who did so before is let off at half of it: windows that change all the time help nobody.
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

/// The streams that must end, of these with their peers and bytes: the largest of the peer that holds most in the cluster that
/// holds most, until it is enough. One peer's part binds only those whose windows have been small for a while.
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
