//! Connection stats for the agent: connection counts, connect latency, bytes, and failures with their location and reason.
//!
//! Invariant: a connection is counted by the proxies at its two ends. A forwarding gateway counts only its own failures,
//! which no other proxy sees. Probes and connections to unknown services are not counted.

mod failure;
mod hang_detection;
mod report;

pub(crate) use failure::{End, Failure};
pub(crate) use hang_detection::{Answers, PATIENCE};
pub(crate) use report::Teller;

use crate::telemetry::metrics::Direction;
use sealane_core::diagnostics::summary::{self, Failures, Side, Tally, Totals, Traffic};
use sealane_core::name::{ClusterName, ServiceKey};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The labels under which a connection is counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pair<'a> {
    /// The direction, relative to this proxy.
    pub(crate) direction: Direction,
    /// The called service.
    pub(crate) service: &'a ServiceKey,
    /// The cluster at the other end, if known.
    pub(crate) cluster: Option<&'a ClusterName>,
}

impl Pair<'_> {
    /// The end at which this proxy is; `None` if it does not count the connection.
    fn end(self) -> Option<Side> {
        match self.direction {
            Direction::Outbound => Some(Side::Calling),
            Direction::Inbound => Some(Side::Called),
            Direction::Gateway | Direction::Passthrough | Direction::Plain | Direction::Probe => None,
        }
    }

    /// The side for which this proxy reports a failure.
    fn witness(self) -> Option<Side> {
        // A gateway belongs to the called cluster.
        self.end().or((self.direction == Direction::Gateway).then_some(Side::Called))
    }

    /// An empty traffic entry for this key.
    fn traffic(self) -> Option<Traffic> {
        Some(Traffic::none(Some(self.service.clone()), self.end()?, self.cluster.cloned()))
    }
}

#[derive(Debug, Default)]
struct Counts {
    traffic: Tally,
    failures: Failures,
}

/// The counts since the last report to the agent, and the totals since startup for the metrics.
#[derive(Debug, Default)]
pub(crate) struct Experience {
    counts: Mutex<Counts>,
    totals: Arc<Mutex<Totals>>,
}

/// Locks the counters and ignores poisoning: after a panic at most one count is missing.
fn lock<T>(counts: &Mutex<T>) -> MutexGuard<'_, T> {
    counts.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Experience {
    /// Creates empty stats that also add to the shared `totals`.
    pub(crate) fn new(totals: Arc<Mutex<Totals>>) -> Self {
        Experience { counts: Mutex::default(), totals }
    }

    fn count(&self, traffic: &Traffic) {
        lock(&self.counts).traffic.add(traffic);
        lock(&self.totals).add(traffic);
    }

    /// Counts an established connection and its connect latency.
    pub(crate) fn made(&self, pair: Pair<'_>, waited: Duration) {
        let Some(mut traffic) = pair.traffic() else { return };
        traffic.connections = 1;
        if traffic.side == Side::Calling {
            traffic.waited(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
        }
        self.count(&traffic);
    }

    /// Counts the bytes sent into TLS and received from it.
    pub(crate) fn moved(&self, pair: Pair<'_>, (sent, received): (u64, u64)) {
        // This runs for every open connection, and most are idle.
        if (sent, received) == (0, 0) {
            return;
        }
        let Some(traffic) = pair.traffic() else { return };
        let (sent, received) = match traffic.side {
            Side::Calling => (sent, received),
            // Bytes from TLS go to the application.
            Side::Called => (received, sent),
        };
        self.count(&Traffic { sent, received, ..traffic });
    }

    /// Counts a failed connection, with one failure for each endpoint tried. `now` is monotonic milliseconds.
    pub(crate) fn failed(&self, pair: Pair<'_>, failures: &[Failure], now: u64) {
        let Some(side) = pair.witness().filter(|_| !failures.is_empty()) else { return };
        if let Some(traffic) = pair.traffic() {
            self.count(&Traffic { failures: 1, ..traffic });
        }
        for failure in failures {
            let told = summary::Failure {
                service: pair.service.clone(),
                side,
                cluster: failure.cluster.as_ref().or(pair.cluster).cloned(),
                reason: failure.reason,
                place: failure.place.clone(),
                said: failure.said.clone(),
                count: 1,
                last_ms: 0,
                first_ms: 0,
            };
            lock(&self.counts).failures.add(&told, now);
            lock(&self.totals).failed(&told);
        }
    }

    /// Takes the counts since the last call.
    pub(crate) fn take(&self, now: u64) -> (Vec<summary::Failure>, Vec<Traffic>) {
        let Counts { traffic, mut failures } = std::mem::take(&mut *lock(&self.counts));
        (failures.told(now), traffic.iter().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::summary::Reason;

    #[test]
    fn what_a_gateway_leads_on_counts_only_when_it_fails_there() {
        let (experience, service) = (Experience::default(), ServiceKey::parse("shop/cart").unwrap());
        let west = ClusterName::parse("west").unwrap();
        let pair = |direction| Pair { direction, service: &service, cluster: Some(&west) };
        let failure = [Failure::new(Reason::PlaceUnreachable, "no answer").at("10.0.0.1:15008")];
        for direction in [Direction::Gateway, Direction::Probe, Direction::Outbound, Direction::Inbound] {
            experience.made(pair(direction), Duration::from_millis(1));
            experience.moved(pair(direction), (5, 14));
            experience.failed(pair(direction), &failure, 7);
        }
        let (failures, traffic) = experience.take(9);
        let of = |f: &summary::Failure| (f.side, f.place.clone(), f.count, f.last_ms);
        let place = "10.0.0.1:15008".to_owned();
        let expected = [(Side::Calling, place.clone(), 1, 2), (Side::Called, place, 2, 2)];
        assert_eq!(failures.iter().map(of).collect::<Vec<_>>(), expected);
        let of = |t: &Traffic| (t.side, t.connections, t.failures, t.sent, t.received);
        let expected = [(Side::Calling, 1, 1, 5, 14), (Side::Called, 1, 1, 14, 5)];
        assert_eq!(traffic.iter().map(of).collect::<Vec<_>>(), expected);
        assert_eq!(traffic[0].waited[2], 1);
        assert_eq!(traffic[1].waited.iter().sum::<u64>(), 0, "only callers wait");
        assert_eq!(experience.take(9), (vec![], vec![]));
    }
}
