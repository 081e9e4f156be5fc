//! The connection log, the counterpart of Envoy's access log: the peers, path and result of each connection. It keeps the
//! last 256 connections, and separately the last 16 probes, which are frequent.
//!
//! The identities in a record come from that connection's certificates, never from the configuration.

mod dump;
pub(crate) mod observed;

use crate::authz::pod_access::PodAccess;
use crate::io::byte_count::ByteCounters;
use crate::telemetry::connection_stats::{
    APP_HANG_TIMEOUT_MS, AppHangDetector, ConnectFailure, ConnectionStats, StatsKey,
};
use crate::telemetry::metrics::{ConnectionPath, ConnectionResult, ProxyMetrics, TrafficDirection};
use crate::telemetry::observed_calls::{CallBuffer, OutsideTarget};
use crate::telemetry::requests::EdgeRef;
use dump::ConnectionDump;
use prometheus_client::metrics::gauge::Gauge;
use sealane_balance::outcome::Outcome;
use sealane_core::diagnostics::outside::OutsideCounts;
use sealane_core::diagnostics::requests::RequestEdge;
use sealane_core::diagnostics::summary;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use sealane_http::ProxyError;
use sealane_runtime::monotonic_clock::now_ms;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use tokio_util::sync::CancellationToken;

/// Capacity of the ring of connection records.
pub(crate) const MAX_RECORDS: usize = 256;

/// Capacity of the ring of probe records.
const MAX_PROBE_RECORDS: usize = 16;

/// Why a working connection is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RevocationReason {
    /// The message that says why the connection is terminated.
    pub(crate) why: &'static str,
    /// The failure reason in the stats of the proxy that accepted the connection.
    pub(crate) reason: summary::CallFailureReason,
}

impl RevocationReason {
    /// The caller is no longer authorized.
    const fn not_allowed(why: &'static str) -> Self {
        RevocationReason { why, reason: summary::CallFailureReason::NotAllowed }
    }
}

/// The export that authorized the connection is gone.
pub(crate) const EXPORT_REVOKED: RevocationReason =
    RevocationReason::not_allowed("the service is no longer exported to the caller's cluster");

/// The pod that accepted a local call is no longer meshed.
pub(crate) const MESH_REVOKED: RevocationReason =
    RevocationReason::not_allowed("the pod no longer accepts local calls");

/// Access policies no longer allow the caller.
pub(crate) const POLICY_REVOKED: RevocationReason =
    RevocationReason::not_allowed("the pod's access policies no longer allow the caller");

/// EgressPolicies refuse the destination, or demand another exit.
pub(crate) const EGRESS_REVOKED: RevocationReason =
    RevocationReason::not_allowed("the pod's EgressPolicies no longer allow this connection");

/// The connection is relayed as opaque TCP, and a new policy applies to each request on its port.
pub(crate) const OPAQUE_REVOKED: RevocationReason =
    RevocationReason::not_allowed("the port has a new access rule or rate limit for requests: reconnect");

/// The peer's cluster has left the federation.
const CLUSTER_REMOVED: RevocationReason = RevocationReason::not_allowed("the peer's cluster was removed");

/// Signals that a connection must be terminated, and why.
#[derive(Debug, Default)]
pub(crate) struct RevocationSignal {
    why: OnceLock<RevocationReason>,
    token: CancellationToken,
}

impl RevocationSignal {
    /// Terminates the connection. Returns whether this is the first revocation; the first reason is kept.
    pub(crate) fn revoke(&self, why: RevocationReason) -> bool {
        let is_first = self.why.set(why).is_ok();
        self.token.cancel();
        is_first
    }

    /// The reason, if the connection has been revoked.
    pub(crate) fn reason(&self) -> Option<RevocationReason> {
        self.why.get().copied()
    }

    /// Waits for the revocation, and returns its reason.
    pub(crate) async fn wait(&self) -> RevocationReason {
        self.token.cancelled().await;
        self.reason().unwrap_or(EXPORT_REVOKED)
    }
}

/// The metadata of a connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionInfo {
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
    /// Whether an inbound caller is of a foreign mesh, whose name is then in `cluster`.
    pub(crate) is_foreign: bool,
    /// Whether an inbound caller marked the connection as a test call. That affects only the request counts: policies, their
    /// audit, taps and the access log ignore it.
    pub(crate) is_test_call: bool,
    /// The kind of path that the connection takes.
    pub(crate) route: Option<ConnectionPath>,
    /// The upstream address.
    pub(crate) upstream: Option<String>,
    /// The import and its port that an outbound connection reached, after any route.
    pub(crate) import_port: Option<(ServiceKey, u16)>,
    /// The destination, if it is outside the cluster.
    pub(crate) outside: Option<Box<OutsideTarget>>,
    /// The local application that the connection reached.
    pub(crate) application: Option<SocketAddr>,
    /// The local application, if the proxy relays the caller's bytes to it without parsing them.
    pub(crate) opaque_to: Option<SocketAddr>,
    /// The application's port, if the caller is captured plaintext.
    pub(crate) plaintext_port: Option<u16>,
    /// The policies of the application's pod, while an inbound connection is open.
    pub(crate) access: Option<Arc<PodAccess>>,
    /// Whether this is an inbound local call, which needs no export.
    pub(crate) is_local: bool,
    /// For an inbound stream: makes its session send GOAWAY.
    pub(crate) session_goaway: Option<CancellationToken>,
    /// How the connection ended, why, and when; `None` while it is open.
    pub(crate) end: Option<(ConnectionResult, String, Millis)>,
}

/// The record of one connection.
#[derive(Debug)]
struct ConnectionRecord {
    number: u64,
    direction: TrafficDirection,
    from: SocketAddr,
    started: Millis,
    began: Instant,
    established: AtomicBool,
    traffic: ByteCounters,
    /// The sent and received bytes that are already included in the stats for the agent.
    counted: [AtomicU64; 2],
    /// Whether the connection was already counted as unanswered by the application, itself or by its requests.
    unanswered: AtomicBool,
    info: Mutex<ConnectionInfo>,
    revoked: Arc<RevocationSignal>,
}

impl ConnectionRecord {
    fn as_open(&self) -> OpenConnection {
        let info = lock(&self.info);
        OpenConnection {
            number: self.number,
            direction: self.direction,
            from: self.from,
            service: info.service.clone(),
            peer: info.peer.clone(),
            application: info.application,
            opaque_to: info.opaque_to,
            plaintext_port: info.plaintext_port,
            access: info.access.clone(),
            is_local: info.is_local,
            session_goaway: info.session_goaway.clone(),
            revoked: Arc::clone(&self.revoked),
        }
    }

    /// Calls `count` to update the agent's stats, if the connection is to a service.
    fn count(&self, info: &ConnectionInfo, count: impl FnOnce(StatsKey<'_>)) {
        if let Some(service) = &info.service {
            count(StatsKey { direction: self.direction, service, cluster: info.cluster.as_ref() });
        }
    }

    /// The bytes sent and received since the last call.
    fn take_byte_deltas(&self) -> (u64, u64) {
        let (sent, received) = self.traffic.totals();
        // `fetch_max` ensures that concurrent calls count no byte twice.
        let since = |counted: &AtomicU64, now: u64| now - counted.fetch_max(now, Ordering::Relaxed).min(now);
        let [before_sent, before_received] = &self.counted;
        (since(before_sent, sent), since(before_received, received))
    }

    /// The local application's address, if it never responded on this connection and has ignored the caller's EOF for
    /// `APP_HANG_TIMEOUT_MS`. Without an EOF, the caller may just be long-polling.
    fn unresponsive_app(&self, now: u64) -> Option<SocketAddr> {
        let (answered, request_bytes) = self.traffic.totals();
        let since = self.traffic.eof_at().filter(|_| answered == 0 && request_bytes > 0)?;
        lock(&self.info).application.filter(|_| now.saturating_sub(since) >= APP_HANG_TIMEOUT_MS)
    }
}

/// A bounded ring of recent connection records.
#[derive(Debug, Default)]
struct RecordRing(VecDeque<Arc<ConnectionRecord>>);

impl RecordRing {
    fn push(&mut self, entry: Arc<ConnectionRecord>, capacity: usize) {
        if self.0.len() >= capacity {
            // Evict a finished connection first: records of open ones are more useful.
            let oldest = self.0.iter().take(32).position(|e| lock(&e.info).end.is_some()).unwrap_or(0);
            self.0.remove(oldest);
        }
        self.0.push_back(entry);
    }
}

/// An open connection, as the revocation check sees it.
#[derive(Debug)]
pub(crate) struct OpenConnection {
    /// The connection's sequence number.
    pub(crate) number: u64,
    /// The direction, relative to this proxy.
    pub(crate) direction: TrafficDirection,
    /// The source address.
    pub(crate) from: SocketAddr,
    /// The service, if the connection named a configured one.
    pub(crate) service: Option<ServiceKey>,
    /// The peer's identity, once verified.
    pub(crate) peer: Option<SpiffeId>,
    /// The local application, once connected.
    pub(crate) application: Option<SocketAddr>,
    /// The local application, if the proxy relays the caller's bytes to it without parsing them.
    pub(crate) opaque_to: Option<SocketAddr>,
    /// The application's port, if the caller is captured plaintext.
    pub(crate) plaintext_port: Option<u16>,
    /// The policies of the application's pod, while an inbound connection is open.
    pub(crate) access: Option<Arc<PodAccess>>,
    /// Whether this is an inbound local call, which needs no export.
    pub(crate) is_local: bool,
    /// For an inbound stream: makes its session send GOAWAY.
    pub(crate) session_goaway: Option<CancellationToken>,
    /// The signal that terminates the connection.
    pub(crate) revoked: Arc<RevocationSignal>,
}

/// The recent connections, and the counters that outlive them.
#[derive(Debug)]
pub(crate) struct ConnectionLog {
    pub(super) metrics: Arc<ProxyMetrics>,
    stats: ConnectionStats,
    calls: Mutex<CallBuffer>,
    /// Whether the agent is older, and learns of error responses only as failed connections.
    pub(super) reports_errors_as_failures: AtomicBool,
    app_activity: Mutex<AppHangDetector>,
    next: AtomicU64,
    ring: Mutex<RecordRing>,
    probes: Mutex<RecordRing>,
    /// All open connections, without a limit.
    open: Mutex<BTreeMap<u64, Arc<ConnectionRecord>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no update under these locks can be left half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ConnectionLog {
    /// Creates an empty log.
    pub(crate) fn new(metrics: Arc<ProxyMetrics>) -> Arc<Self> {
        Arc::new(ConnectionLog {
            stats: ConnectionStats::new(Arc::clone(&metrics.services)),
            metrics,
            reports_errors_as_failures: AtomicBool::new(false),
            calls: Mutex::default(),
            app_activity: Mutex::default(),
            next: AtomicU64::new(1),
            ring: Mutex::default(),
            probes: Mutex::default(),
            open: Mutex::new(BTreeMap::new()),
        })
    }

    /// Records a new connection.
    pub(crate) fn begin(
        self: &Arc<Self>,
        direction: TrafficDirection,
        service: Option<&ServiceKey>,
        from: SocketAddr,
    ) -> ConnectionGuard {
        let (all_sent, all_received) = self.metrics.byte_counters(direction, service);
        let entry = Arc::new(ConnectionRecord {
            number: self.next.fetch_add(1, Ordering::Relaxed),
            direction,
            from,
            started: sealane_trust::clock::now(),
            began: Instant::now(),
            established: AtomicBool::new(false),
            traffic: ByteCounters::new(all_sent, all_received),
            counted: [AtomicU64::new(0), AtomicU64::new(0)],
            unanswered: AtomicBool::new(false),
            info: Mutex::new(ConnectionInfo { service: service.cloned(), ..ConnectionInfo::default() }),
            revoked: Arc::default(),
        });
        lock(&self.open).insert(entry.number, Arc::clone(&entry));
        match direction {
            TrafficDirection::Probe => lock(&self.probes).push(Arc::clone(&entry), MAX_PROBE_RECORDS),
            _ => lock(&self.ring).push(Arc::clone(&entry), MAX_RECORDS),
        }
        let active = self.metrics.active(direction);
        active.inc();
        ConnectionGuard { entry, connections: Arc::clone(self), active }
    }

    /// Lists the open connections.
    pub(crate) fn open(&self) -> Vec<OpenConnection> {
        let entries: Vec<Arc<ConnectionRecord>> = lock(&self.open).values().cloned().collect();
        entries.iter().map(|entry| entry.as_open()).collect()
    }

    /// The logged connections, oldest first.
    pub(crate) fn dump(&self) -> Vec<ConnectionDump> {
        let mut entries: Vec<Arc<ConnectionRecord>> = lock(&self.ring).0.iter().cloned().collect();
        entries.extend(lock(&self.probes).0.iter().cloned());
        entries.sort_by_key(|entry| entry.number);
        entries.iter().map(|e| ConnectionDump::of(e)).collect()
    }

    /// Counts a failure that has no connection record in the stats reported to the agent.
    pub(crate) fn failed(&self, direction: TrafficDirection, service: &ServiceKey, failure: ConnectFailure) {
        self.stats.record_failures(StatsKey { direction, service, cluster: None }, &[failure], now_ms());
    }

    /// Counts an error response of the proxy.
    pub(crate) fn request_failed(&self, edge: RequestEdge, error: &ProxyError) {
        let direction = match edge.side {
            summary::ConnectionSide::Calling => TrafficDirection::Outbound,
            summary::ConnectionSide::Called => TrafficDirection::Inbound,
        };
        self.metrics.requests.record_error(direction, &edge.service, error.kind());
        if self.reports_errors_as_failures.load(Ordering::Relaxed)
            && let Some(failure) = ConnectFailure::from_proxy_error(direction, error)
        {
            let key = StatsKey { direction, service: &edge.service, cluster: edge.peer_cluster.as_ref() };
            self.stats.record_failures(key, &[failure], now_ms());
        }
        self.metrics.requests.proxy_errors.record(edge, error);
    }

    /// Takes the failures and traffic counted since the last call, including the bytes of open connections.
    pub(crate) fn take_stats(&self) -> (Vec<summary::CallFailure>, Vec<summary::TrafficStats>) {
        self.take_stats_at(now_ms())
    }

    pub(crate) fn take_stats_at(&self, now: u64) -> (Vec<summary::CallFailure>, Vec<summary::TrafficStats>) {
        let entries: Vec<Arc<ConnectionRecord>> = lock(&self.open).values().cloned().collect();
        for entry in &entries {
            let info = lock(&entry.info);
            self.count_bytes(entry, &info);
            self.observe(entry, &info);
        }
        self.count_unanswered(&entries, now);
        self.stats.take(now)
    }

    /// Adds a connection's new bytes to the stats.
    fn count_bytes(&self, entry: &ConnectionRecord, info: &ConnectionInfo) {
        let moved = entry.take_byte_deltas();
        if let Some(application) = info.application.filter(|_| moved.0 > 0) {
            lock(&self.app_activity).record_response(application, now_ms());
        }
        entry.count(info, |pair| self.stats.record_bytes(pair, moved));
        self.count_outside(
            entry,
            info,
            OutsideCounts { sent: moved.0, received: moved.1, ..OutsideCounts::default() },
        );
    }

    /// Counts each connection that waits for a hung application, once.
    fn count_unanswered(&self, entries: &[Arc<ConnectionRecord>], now: u64) {
        let waiting = entries.iter().filter_map(|entry| Some((entry.unresponsive_app(now)?, entry)));
        let waiting: Vec<(SocketAddr, &Arc<ConnectionRecord>)> = waiting.collect();
        let hanging =
            lock(&self.app_activity).hung_apps(waiting.iter().map(|(application, _)| *application), now);
        for (application, entry) in waiting {
            if hanging.contains(&application) && !entry.unanswered.swap(true, Ordering::Relaxed) {
                let failure = [ConnectFailure::unanswered(application)];
                entry.count(&lock(&entry.info), |pair| self.stats.record_failures(pair, &failure, now));
            }
        }
    }
}

/// Takes a connection out of the hang detection.
#[derive(Debug)]
pub(crate) struct HangExemption(Arc<ConnectionRecord>);

impl HangExemption {
    /// Call it when a request of the connection counts as cancelled.
    pub(crate) fn apply(&self) {
        self.0.unanswered.store(true, Ordering::Relaxed);
    }
}

/// A handle to an open connection. Finishing or dropping it records the end.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    entry: Arc<ConnectionRecord>,
    connections: Arc<ConnectionLog>,
    active: Gauge,
}

impl ConnectionGuard {
    /// The connection's byte counters.
    pub(crate) fn traffic(&self) -> &ByteCounters {
        &self.entry.traffic
    }

    /// The handle with which the observer of the connection's requests exempts it from the hang detection.
    pub(crate) fn hang_exemption(&self) -> HangExemption {
        HangExemption(Arc::clone(&self.entry))
    }

    /// The proxy's metrics.
    pub(crate) fn metrics(&self) -> &Arc<ProxyMetrics> {
        &self.connections.metrics
    }

    /// The source address.
    pub(crate) fn source(&self) -> SocketAddr {
        self.entry.from
    }

    /// The signal that fires when the connection's authorization is revoked.
    pub(crate) fn revoked(&self) -> Arc<RevocationSignal> {
        Arc::clone(&self.entry.revoked)
    }

    /// The connection as the revocation check sees it.
    pub(crate) fn as_open(&self) -> OpenConnection {
        self.entry.as_open()
    }

    /// Updates the connection's metadata.
    pub(crate) fn update(&self, note: impl FnOnce(&mut ConnectionInfo)) {
        note(&mut lock(&self.entry.info));
    }

    /// Records that both ends are connected, or that a plaintext caller is admitted. Only the first call counts.
    pub(crate) fn established(&self) {
        let ConnectionGuard { entry, connections, .. } = self;
        if !entry.established.swap(true, Ordering::Relaxed) {
            let (waited, info) = (entry.began.elapsed(), lock(&entry.info));
            entry.count(&info, |pair| connections.stats.record_connect(pair, waited));
            connections.observe(entry, &info);
        }
    }

    /// Waits until the peer's cluster is removed or the connection is revoked, and returns the reason.
    pub(crate) async fn wait_revoked(&self, gone: &CancellationToken) -> RevocationReason {
        tokio::select! {
            () = gone.cancelled() => CLUSTER_REMOVED,
            why = self.entry.revoked.wait() => why,
        }
    }

    /// Waits until the connection is revoked, or `other` returns an error.
    pub(crate) async fn or_revoked(&self, other: impl Future<Output = io::Error>) -> io::Error {
        tokio::select! {
            error = other => error,
            over = self.entry.revoked.wait() => io::Error::other(over.why),
        }
    }

    /// Records an end without a failure.
    pub(crate) fn end(self, verdict: ConnectionResult, reason: impl Into<String>) {
        self.record(verdict, reason.into(), &[]);
    }

    /// Records a failed connection, with one failure for each endpoint tried.
    pub(crate) fn fail(
        self,
        verdict: ConnectionResult,
        reason: impl Into<String>,
        failures: &[ConnectFailure],
    ) {
        self.record(verdict, reason.into(), failures);
    }

    fn record(&self, verdict: ConnectionResult, mut reason: String, failures: &[ConnectFailure]) {
        reason.truncate(reason.char_indices().nth(300).map_or(reason.len(), |(at, _)| at));
        let mut info = lock(&self.entry.info);
        tracing::debug!(
            direction = self.entry.direction.as_str(),
            from = %self.entry.from,
            service = info.service.as_ref().map(tracing::field::display),
            sni = info.sni,
            peer = info.peer.as_ref().map(tracing::field::display),
            upstream = info.upstream,
            verdict = verdict.as_str(),
            reason,
            "connection ended"
        );
        info.end = Some((verdict, reason, sealane_trust::clock::now()));
        // The log must not keep the pod's policies in use.
        info.access = None;
        let route = info.route.unwrap_or(ConnectionPath::None);
        self.connections.metrics.ended(self.entry.direction, info.service.as_ref(), route, verdict);
        self.connections.count_bytes(&self.entry, &info);
        if verdict != ConnectionResult::Closed && self.entry.traffic.totals().1 == 0 {
            let counts = OutsideCounts { failures: 1, ..OutsideCounts::default() };
            self.connections.count_outside(&self.entry, &info, counts);
        }
        if let Some(application) = info.application.filter(|_| verdict == ConnectionResult::Closed) {
            lock(&self.connections.app_activity).record_close(application, now_ms());
        }
        self.entry.count(&info, |pair| self.connections.stats.record_failures(pair, failures, now_ms()));
        let is_called = matches!(self.entry.direction, TrafficDirection::Inbound | TrafficDirection::Gateway);
        if let Some((service, failure)) = info.service.as_ref().zip(failures.last()).filter(|_| is_called) {
            let metrics = &self.connections.metrics;
            let edge = || -> RequestEdge {
                let (peer_cluster, peer_workload) = (
                    info.cluster.as_ref(),
                    info.peer.as_ref().and_then(|id| id.telemetry_name(info.is_foreign)),
                );
                let labels =
                    EdgeRef { peer_cluster, peer_workload, is_encrypted: true, ..EdgeRef::default() };
                metrics.requests.edges.service(summary::ConnectionSide::Called, service).edge(labels)
            };
            let is_denied = failure.reason == summary::CallFailureReason::NotAllowed;
            let outcome = if is_denied { Outcome::RefusedByMesh } else { Outcome::NotDelivered };
            metrics.sinks.tap_failed_connection(edge, &failure.address, &failure.message, outcome);
        }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.active.dec();
        lock(&self.connections.open).remove(&self.entry.number);
        if lock(&self.entry.info).end.is_none() {
            self.record(ConnectionResult::Failed, "the proxy stopped".into(), &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_is_bounded_and_keeps_open_connections_longer() {
        let connections = ConnectionLog::new(Arc::new(ProxyMetrics::new()));
        let from = "127.0.0.1:1".parse().unwrap();
        let open = connections.begin(TrafficDirection::Outbound, None, from);
        open.traffic().sent(5);
        for _ in 0..2 * MAX_RECORDS {
            connections.begin(TrafficDirection::Inbound, None, from).end(ConnectionResult::Closed, "");
        }
        let dump = connections.dump();
        assert_eq!(dump.len(), MAX_RECORDS);
        assert_eq!((dump[0].number, dump[0].result, dump[0].bytes_sent), (1, "active", 5));
        assert_eq!(connections.open().iter().map(|open| open.number).collect::<Vec<_>>(), [1]);
        drop(open);
        assert!(connections.open().is_empty());
        let last = &connections.dump()[0];
        assert_eq!((last.result, last.reason.as_deref()), ("failed", Some("the proxy stopped")));
    }

    #[test]
    fn probes_do_not_evict_connection_records() {
        let connections = ConnectionLog::new(Arc::new(ProxyMetrics::new()));
        let from = "127.0.0.1:1".parse().unwrap();
        connections.begin(TrafficDirection::Gateway, None, from).end(ConnectionResult::Closed, "");
        for _ in 0..2 * MAX_RECORDS {
            connections.begin(TrafficDirection::Probe, None, from).end(ConnectionResult::Closed, "");
        }
        let dump = connections.dump();
        assert_eq!(
            (dump.len(), dump[0].direction, dump[1].direction),
            (1 + MAX_PROBE_RECORDS, "gateway", "probe")
        );
    }

    #[test]
    fn the_bytes_of_an_open_connection_are_counted_once_and_as_they_move() {
        let connections = ConnectionLog::new(Arc::new(ProxyMetrics::new()));
        let (service, from) = (ServiceKey::parse("shop/cart").unwrap(), "127.0.0.1:1".parse().unwrap());
        let open = connections.begin(TrafficDirection::Outbound, Some(&service), from);
        let take_traffic = || {
            let (_, traffic) = connections.take_stats();
            traffic.iter().map(|t| (t.connections, t.sent, t.received)).collect::<Vec<_>>()
        };
        assert!(take_traffic().is_empty());
        open.established();
        open.established();
        open.traffic().sent(5);
        assert_eq!(take_traffic(), [(1, 5, 0)]);
        assert!(take_traffic().is_empty());
        open.traffic().received(7);
        open.traffic().sent(1);
        open.end(ConnectionResult::Closed, "");
        assert_eq!(take_traffic(), [(0, 1, 7)]);
    }

    #[test]
    fn hung_application_counts_one_failure_per_connection() {
        let connections = ConnectionLog::new(Arc::new(ProxyMetrics::new()));
        let (service, from) = (ServiceKey::parse("shop/cart").unwrap(), "127.0.0.1:1".parse().unwrap());
        let call = || {
            let call = connections.begin(TrafficDirection::Inbound, Some(&service), from);
            call.update(|info| info.application = Some("10.1.2.3:8080".parse().unwrap()));
            call.traffic().received(9);
            call
        };
        let answered = call();
        answered.traffic().sent(9);
        answered.end(ConnectionResult::Closed, "");
        let waiting = [call(), call(), call()];
        let start = now_ms();
        let failures = |after| {
            let (failures, _) = connections.take_stats_at(start + after);
            failures.into_iter().map(|f| (f.reason, f.address, f.count)).collect::<Vec<_>>()
        };
        assert!(failures(0).is_empty());
        assert!(failures(9 * APP_HANG_TIMEOUT_MS).is_empty(), "they may wait for news, and there are none");
        waiting.iter().for_each(|call| call.traffic().peer_eof());
        assert!(failures(APP_HANG_TIMEOUT_MS - 1).is_empty(), "they gave up just now");
        let hangs = (summary::CallFailureReason::ApplicationHangs, "10.1.2.3:8080".to_owned(), 3);
        assert_eq!(failures(2 * APP_HANG_TIMEOUT_MS), [hangs]);
        assert!(failures(3 * APP_HANG_TIMEOUT_MS).is_empty());
    }
}
