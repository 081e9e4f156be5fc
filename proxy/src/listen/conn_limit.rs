//! Connection limits and rate limits for listeners that unauthenticated peers can reach: connections in total and per
//! source, new connections per second, and pending handshakes.
//!
//! When too many handshakes are pending, the oldest one of the busiest source is evicted. A flood thus evicts itself, and a
//! prompt client gets through. Recent handshakes have a grace period unless the limit is far exceeded: when a whole cluster
//! reconnects from one address, its handshakes are not dropped just before they finish.

use sealane_core::net::cidr::Cidr;
use sealane_runtime::eviction::EvictionQueue;
use sealane_runtime::rate_limit::WindowCounter;
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The maximum number of tracked sources.
const MAX_SOURCES: usize = 16 * 1024;
const WINDOW: Duration = Duration::from_secs(1);
/// New handshakes are not evicted for this long. It covers a few intercontinental round trips, and queueing behind other
/// handshakes.
const SPARED: Duration = Duration::from_secs(2);
/// The grace period ends when pending handshakes exceed this multiple of the limit.
const CROWD: usize = 4;
/// The limit for load balancer connections whose PROXY protocol header is outstanding. It normally arrives at once; until
/// then no per-source limit applies.
const ANNOUNCING: usize = 1024;
/// At a gateway's ports, one pod may use at most the total limit divided by this.
const PARTS: usize = 10;

/// The connection limits of a listener.
#[derive(Debug, Clone)]
pub(crate) struct Limits {
    /// Maximum open connections.
    pub(crate) total: usize,
    /// Maximum open connections per source.
    pub(crate) per_source: usize,
    /// Maximum new connections per source and second.
    pub(crate) rate: u32,
    /// Maximum connections whose peer has not finished the handshake.
    pub(crate) dallying: usize,
    /// How long a pending handshake is safe from eviction, unless four times the limit are pending.
    pub(crate) spared: Duration,
    /// The allowed source ranges; empty allows all.
    pub(crate) allow: Vec<Cidr>,
    /// The ranges of load balancers that send a PROXY protocol header.
    pub(crate) balancers: Vec<Cidr>,
    /// Whether each IPv6 address counts as its own source. Otherwise a /64 is one source, because one host may own all of
    /// it.
    pub(crate) by_address: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            total: 20_000,
            per_source: 10_000,
            rate: 20_000,
            dallying: 1024,
            spared: SPARED,
            allow: Vec::new(),
            balancers: Vec::new(),
            by_address: false,
        }
    }
}

impl Limits {
    /// Limits for a port that the kubelet probes a few times a second. Other clients must not be able to delay it, so they
    /// evict each other long before the port is full.
    pub(crate) fn of_probes() -> Self {
        let spared = Duration::ZERO;
        Limits { total: 512, per_source: 64, rate: 100, dallying: 256, spared, ..Limits::default() }
    }

    /// Adapts the limits to a gateway's ports for pods without a proxy. A few pods must not use up all slots, and a whole
    /// cluster's pods may share one /64. The source ranges for external callers do not apply.
    pub(crate) fn of_doors(self) -> Self {
        let per_source = self.per_source.min(self.total.div_ceil(PARTS));
        Limits { per_source, allow: Vec::new(), balancers: Vec::new(), by_address: true, ..self }
    }
}

/// Why the limiter rejected a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closed {
    /// The source address is not in an allowed range.
    NotAllowed,
    /// The total limit is reached.
    Full,
    /// The per-source limit is reached.
    SourceFull,
    /// The source exceeds its rate limit.
    TooFast,
}

impl Closed {
    /// The metric label.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Closed::NotAllowed => "source_not_allowed",
            Closed::Full => "too_many_connections",
            Closed::SourceFull => "too_many_of_source",
            Closed::TooFast => "source_too_fast",
        }
    }
}

#[derive(Debug)]
struct Source {
    open: usize,
    window: WindowCounter<Instant>,
}

#[derive(Debug, Default)]
struct Inside {
    open: usize,
    dallying: EvictionQueue<(Instant, CancellationToken)>,
    next: u64,
    sources: HashMap<IpAddr, Source>,
}

/// Enforces the connection limits and rate limit of one listener.
#[derive(Debug)]
pub(crate) struct Gate {
    limits: Limits,
    inside: Mutex<Inside>,
    /// Slots for load balancer connections whose PROXY protocol header is outstanding.
    pub(crate) announcing: Semaphore,
}

impl Gate {
    /// Creates a limiter without connections.
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Gate { limits, inside: Mutex::default(), announcing: Semaphore::new(ANNOUNCING) })
    }

    /// Whether a source is a load balancer that sends a PROXY protocol header.
    pub(crate) fn is_balancer(&self, source: IpAddr) -> bool {
        self.limits.balancers.iter().any(|range| range.contains(source))
    }

    fn inside(&self) -> MutexGuard<'_, Inside> {
        // Ignore poisoning: nothing panics between two updates under this lock, so the counts stay consistent.
        self.inside.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits a connection. It counts until the permit is dropped.
    ///
    /// # Errors
    /// Fails if a limit is reached or the source is not allowed.
    pub(crate) fn enter(self: &Arc<Self>, source: IpAddr) -> Result<Pass, Closed> {
        self.enter_at(source, Instant::now())
    }

    fn enter_at(self: &Arc<Self>, source: IpAddr, now: Instant) -> Result<Pass, Closed> {
        let limits = &self.limits;
        if !limits.allow.is_empty() && !limits.allow.iter().any(|range| range.contains(source)) {
            return Err(Closed::NotAllowed);
        }
        let source = if limits.by_address { source } else { sealane_runtime::acceptor::source(source) };
        let mut inside = self.inside();
        let Inside { open, dallying, next, sources } = &mut *inside;
        if *open >= limits.total {
            return Err(Closed::Full);
        }
        if sources.len() >= MAX_SOURCES && !sources.contains_key(&source) {
            sources.retain(|_, s| s.open > 0 || !s.window.is_expired(now));
            if sources.len() >= MAX_SOURCES {
                return Err(Closed::Full);
            }
        }
        let entry = sources
            .entry(source)
            .or_insert_with(|| Source { open: 0, window: WindowCounter::new(WINDOW, now) });
        if entry.window.count(now) >= limits.rate {
            return Err(Closed::TooFast);
        }
        if entry.open >= limits.per_source {
            return Err(Closed::SourceFull);
        }
        entry.window.increment(now);
        entry.open += 1;
        *open += 1;
        *next += 1;
        let (number, evicted) = (*next, CancellationToken::new());
        dallying.insert(source, number, (now, evicted.clone()));
        if dallying.len() > limits.dallying {
            let spared =
                if dallying.len() > CROWD * limits.dallying { Duration::ZERO } else { limits.spared };
            evict(&mut inside, now, spared);
        }
        Ok(Pass { gate: Arc::clone(self), source, number, evicted })
    }
}

/// Evicts the oldest handshake of the busiest source, among those past the grace period.
fn evict(inside: &mut Inside, now: Instant, spared: Duration) {
    let victim = inside.dallying.victim(|(since, _)| now.saturating_duration_since(*since) >= spared);
    if let Some((_, oldest)) = victim.and_then(|(source, number)| inside.dallying.remove(source, number)) {
        oldest.cancel();
    }
}

/// One connection's slot in a limiter.
pub(crate) struct Pass {
    gate: Arc<Gate>,
    source: IpAddr,
    number: u64,
    evicted: CancellationToken,
}

impl Pass {
    /// Waits until the connection is evicted.
    pub(crate) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }

    /// The limiter that issued this permit.
    pub(crate) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }

    /// Marks the handshake as finished, so that the connection can no longer be evicted.
    pub(crate) fn settle(&self) {
        self.gate.inside().dallying.remove(self.source, self.number);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.settle();
        let mut inside = self.gate.inside();
        inside.open -= 1;
        if let Some(source) = inside.sources.get_mut(&self.source) {
            source.open -= 1;
            if source.open == 0 && source.window.is_expired(Instant::now()) {
                inside.sources.remove(&self.source);
            }
        }
    }
}

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pass")
            .field("source", &self.source)
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(n: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, n])
    }

    fn gate(limits: Limits) -> Arc<Gate> {
        Gate::new(limits)
    }

    #[test]
    fn a_flood_evicts_its_own_oldest() {
        let gate = gate(Limits { dallying: 3, spared: Duration::ZERO, ..Limits::default() });
        let prompt = gate.enter(ip(1)).unwrap();
        let flood: Vec<Pass> = (0..5).map(|_| gate.enter(ip(2)).unwrap()).collect();
        let evicted: Vec<bool> = flood.iter().map(|p| p.evicted.is_cancelled()).collect();
        assert_eq!(evicted, [true, true, true, false, false]);
        assert!(!prompt.evicted.is_cancelled());
        prompt.settle();
        let _more = gate.enter(ip(2)).unwrap();
        assert!(!flood[3].evicted.is_cancelled(), "a settled one leaves room");
    }

    #[test]
    fn those_who_just_came_are_spared_until_there_are_far_too_many() {
        let door = gate(Limits { dallying: 3, ..Limits::default() });
        let begin = Instant::now();
        let crowd: Vec<Pass> = (0..12).map(|_| door.enter_at(ip(2), begin).unwrap()).collect();
        let evicted = |passes: &[Pass]| passes.iter().filter(|p| p.evicted.is_cancelled()).count();
        assert_eq!(evicted(&crowd), 0, "a whole cluster may come at once");
        let _one_more = door.enter_at(ip(2), begin).unwrap();
        assert_eq!(evicted(&crowd), 1, "but not without end");
        let _later = door.enter_at(ip(3), begin + SPARED).unwrap();
        assert_eq!(evicted(&crowd), 2, "and not for long");
    }

    #[test]
    fn a_few_pods_do_not_take_all_places_at_a_gateways_doors() {
        let of_doors = |total, per_source| {
            let allow = vec!["192.0.2.0/24".parse().unwrap()];
            Limits { total, per_source, allow, ..Limits::default() }.of_doors()
        };
        assert_eq!([of_doors(20_000, 10_000), of_doors(20_000, 500)].map(|l| l.per_source), [2_000, 500]);
        let doors = gate(of_doors(20, 10));
        let greedy: Vec<Pass> = (0..2).map(|_| doors.enter(ip(1)).unwrap()).collect();
        assert_eq!(doors.enter(ip(1)).unwrap_err(), Closed::SourceFull);
        assert!(doors.enter(ip(2)).is_ok());
        drop(greedy);
        let v6 = |host: u16| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, host]);
        let neighbours: Vec<_> = (1..=5).map(|host| doors.enter(v6(host))).collect();
        assert!(neighbours.iter().all(Result::is_ok), "pods of one network are counted apart");
    }

    #[test]
    fn others_do_not_take_the_kubelets_place() {
        let (door, now) = (gate(Limits::of_probes()), Instant::now());
        let mut inside = Vec::new();
        for source in (0..60).flat_map(|_| 1..=10) {
            inside.extend(door.enter_at(ip(source), now));
            // An evicted connection closes.
            inside.retain(|pass: &Pass| !pass.evicted.is_cancelled());
        }
        assert!(door.enter_at(ip(11), now).is_ok());
    }

    #[test]
    fn one_host_of_many_addresses_is_one_source() {
        let door = gate(Limits { per_source: 2, ..Limits::default() });
        let v6 = |host: u16| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, host]);
        let _inside = (door.enter(v6(1)).unwrap(), door.enter(v6(2)).unwrap());
        assert_eq!(door.enter(v6(3)).unwrap_err(), Closed::SourceFull);
        assert!(door.enter(IpAddr::from([0x2001, 0xdb8, 0, 2, 0, 0, 0, 1])).is_ok());
    }

    #[test]
    fn each_bound_has_its_refusal() {
        let door = gate(Limits { total: 3, per_source: 2, ..Limits::default() });
        let inside = (door.enter(ip(1)).unwrap(), door.enter(ip(1)).unwrap());
        assert_eq!(door.enter(ip(1)).unwrap_err(), Closed::SourceFull);
        let third = door.enter(ip(2)).unwrap();
        assert_eq!(door.enter(ip(3)).unwrap_err(), Closed::Full);
        drop(inside);
        assert!(door.enter(ip(1)).is_ok());
        drop(third);
        let slow = gate(Limits { rate: 1, ..Limits::default() });
        let now = Instant::now();
        drop(slow.enter_at(ip(1), now).unwrap());
        assert_eq!(slow.enter_at(ip(1), now).unwrap_err(), Closed::TooFast);
        assert!(slow.enter_at(ip(1), now + WINDOW).is_ok());
        let private = gate(Limits { allow: vec!["127.0.0.8/30".parse().unwrap()], ..Limits::default() });
        assert!(private.enter(ip(10)).is_ok());
        assert_eq!(private.enter(ip(12)).unwrap_err(), Closed::NotAllowed);
    }
}
