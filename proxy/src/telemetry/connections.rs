//! The record of connections: who talked to whom, by what path, and how it ended. Bounded: the last 256, and apart from them the
//! last 16 probes, which come all the time.
//!
//! The identities in an entry are those of that connection's certificates, never of the configuration.

mod dump;

use crate::io::byte_count::Traffic;
use crate::telemetry::connection_stats::{Answers, Experience, Failure, PATIENCE, Pair};
use crate::telemetry::metrics::{Direction, Metrics, Route, Verdict};
use dump::Shown;
use prometheus_client::metrics::gauge::Gauge;
use sealane_core::diagnostics::summary;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_runtime::monotonic_clock::now_ms;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use tokio_util::sync::CancellationToken;

/// The most entries kept.
pub(crate) const KEPT: usize = 256;

/// The most probes kept.
const PROBES: usize = 16;

/// Why a connection must end that could go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Over {
    /// In words.
    pub(crate) why: &'static str,
    /// What it counts as where the connection was let in.
    pub(crate) reason: summary::Reason,
}

impl Over {
    /// The caller's right ended.
    const fn right(why: &'static str) -> Self {
        Over { why, reason: summary::Reason::NotAllowed }
    }
}

/// Why a connection ended that was let in once.
pub(crate) const REVOKED: Over = Over::right("the service is no longer exported to the caller's cluster");

/// Why a connection ended that access policies let in once.
pub(crate) const BARRED: Over = Over::right("the pod's access policies do not let the caller in any more");

/// Why a connection ended whose other end belonged to a member.
const REMOVED: Over = Over::right("the peer's cluster was removed");

/// The word that a connection must end, with the reason.
#[derive(Debug, Default)]
pub(crate) struct Revoked {
    why: OnceLock<Over>,
    told: CancellationToken,
}

impl Revoked {
    /// Ends the connection; says whether nothing had ended it before. The first reason counts.
    pub(crate) fn tell(&self, why: Over) -> bool {
        let is_first = self.why.set(why).is_ok();
        self.told.cancel();
        is_first
    }

    async fn told(&self) -> Over {
        self.told.cancelled().await;
        self.why.get().copied().unwrap_or(REVOKED)
    }
}

/// What is known of a connection besides its bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// The service, where it named one of ours.
    pub(crate) service: Option<ServiceKey>,
    /// The server name that was asked for.
    pub(crate) sni: Option<String>,
    /// The identity that we presented.
    pub(crate) local: Option<SpiffeId>,
    /// The identity that the peer proved.
    pub(crate) peer: Option<SpiffeId>,
    /// The peer's cluster.
    pub(crate) cluster: Option<ClusterName>,
    /// How it travels.
    pub(crate) route: Option<Route>,
    /// Where it went on to.
    pub(crate) upstream: Option<String>,
    /// The application that it reached here.
    pub(crate) application: Option<SocketAddr>,
    /// How it ended, and why.
    pub(crate) end: Option<(Verdict, String, Millis)>,
}

/// One connection.
#[derive(Debug)]
struct Entry {
    number: u64,
    direction: Direction,
    from: SocketAddr,
    started: Millis,
    began: Instant,
    made: AtomicBool,
    traffic: Traffic,
    /// The bytes that were counted for the agent already: sent and received.
    counted: [AtomicU64; 2],
    /// It was counted as one that the application does not answer.
    unanswered: AtomicBool,
    facts: Mutex<Facts>,
    revoked: Arc<Revoked>,
}

impl Entry {
    /// Counts for the agent, where the connection is one to a service.
    fn count(&self, facts: &Facts, count: impl FnOnce(Pair<'_>)) {
        if let Some(service) = &facts.service {
            count(Pair { direction: self.direction, service, cluster: facts.cluster.as_ref() });
        }
    }

    /// The bytes that it moved since this was asked last.
    fn moved(&self) -> (u64, u64) {
        let (sent, received) = self.traffic.so_far();
        // Whoever asks at the same time gets the rest: nothing is counted twice.
        let since = |counted: &AtomicU64, now: u64| now - counted.fetch_max(now, Ordering::Relaxed).min(now);
        let [before_sent, before_received] = &self.counted;
        (since(before_sent, sent), since(before_received, received))
    }

    /// The application here that never answered on this connection, and has not noticed for long that the caller ended its side.
    /// While the caller waits, it may have asked for what has not happened yet.
    fn waits_for(&self, now: u64) -> Option<SocketAddr> {
        let (answered, asked) = self.traffic.so_far();
        let since = self.traffic.eof_at().filter(|_| answered == 0 && asked > 0)?;
        lock(&self.facts).application.filter(|_| now.saturating_sub(since) >= PATIENCE)
    }
}

/// The last connections of a kind.
#[derive(Debug, Default)]
struct Ring(VecDeque<Arc<Entry>>);

impl Ring {
    fn push(&mut self, entry: Arc<Entry>, kept: usize) {
        if self.0.len() >= kept {
            // A finished one goes first: an open connection is worth more than the memory of a closed one.
            let oldest = self.0.iter().take(32).position(|e| lock(&e.facts).end.is_some()).unwrap_or(0);
            self.0.remove(oldest);
        }
        self.0.push_back(entry);
    }
}

/// An open connection, as it is seen by whoever decides how long it may go on.
#[derive(Debug)]
pub(crate) struct Open {
    /// Its number.
    pub(crate) number: u64,
    /// What it is to this proxy.
    pub(crate) direction: Direction,
    /// Where it comes from.
    pub(crate) from: SocketAddr,
    /// The service, where it named one of ours.
    pub(crate) service: Option<ServiceKey>,
    /// The identity that the peer proved, once it did.
    pub(crate) peer: Option<SpiffeId>,
    /// The application that it reached here, once it did.
    pub(crate) application: Option<SocketAddr>,
    /// Told when it must end.
    pub(crate) revoked: Arc<Revoked>,
}

/// The last connections, and the counters that outlive them.
#[derive(Debug)]
pub(crate) struct Connections {
    metrics: Arc<Metrics>,
    experience: Experience,
    answers: Mutex<Answers>,
    next: AtomicU64,
    ring: Mutex<Ring>,
    probes: Mutex<Ring>,
    /// Those that have not ended, however many.
    open: Mutex<BTreeMap<u64, Arc<Entry>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A poisoned record is still a record: nothing is half-changed under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connections {
    /// None yet.
    pub(crate) fn new(metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Connections {
            experience: Experience::new(Arc::clone(&metrics.services)),
            metrics,
            answers: Mutex::default(),
            next: AtomicU64::new(1),
            ring: Mutex::default(),
            probes: Mutex::default(),
            open: Mutex::new(BTreeMap::new()),
        })
    }

    /// A connection began.
    pub(crate) fn begin(
        self: &Arc<Self>,
        direction: Direction,
        service: Option<&ServiceKey>,
        from: SocketAddr,
    ) -> Connection {
        let (all_sent, all_received) = self.metrics.flows(direction, service);
        let entry = Arc::new(Entry {
            number: self.next.fetch_add(1, Ordering::Relaxed),
            direction,
            from,
            started: sealane_trust::clock::now(),
            began: Instant::now(),
            made: AtomicBool::new(false),
            traffic: Traffic::new(all_sent, all_received),
            counted: [AtomicU64::new(0), AtomicU64::new(0)],
            unanswered: AtomicBool::new(false),
            facts: Mutex::new(Facts { service: service.cloned(), ..Facts::default() }),
            revoked: Arc::default(),
        });
        lock(&self.open).insert(entry.number, Arc::clone(&entry));
        match direction {
            Direction::Probe => lock(&self.probes).push(Arc::clone(&entry), PROBES),
            _ => lock(&self.ring).push(Arc::clone(&entry), KEPT),
        }
        let active = self.metrics.active(direction);
        active.inc();
        Connection { entry, connections: Arc::clone(self), active }
    }

    /// Those that have not ended.
    pub(crate) fn open(&self) -> Vec<Open> {
        let entries: Vec<Arc<Entry>> = lock(&self.open).values().cloned().collect();
        let open = |entry: Arc<Entry>| {
            let facts = lock(&entry.facts);
            Open {
                number: entry.number,
                direction: entry.direction,
                from: entry.from,
                service: facts.service.clone(),
                peer: facts.peer.clone(),
                application: facts.application,
                revoked: Arc::clone(&entry.revoked),
            }
        };
        entries.into_iter().map(open).collect()
    }

    /// The entries, oldest first.
    pub(crate) fn dump(&self) -> Vec<Shown> {
        let mut entries: Vec<Arc<Entry>> = lock(&self.ring).0.iter().cloned().collect();
        entries.extend(lock(&self.probes).0.iter().cloned());
        entries.sort_by_key(|entry| entry.number);
        entries.iter().map(|e| Shown::of(e)).collect()
    }

    /// Counts what failed for the agent, where there is no connection on record that could fail.
    pub(crate) fn failed(&self, direction: Direction, service: &ServiceKey, failure: Failure) {
        self.experience.failed(Pair { direction, service, cluster: None }, &[failure], now_ms());
    }

    /// What connections experienced since this was asked last: what failed, and what was made and moved. Open ones are counted as
    /// far as they are.
    pub(crate) fn experienced(&self) -> (Vec<summary::Failure>, Vec<summary::Traffic>) {
        self.experienced_until(now_ms())
    }

    fn experienced_until(&self, now: u64) -> (Vec<summary::Failure>, Vec<summary::Traffic>) {
        let entries: Vec<Arc<Entry>> = lock(&self.open).values().cloned().collect();
        for entry in &entries {
            self.moved(entry, &lock(&entry.facts));
        }
        self.unanswered(&entries, now);
        self.experience.take(now)
    }

    /// Counts what a connection moved since this was asked last.
    fn moved(&self, entry: &Entry, facts: &Facts) {
        let moved = entry.moved();
        if let Some(application) = facts.application.filter(|_| moved.0 > 0) {
            lock(&self.answers).heard(application, now_ms());
        }
        entry.count(facts, |pair| self.experience.moved(pair, moved));
    }

    /// Counts the connections that wait for an application that hangs, each once.
    fn unanswered(&self, entries: &[Arc<Entry>], now: u64) {
        let waiting = entries.iter().filter_map(|entry| Some((entry.waits_for(now)?, entry)));
        let waiting: Vec<(SocketAddr, &Arc<Entry>)> = waiting.collect();
        let hanging = lock(&self.answers).hanging(waiting.iter().map(|(application, _)| *application), now);
        for (application, entry) in waiting {
            if hanging.contains(&application) && !entry.unanswered.swap(true, Ordering::Relaxed) {
                let failure = [Failure::unanswered(application)];
                entry.count(&lock(&entry.facts), |pair| self.experience.failed(pair, &failure, now));
            }
        }
    }
}

/// A connection in progress; its end is recorded when this is finished or dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    entry: Arc<Entry>,
    connections: Arc<Connections>,
    active: Gauge,
}

impl Connection {
    /// Its bytes.
    pub(crate) fn traffic(&self) -> &Traffic {
        &self.entry.traffic
    }

    /// What ends it when its right is over.
    pub(crate) fn revoked(&self) -> Arc<Revoked> {
        Arc::clone(&self.entry.revoked)
    }

    /// Notes what became known.
    pub(crate) fn note(&self, note: impl FnOnce(&mut Facts)) {
        note(&mut lock(&self.entry.facts));
    }

    /// Both ends are connected. Only the first time counts.
    pub(crate) fn made(&self) {
        let Connection { entry, connections, .. } = self;
        if !entry.made.swap(true, Ordering::Relaxed) {
            let waited = entry.began.elapsed();
            entry.count(&lock(&entry.facts), |pair| connections.experience.made(pair, waited));
        }
    }

    /// Waits until it must end: its peer's cluster was removed, or something else ended it. Says which.
    pub(crate) async fn over(&self, gone: &CancellationToken) -> Over {
        tokio::select! {
            () = gone.cancelled() => REMOVED,
            why = self.entry.revoked.told() => why,
        }
    }

    /// Waits until its right is over, or for what else ends it.
    pub(crate) async fn or_revoked(&self, other: impl Future<Output = io::Error>) -> io::Error {
        tokio::select! {
            error = other => error,
            over = self.entry.revoked.told() => io::Error::other(over.why),
        }
    }

    /// It ended, and nothing failed.
    pub(crate) fn end(self, verdict: Verdict, reason: impl Into<String>) {
        self.record(verdict, reason.into(), &[]);
    }

    /// It failed, at each of these places.
    pub(crate) fn fail(self, verdict: Verdict, reason: impl Into<String>, failures: &[Failure]) {
        self.record(verdict, reason.into(), failures);
    }

    fn record(&self, verdict: Verdict, mut reason: String, failures: &[Failure]) {
        reason.truncate(reason.char_indices().nth(300).map_or(reason.len(), |(at, _)| at));
        let mut facts = lock(&self.entry.facts);
        tracing::debug!(
            direction = self.entry.direction.as_str(),
            from = %self.entry.from,
            service = facts.service.as_ref().map(tracing::field::display),
            sni = facts.sni,
            peer = facts.peer.as_ref().map(tracing::field::display),
            upstream = facts.upstream,
            verdict = verdict.as_str(),
            reason,
            "connection ended"
        );
        facts.end = Some((verdict, reason, sealane_trust::clock::now()));
        let route = facts.route.unwrap_or(Route::None);
        self.connections.metrics.ended(self.entry.direction, facts.service.as_ref(), route, verdict);
        self.connections.moved(&self.entry, &facts);
        if let Some(application) = facts.application.filter(|_| verdict == Verdict::Closed) {
            lock(&self.connections.answers).closed(application, now_ms());
        }
        self.entry.count(&facts, |pair| self.connections.experience.failed(pair, failures, now_ms()));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.active.dec();
        lock(&self.connections.open).remove(&self.entry.number);
        if lock(&self.entry.facts).end.is_none() {
            self.record(Verdict::Failed, "the proxy stopped".into(), &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_is_bounded_and_keeps_open_connections_longer() {
        let connections = Connections::new(Arc::new(Metrics::new()));
        let from = "127.0.0.1:1".parse().unwrap();
        let open = connections.begin(Direction::Outbound, None, from);
        open.traffic().sent(5);
        for _ in 0..2 * KEPT {
            connections.begin(Direction::Inbound, None, from).end(Verdict::Closed, "");
        }
        let dump = connections.dump();
        assert_eq!(dump.len(), KEPT);
        assert_eq!((dump[0].number, dump[0].result, dump[0].bytes_sent), (1, "active", 5));
        assert_eq!(connections.open().iter().map(|open| open.number).collect::<Vec<_>>(), [1]);
        drop(open);
        assert!(connections.open().is_empty());
        let last = &connections.dump()[0];
        assert_eq!((last.result, last.reason.as_deref()), ("failed", Some("the proxy stopped")));
    }

    #[test]
    fn probes_take_no_room_from_connections() {
        let connections = Connections::new(Arc::new(Metrics::new()));
        let from = "127.0.0.1:1".parse().unwrap();
        connections.begin(Direction::Gateway, None, from).end(Verdict::Closed, "");
        for _ in 0..2 * KEPT {
            connections.begin(Direction::Probe, None, from).end(Verdict::Closed, "");
        }
        let dump = connections.dump();
        assert_eq!((dump.len(), dump[0].direction, dump[1].direction), (1 + PROBES, "gateway", "probe"));
    }

    #[test]
    fn the_bytes_of_an_open_connection_are_counted_once_and_as_they_move() {
        let connections = Connections::new(Arc::new(Metrics::new()));
        let (service, from) = (ServiceKey::parse("shop/cart").unwrap(), "127.0.0.1:1".parse().unwrap());
        let open = connections.begin(Direction::Outbound, Some(&service), from);
        let told = || {
            let (_, traffic) = connections.experienced();
            traffic.iter().map(|t| (t.connections, t.sent, t.received)).collect::<Vec<_>>()
        };
        assert!(told().is_empty());
        open.made();
        open.made();
        open.traffic().sent(5);
        assert_eq!(told(), [(1, 5, 0)]);
        assert!(told().is_empty());
        open.traffic().received(7);
        open.traffic().sent(1);
        open.end(Verdict::Closed, "");
        assert_eq!(told(), [(0, 1, 7)]);
    }

    #[test]
    fn an_application_that_takes_connections_and_stops_answering_fails_them_once_each() {
        let connections = Connections::new(Arc::new(Metrics::new()));
        let (service, from) = (ServiceKey::parse("shop/cart").unwrap(), "127.0.0.1:1".parse().unwrap());
        let call = || {
            let call = connections.begin(Direction::Inbound, Some(&service), from);
            call.note(|facts| facts.application = Some("10.1.2.3:8080".parse().unwrap()));
            call.traffic().received(9);
            call
        };
        let answered = call();
        answered.traffic().sent(9);
        answered.end(Verdict::Closed, "");
        let waiting = [call(), call(), call()];
        let start = now_ms();
        let failures = |after| {
            let (failures, _) = connections.experienced_until(start + after);
            failures.into_iter().map(|f| (f.reason, f.place, f.count)).collect::<Vec<_>>()
        };
        assert!(failures(0).is_empty());
        assert!(failures(9 * PATIENCE).is_empty(), "they may wait for news, and there are none");
        waiting.iter().for_each(|call| call.traffic().heard_all());
        assert!(failures(PATIENCE - 1).is_empty(), "they gave up just now");
        let hangs = (summary::Reason::ApplicationHangs, "10.1.2.3:8080".to_owned(), 3);
        assert_eq!(failures(2 * PATIENCE), [hangs]);
        assert!(failures(3 * PATIENCE).is_empty());
    }
}
