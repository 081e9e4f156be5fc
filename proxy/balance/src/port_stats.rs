//! What all pods of a port have in common: the baseline that each is compared with, and the budget for probes.
//!
//! A probe is a real request that goes to a failed pod or cluster, to learn whether it has recovered. A failure is transient if
//! the same pod succeeds afterwards. A bad path or user causes transient failures, and a broken pod does not.

use crate::rate::Rate;
use crate::slowness::PortLatency;
use crate::standby::UsualOutcomes;
use std::ops::Add;

/// A failed probe is paid for by this many attempts, so probes fail at most 0.5 % of the requests.
const PROBE_COST: i32 = 200;
const MAX_PROBE_BUDGET: i32 = 2 * PROBE_COST;
/// The extra budget that a second probe in a row at one target needs, so that other targets get their turn.
const PROBE_RESERVE: u64 = 40;
/// At a low rate, the budget grows with time instead: by one attempt in this period, which makes one probe in 30 s.
const BUDGET_PERIOD_MS: u64 = 150;
/// The most that one attempt earns in this way. So at any rate, at most one request in 20 is a failed probe.
const MAX_BUDGET_STEP: u64 = 10;
/// For this many outcomes after a transient failure, probes need no budget.
const FREE_PROBE_OUTCOMES: u64 = 50;
/// After this many outcomes without a transient failure, a few failures suffice to suspect broken pods.
const QUIET_OUTCOMES: u64 = 200;
/// The number of outcomes over which the baseline is averaged.
const BASELINE_WINDOW: f64 = 32.0;

/// Successes and failures.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) successes: u64,
    pub(crate) failures: u64,
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Tally { successes: self.successes + other.successes, failures: self.failures + other.failures }
    }
}

impl Tally {
    pub(crate) fn len(self) -> u64 {
        self.successes + self.failures
    }

    /// The log-likelihood ratio of two different failure rates against one (G-test).
    pub(crate) fn evidence_of_difference(self, other: Self) -> f64 {
        self.log_likelihood() + other.log_likelihood() - (self + other).log_likelihood()
    }

    pub(crate) fn failure_rate(self) -> f64 {
        self.failures as f64 / self.len().max(1) as f64
    }

    /// The log-likelihood of the tally at its own failure rate.
    fn log_likelihood(self) -> f64 {
        let total = self.len() as f64;
        let counts = [self.successes, self.failures].into_iter().filter(|count| *count > 0);
        counts.map(|count| count as f64 * (count as f64 / total).ln()).sum()
    }
}

/// One outcome that counts for or against its pod.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sample {
    pub(crate) is_failure: bool,
    /// Whether the failure is only a client that gave up.
    pub(crate) is_cancelled: bool,
    /// Whether the response blames the request, or is a refusal of the pod's sidecar.
    pub(crate) is_rejected: bool,
    pub(crate) key: Option<u64>,
    /// The value of [`PortStats::sequence`] when the attempt began.
    pub(crate) began: u64,
    pub(crate) duration_ms: u64,
    pub(crate) now: u64,
}

impl Sample {
    /// Updates an EWMA of the failure rate.
    pub(crate) fn average(&self, rate: &mut f64, window: f64) {
        let next = *rate + (f64::from(self.is_failure) - *rate) / window;
        // Arithmetic on subnormal numbers is slow.
        *rate = if next < 1e-9 { 0.0 } else { next };
    }
}

#[derive(Debug, Default)]
pub(crate) struct PortStats {
    /// The number of outcomes so far. It orders events at any request rate.
    pub(crate) sequence: u64,
    pub(crate) in_flight: usize,
    /// The successes and the transient failures of the pods that are in use.
    pub(crate) total: Tally,
    /// The affinity key of the last of these successes.
    pub(crate) last_success_key: Option<u64>,
    /// The recent failure rate of the pods that are in use.
    pub(crate) baseline: f64,
    /// The accepted and the rejected requests at the caller's usual pods, and their recent rate.
    pub(crate) responses: Tally,
    pub(crate) rejections: Rate,
    pub(crate) usual_outcomes: UsualOutcomes,
    pub(crate) latency: PortLatency,
    /// Until when results are counted for the agent.
    pub(crate) reports_until_ms: u64,
    /// The number of probes so far.
    pub(crate) probes: u64,
    /// The sequence numbers of the last attempt with an affinity key, and of the last transient failure.
    last_keyed: Option<u64>,
    last_transient: Option<u64>,
    spent_budget: i32,
    pub(crate) last_attempt_ms: u64,
}

impl PortStats {
    pub(crate) fn begin_attempt(&mut self, has_key: bool, now: u64) {
        if has_key {
            self.last_keyed = Some(self.sequence);
        }
        let pause = now.saturating_sub(std::mem::replace(&mut self.last_attempt_ms, now));
        self.spend(-((pause / BUDGET_PERIOD_MS).clamp(1, MAX_BUDGET_STEP) as i32));
        self.in_flight += 1;
    }

    pub(crate) fn record_baseline(&mut self, sample: &Sample) {
        sample.average(&mut self.baseline, BASELINE_WINDOW);
    }

    /// Counts a success, which makes the pod's preceding `failures` transient.
    pub(crate) fn record_success(&mut self, key: Option<u64>, failures: u32) {
        self.total.successes += 1;
        self.last_success_key = key;
        if failures > 0 {
            self.total.failures += u64::from(failures);
            self.last_transient = Some(self.sequence);
        }
    }

    pub(crate) fn has_keyed_traffic(&self) -> bool {
        self.last_keyed.is_some_and(|at| self.sequence - at < QUIET_OUTCOMES)
    }

    pub(crate) fn is_quiet(&self) -> bool {
        !self.had_transient_within(QUIET_OUTCOMES)
    }

    fn had_transient_within(&self, outcomes: u64) -> bool {
        self.last_transient.is_some_and(|at| self.sequence - at < outcomes)
    }

    /// Whether healthy pods fail too, so that a single failure means nothing.
    pub(crate) fn has_background_failures(&self) -> bool {
        self.had_transient_within(FREE_PROBE_OUTCOMES)
    }

    /// `last_probe` is the number of the target's last probe. The older that is, the earlier the target gets the next one.
    pub(crate) fn allows_probe(&self, last_probe: Option<u64>) -> bool {
        let reserve = last_probe.map_or(0, |last| PROBE_RESERVE / (self.probes - last).max(1));
        self.spent_budget + PROBE_COST + reserve as i32 <= MAX_PROBE_BUDGET || self.has_background_failures()
    }

    pub(crate) fn charge_probe(&mut self) {
        self.spend(PROBE_COST);
    }

    pub(crate) fn refund_probe(&mut self) {
        self.spend(-PROBE_COST);
    }

    /// Delays the first probe after an ejection, which has just cost failed requests.
    pub(crate) fn record_ejection(&mut self) {
        self.spent_budget = MAX_PROBE_BUDGET;
    }

    fn spend(&mut self, cost: i32) {
        self.spent_budget = (self.spent_budget + cost).clamp(0, MAX_PROBE_BUDGET);
    }
}
