//! Passive ejection: a place that failed is left alone for a while, 1 s at first and twice as long each time, 30 s at
//! most. Then one connection tries it; the others go on as if it were still ejected until that one knows.
//!
//! A connection that began before the last ejection was over says nothing new: it may have failed for the same reason, as a
//! dozen do that are under way when an application restarts.
//!
//! A silent endpoint gets no such trial: it stays ejected while [`reprobe`](super::reprobe) probes it.
//!
//! Lock-free. Entries are kept by the configuration, keyed (address, cluster, service, port).

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

const FIRST_MS: u64 = 1_000;
const LONGEST_MS: u64 = 30_000;
/// How long a trial may take before another connection may try.
const TRIAL_MS: u64 = 5_000;

/// How a place stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// Nothing is held against it.
    Healthy,
    /// It failed, and it is time to try again.
    HalfOpen,
    /// It failed a short time ago.
    Ejected,
}

/// What is remembered of one place.
#[derive(Debug, Default)]
pub(crate) struct Health {
    failures: AtomicU32,
    /// Ejected until then, or until the trial is known; 0 = healthy.
    until: AtomicU64,
    /// When the last ejection is over.
    over: AtomicU64,
    /// A background probe decides when the ejection ends.
    is_probing: AtomicBool,
}

impl Health {
    /// How it stands at a time.
    pub(crate) fn standing(&self, now: u64) -> Standing {
        match self.until.load(Ordering::Relaxed) {
            0 => Standing::Healthy,
            until if now < until || self.is_probing.load(Ordering::Relaxed) => Standing::Ejected,
            _ => Standing::HalfOpen,
        }
    }

    /// Claims the trial of a half-open place; false when another connection has it.
    pub(crate) fn claim_trial(&self, now: u64) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        until != 0
            && now >= until
            && self
                .until
                .compare_exchange(until, now + TRIAL_MS, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// A connection that began at a time failed now: true when this ejects a place that was healthy.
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

    /// The background probe has ended.
    pub(super) fn stop_probing(&self) {
        self.is_probing.store(false, Ordering::Relaxed);
    }

    /// Whether it is ejected because it did not answer.
    pub(crate) fn is_silent(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0 && self.is_probing.load(Ordering::Relaxed)
    }

    /// It served.
    pub(crate) fn served(&self) {
        // Almost always healthy already: no write to a line that every connection shares.
        if self.until.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
            self.over.store(0, Ordering::Relaxed);
            self.until.store(0, Ordering::Relaxed);
        }
    }

    /// Its failures in a row, and for how many more milliseconds it is ejected.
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
        // Nor does one that was tried for want of a better one.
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
