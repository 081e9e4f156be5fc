//! Passive outlier detection. An endpoint that fails is ejected for 1 s, doubling each time up to 30 s. It is then
//! half-open: one trial connection uses it, and all others treat it as ejected until the trial ends.
//!
//! Failures of connections that began before the last ejection ended are ignored. They may share one cause, as when an
//! application restarts under a dozen connections.
//!
//! An unresponsive endpoint gets no trial connection: it stays ejected while [`reprobe`](super::reprobe) probes it.
//!
//! Health state is lock-free. The configuration owns the entries, keyed by (address, cluster, service, port).

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

const FIRST_MS: u64 = 1_000;
const LONGEST_MS: u64 = 30_000;
/// How long a trial connection may take before another one may start.
const TRIAL_MS: u64 = 5_000;

/// The ejection state of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// No recent failure.
    Healthy,
    /// The ejection period is over, and a trial connection is allowed.
    HalfOpen,
    /// The endpoint failed recently and is avoided.
    Ejected,
}

/// The outlier detection state of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Health {
    failures: AtomicU32,
    /// The end of the ejection or of the running trial; 0 = healthy.
    until: AtomicU64,
    /// When the last ejection ends.
    over: AtomicU64,
    /// Whether a background probe is running, which decides when the ejection ends.
    is_probing: AtomicBool,
}

impl Health {
    /// The ejection state at `now`.
    pub(crate) fn standing(&self, now: u64) -> Standing {
        match self.until.load(Ordering::Relaxed) {
            0 => Standing::Healthy,
            until if now < until || self.is_probing.load(Ordering::Relaxed) => Standing::Ejected,
            _ => Standing::HalfOpen,
        }
    }

    /// Claims the trial of a half-open endpoint; false if another connection has it.
    pub(crate) fn claim_trial(&self, now: u64) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        until != 0
            && now >= until
            && self
                .until
                .compare_exchange(until, now + TRIAL_MS, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Records the failure of a connection that started at `began`. Returns true if this ejects a healthy endpoint.
    pub(crate) fn failed(&self, began: u64, now: u64) -> bool {
        let over = self.over.load(Ordering::Relaxed);
        let pause = (FIRST_MS << self.failures.load(Ordering::Relaxed).min(16)).min(LONGEST_MS);
        let first =
            || self.over.compare_exchange(over, now + pause, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if began < over || !first() {
            return false;
        }
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.until.swap(now + pause, Ordering::Relaxed) == 0
    }

    /// Claims the background probe; false if one is running.
    pub(super) fn start_probing(&self) -> bool {
        !self.is_probing.swap(true, Ordering::Relaxed)
    }

    /// Marks the background probe as ended.
    pub(super) fn stop_probing(&self) {
        self.is_probing.store(false, Ordering::Relaxed);
    }

    /// Whether the endpoint is ejected because it did not respond.
    pub(crate) fn is_silent(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0 && self.is_probing.load(Ordering::Relaxed)
    }

    /// Records a success, which ends the ejection.
    pub(crate) fn served(&self) {
        // The endpoint is almost always healthy already. Avoid writing to a cache line that all connections share.
        if self.until.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
            self.over.store(0, Ordering::Relaxed);
            self.until.store(0, Ordering::Relaxed);
        }
    }

    /// The consecutive failures, and the remaining ejection time in milliseconds.
    pub(crate) fn shown(&self, now: u64) -> (u32, u64) {
        (self.failures.load(Ordering::Relaxed), self.until.load(Ordering::Relaxed).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ejection_doubles_and_one_trial_at_a_time_ends_it() {
        let health = Health::default();
        assert_eq!(health.standing(1), Standing::Healthy);
        assert!(health.failed(900, 1_000));
        assert_eq!((health.standing(1_999), health.standing(2_000)), (Standing::Ejected, Standing::HalfOpen));
        assert!(!health.claim_trial(1_999));
        assert!(health.claim_trial(2_000));
        assert!(!health.claim_trial(2_000), "the trial is taken");
        assert_eq!(health.standing(2_001), Standing::Ejected);
        assert!(!health.failed(2_000, 2_100));
        assert_eq!(health.shown(2_100), (2, 2_000));
        assert!(health.claim_trial(4_100));
        health.served();
        assert_eq!((health.standing(4_101), health.shown(4_101)), (Standing::Healthy, (0, 0)));
    }

    #[test]
    fn connections_that_fail_together_eject_once() {
        let health = Health::default();
        let failed: Vec<bool> = (0..12).map(|n| health.failed(900 + n, 1_000 + n)).collect();
        assert_eq!((failed[0], failed[1..].contains(&true)), (true, false));
        assert_eq!(health.shown(1_000), (1, 1_000));
        // A fallback attempt during the ejection does not extend it either.
        health.failed(1_500, 1_600);
        assert_eq!(health.shown(1_000), (1, 1_000));
    }

    #[test]
    fn the_pause_has_a_ceiling() {
        let health = Health::default();
        for time in (0..100).map(|n| n * LONGEST_MS) {
            health.failed(time, time);
            assert!(health.shown(time).1 <= LONGEST_MS);
        }
        assert_eq!(health.shown(99 * LONGEST_MS), (100, LONGEST_MS));
    }
}
