//! The connection log: the peers, path and result of each connection. It keeps the last 256 connections, and separately the
//! last 16 probes, which are frequent.
//!
//! The identities in a record come from that connection's certificates, never from the configuration.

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

/// Capacity of the ring of connection records.
pub(crate) const KEPT: usize = 256;

/// Capacity of the ring of probe records.
const PROBES: usize = 16;

/// Why a working connection is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Over {
    /// The reason as text.
    pub(crate) why: &'static str,
    /// The failure reason in the stats of the proxy that accepted the connection.
    pub(crate) reason: summary::Reason,
}

impl Over {
    /// The caller is no longer authorized.
    const fn right(why: &'static str) -> Self {
        Over { why, reason: summary::Reason::NotAllowed }
    }
}

/// The export that authorized the connection is gone.
pub(crate) const REVOKED: Over = Over::right("the service is no longer exported to the caller's cluster");

/// Access policies no longer allow the caller.
pub(crate) const BARRED: Over = Over::right("the pod's access policies no longer allow the caller");

/// The peer's cluster has left the federation.
const REMOVED: Over = Over::right("the peer's cluster was removed");

/// Signals that a connection must be terminated, and why.
#[derive(Debug, Default)]
pub(crate) struct Revoked {
    why: OnceLock<Over>,
    told: CancellationToken,
}

impl Revoked {
    /// Terminates the connection. Returns whether this is the first revocation; the first reason is kept.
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

/// The metadata of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// The service, if the connection named a configured one.
    pub(crate) service: Option<ServiceKey>,
    /// The requested TLS server name.
    pub(crate) sni: Option<String>,
    /// The identity that we presented.
    pub(crate) local: Option<SpiffeId>,
    /// The peer's verified identity.
    pub(crate) peer: Option<SpiffeId>,
    /// The peer's cluster.
    pub(crate) cluster: Option<ClusterName>,
    /// The kind of path that the connection takes.
    pub(crate) route: Option<Route>,
    /// The upstream address.
    pub(crate) upstream: Option<String>,
    /// The local application that the connection reached.
    pub(crate) application: Option<SocketAddr>,
    /// The result, its reason, and the end time.
    pub(crate) end: Option<(Verdict, String, Millis)>,
}

/// The record of one connection.
#[derive(Debug)]
struct Entry {
    number: u64,
    direction: Direction,
    from: SocketAddr,
    started: Millis,
    began: Instant,
    made: AtomicBool,
    traffic: Traffic,
    /// The sent and received bytes that are already included in the stats for the agent.
    counted: [AtomicU64; 2],
    /// Whether the connection was already counted as unanswered by the application.
    unanswered: AtomicBool,
    facts: Mutex<Facts>,
    revoked: Arc<Revoked>,
}

impl Entry {
    /// Calls `count` to update the agent's stats, if the connection is to a service.
    fn count(&self, facts: &Facts, count: impl FnOnce(Pair<'_>)) {
        if let Some(service) = &facts.service {
            count(Pair { direction: self.direction, service, cluster: facts.cluster.as_ref() });
        }
    }

    /// The bytes sent and received since the last call.
    fn moved(&self) -> (u64, u64) {
        let (sent, received) = self.traffic.so_far();
        // `fetch_max` ensures that concurrent calls count no byte twice.
        let since = |counted: &AtomicU64, now: u64| now - counted.fetch_max(now, Ordering::Relaxed).min(now);
        let [before_sent, before_received] = &self.counted;
        (since(before_sent, sent), since(before_received, received))
    }

    /// The local application, if it never responded on this connection and has long ignored the caller's EOF. Without an
    /// EOF, the caller may just be long-polling.
    fn waits_for(&self, now: u64) -> Option<SocketAddr> {
        let (answered, asked) = self.traffic.so_far();
        let since = self.traffic.eof_at().filter(|_| answered == 0 && asked > 0)?;
        lock(&self.facts).application.filter(|_| now.saturating_sub(since) >= PATIENCE)
    }
}

/// A bounded ring of recent connection records.
#[derive(Debug, Default)]
struct Ring(VecDeque<Arc<Entry>>);

impl Ring {
    fn push(&mut self, entry: Arc<Entry>, kept: usize) {
        if self.0.len() >= kept {
            // Evict a finished connection first: records of open ones are more useful.
            let oldest = self.0.iter().take(32).position(|e| lock(&e.facts).end.is_some()).unwrap_or(0);
            self.0.remove(oldest);
        }
        self.0.push_back(entry);
    }
}

/// An open connection, as the revocation check sees it.
#[derive(Debug)]
pub(crate) struct Open {
    /// The connection's sequence number.
    pub(crate) number: u64,
    /// The direction, relative to this proxy.
    pub(crate) direction: Direction,
    /// The source address.
    pub(crate) from: SocketAddr,
    /// The service, if the connection named a configured one.
    pub(crate) service: Option<ServiceKey>,
    /// The peer's identity, once verified.
    pub(crate) peer: Option<SpiffeId>,
    /// The local application, once connected.
    pub(crate) application: Option<SocketAddr>,
    /// The signal that terminates the connection.
    pub(crate) revoked: Arc<Revoked>,
}

/// The recent connections, and the counters that outlive them.
#[derive(Debug)]
pub(crate) struct Connections {
    metrics: Arc<Metrics>,
    experience: Experience,
    answers: Mutex<Answers>,
    next: AtomicU64,
    ring: Mutex<Ring>,
    probes: Mutex<Ring>,
    /// All open connections, without a limit.
    open: Mutex<BTreeMap<u64, Arc<Entry>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no update under these locks can be left half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connections {
    /// Creates an empty log.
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

    /// Records a new connection.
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

    /// Lists the open connections.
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

    /// The logged connections, oldest first.
    pub(crate) fn dump(&self) -> Vec<Shown> {
        let mut entries: Vec<Arc<Entry>> = lock(&self.ring).0.iter().cloned().collect();
        entries.extend(lock(&self.probes).0.iter().cloned());
        entries.sort_by_key(|entry| entry.number);
        entries.iter().map(|e| Shown::of(e)).collect()
    }

    /// Counts a failure in the agent's stats that has no connection record.
    pub(crate) fn failed(&self, direction: Direction, service: &ServiceKey, failure: Failure) {
        self.experience.failed(Pair { direction, service, cluster: None }, &[failure], now_ms());
    }

    /// Takes the failures and traffic counted since the last call, including the bytes of open connections.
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

    /// Adds a connection's new bytes to the stats.
    fn moved(&self, entry: &Entry, facts: &Facts) {
        let moved = entry.moved();
        if let Some(application) = facts.application.filter(|_| moved.0 > 0) {
            lock(&self.answers).heard(application, now_ms());
        }
        entry.count(facts, |pair| self.experience.moved(pair, moved));
    }

    /// Counts each connection that waits for a hung application, once.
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

/// A handle to an open connection. Finishing or dropping it records the end.
#[derive(Debug)]
pub(crate) struct Connection {
    entry: Arc<Entry>,
    connections: Arc<Connections>,
    active: Gauge,
}

impl Connection {
    /// The connection's byte counters.
    pub(crate) fn traffic(&self) -> &Traffic {
        &self.entry.traffic
    }

    /// The signal that fires when the connection's authorization is revoked.
    pub(crate) fn revoked(&self) -> Arc<Revoked> {
        Arc::clone(&self.entry.revoked)
    }

    /// Updates the connection's metadata.
    pub(crate) fn note(&self, note: impl FnOnce(&mut Facts)) {
        note(&mut lock(&self.entry.facts));
    }

    /// Records that both ends are connected. Only the first call counts.
    pub(crate) fn made(&self) {
        let Connection { entry, connections, .. } = self;
        if !entry.made.swap(true, Ordering::Relaxed) {
            let waited = entry.began.elapsed();
            entry.count(&lock(&entry.facts), |pair| connections.experience.made(pair, waited));
        }
    }

    /// Waits until the peer's cluster is removed or the connection is revoked, and returns the reason.
    pub(crate) async fn over(&self, gone: &CancellationToken) -> Over {
        tokio::select! {
            () = gone.cancelled() => REMOVED,
            why = self.entry.revoked.told() => why,
        }
    }

    /// Waits until the connection is revoked, or `other` returns an error.
    pub(crate) async fn or_revoked(&self, other: impl Future<Output = io::Error>) -> io::Error {
        tokio::select! {
            error = other => error,
            over = self.entry.revoked.told() => io::Error::other(over.why),
        }
    }

    /// Records an end without a failure.
    pub(crate) fn end(self, verdict: Verdict, reason: impl Into<String>) {
        self.record(verdict, reason.into(), &[]);
    }

    /// Records a failed connection, with one failure for each endpoint tried.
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
