//! Passive outlier detection, a per-endpoint circuit breaker (Linkerd's failure accrual). An endpoint that fails is ejected
//! for 1 s, doubling each time up to 30 s. It is then half-open: one trial connection uses it, and all others treat it as
//! ejected until the trial ends.
//!
//! Failures of connections that began before the last ejection ended are ignored. They may share one cause, as when an
//! application restarts under a dozen connections.
//!
//! An unresponsive endpoint gets no trial connection: it stays ejected while the proxy probes it in the background.
//!
//! Health state is lock-free. The configuration owns the entries, keyed by (address, cluster, service, port).

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

const INITIAL_EJECTION_PERIOD_MS: u64 = 1_000;
const MAX_EJECTION_PERIOD_MS: u64 = 30_000;
/// How long the trial connection to a half-open endpoint may take before another trial may start.
const TRIAL_TIMEOUT_MS: u64 = 5_000;

/// The ejection state of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EjectionState {
    /// No recent failure.
    Healthy,
    /// The ejection period is over, and a trial connection is allowed.
    HalfOpen,
    /// The endpoint failed recently and is avoided.
    Ejected,
}

/// The outlier detection state of one endpoint.
#[derive(Debug, Default)]
pub struct EndpointHealth {
    failures: AtomicU32,
    /// When the ejection ends, or when the trial connection to a half-open endpoint times out. 0 means healthy.
    ejected_until: AtomicU64,
    /// When the last ejection ends. Failures of connections that began before this time are ignored.
    last_ejection_end: AtomicU64,
    /// Whether a background probe is running, which decides when the ejection ends.
    is_probing: AtomicBool,
    /// For a route to a discovered endpoint: the state of its gateway. An ejected gateway ejects all of its routes.
    gateway: OnceLock<Arc<EndpointHealth>>,
}

impl EndpointHealth {
    /// Makes this the state of a route through a gateway.
    pub fn set_gateway(&self, gateway: &Arc<EndpointHealth>) {
        self.gateway.get_or_init(|| Arc::clone(gateway));
    }

    /// The state of the gateway, if this is a route to a discovered endpoint.
    pub fn gateway(&self) -> Option<&Arc<EndpointHealth>> {
        self.gateway.get()
    }

    /// The ejection state at `now`.
    pub fn state(&self, now: u64) -> EjectionState {
        let own = self.own_state(now);
        self.gateway().map_or(own, |gateway| own.max(gateway.own_state(now)))
    }

    fn own_state(&self, now: u64) -> EjectionState {
        match self.ejected_until.load(Ordering::Relaxed) {
            0 => EjectionState::Healthy,
            until if now < until || self.is_probing.load(Ordering::Relaxed) => EjectionState::Ejected,
            _ => EjectionState::HalfOpen,
        }
    }

    /// Claims the single trial connection that a half-open endpoint gets. Returns false if another connection has claimed
    /// it.
    pub fn claim_trial(&self, now: u64) -> bool {
        let of_gateway = self.gateway().is_some_and(|gateway| gateway.claim_own_trial(now));
        self.claim_own_trial(now) || of_gateway
    }

    fn claim_own_trial(&self, now: u64) -> bool {
        let until = self.ejected_until.load(Ordering::Relaxed);
        until != 0
            && now >= until
            && self
                .ejected_until
                .compare_exchange(until, now + TRIAL_TIMEOUT_MS, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Records the failure of a connection that started at `began`. Returns true if this ejects a healthy endpoint.
    pub fn record_failure(&self, began: u64, now: u64) -> bool {
        let over = self.last_ejection_end.load(Ordering::Relaxed);
        let period = (INITIAL_EJECTION_PERIOD_MS << self.failures.load(Ordering::Relaxed).min(16))
            .min(MAX_EJECTION_PERIOD_MS);
        let first = || {
            self.last_ejection_end
                .compare_exchange(over, now + period, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        };
        if began < over || !first() {
            return false;
        }
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.ejected_until.swap(now + period, Ordering::Relaxed) == 0
    }

    /// Claims the right to run this endpoint's background probe. Returns false if a probe is already running.
    pub fn start_probing(&self) -> bool {
        !self.is_probing.swap(true, Ordering::Relaxed)
    }

    /// Marks the background probe as ended.
    pub fn stop_probing(&self) {
        self.is_probing.store(false, Ordering::Relaxed);
    }

    /// Whether the endpoint is ejected because it did not respond.
    pub fn is_silent(&self) -> bool {
        self.ejected_until.load(Ordering::Relaxed) != 0 && self.is_probing.load(Ordering::Relaxed)
            || self.gateway().is_some_and(|gateway| gateway.is_silent())
    }

    /// Records a success, which ends the ejection.
    pub fn record_success(&self) {
        self.gateway().inspect(|gateway| gateway.record_success());
        // Write only if the endpoint was ejected. It is almost always healthy already, and the write would invalidate a
        // cache line that all connections share.
        if self.ejected_until.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
            self.last_ejection_end.store(0, Ordering::Relaxed);
            self.ejected_until.store(0, Ordering::Relaxed);
        }
    }

    /// The endpoint's number of consecutive failures, and its remaining ejection time in milliseconds.
    pub fn stats(&self, now: u64) -> (u32, u64) {
        (
            self.failures.load(Ordering::Relaxed),
            self.ejected_until.load(Ordering::Relaxed).saturating_sub(now),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ejection_doubles_and_one_trial_at_a_time_ends_it() {
        let health = EndpointHealth::default();
        assert_eq!(health.state(1), EjectionState::Healthy);
        assert!(health.record_failure(900, 1_000));
        assert_eq!(
            (health.state(1_999), health.state(2_000)),
            (EjectionState::Ejected, EjectionState::HalfOpen)
        );
        assert!(!health.claim_trial(1_999));
        assert!(health.claim_trial(2_000));
        assert!(!health.claim_trial(2_000), "the trial is taken");
        assert_eq!(health.state(2_001), EjectionState::Ejected);
        assert!(!health.record_failure(2_000, 2_100));
        assert_eq!(health.stats(2_100), (2, 2_000));
        assert!(health.claim_trial(4_100));
        health.record_success();
        assert_eq!((health.state(4_101), health.stats(4_101)), (EjectionState::Healthy, (0, 0)));
    }

    #[test]
    fn connections_that_fail_together_eject_once() {
        let health = EndpointHealth::default();
        let failed: Vec<bool> = (0..12).map(|n| health.record_failure(900 + n, 1_000 + n)).collect();
        assert_eq!((failed[0], failed[1..].contains(&true)), (true, false));
        assert_eq!(health.stats(1_000), (1, 1_000));
        // A last-resort attempt on the ejected endpoint that fails does not extend the ejection either.
        health.record_failure(1_500, 1_600);
        assert_eq!(health.stats(1_000), (1, 1_000));
    }

    #[test]
    fn ejection_period_is_capped() {
        let health = EndpointHealth::default();
        for time in (0..100).map(|n| n * MAX_EJECTION_PERIOD_MS) {
            health.record_failure(time, time);
            assert!(health.stats(time).1 <= MAX_EJECTION_PERIOD_MS);
        }
        assert_eq!(health.stats(99 * MAX_EJECTION_PERIOD_MS), (100, MAX_EJECTION_PERIOD_MS));
    }
}
