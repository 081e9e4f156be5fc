//! Judges the results at a standby by those at the usual pods. A result that the usual pods give too may be the request's fault.
//!
//! A standby is any locality behind the first priority that can be reached.

use crate::outcome::Outcome;
use crate::pacer::Pacer;
use crate::port_stats::{PortStats, Sample};
use crate::rate::Rate;

/// For how many outcomes at the usual pods each kind is remembered.
const USUAL_MEMORY: u8 = 200;
/// After this many failures in a row, a timeout is not the fault of its request.
const OVERLOAD_FAILURES: u32 = 6;
/// A failure that takes this long may be a timeout behind the called service.
const LATE_FAILURE_MS: u64 = 1_000;
/// A rate of rejections counts as higher than the usual one from this difference on, plus two standard deviations.
const MIN_EXCESS_REJECTIONS: f64 = 0.01;
/// For how many outcomes a standby gets no retry after a rejection that counted as a failure.
const REJECTION_MEMORY: u8 = 30;
/// The bounds of the score, and for how long a negative one lets later standbys come first.
const MIN_SCORE: f64 = -1.0;
const MAX_SCORE: f64 = 10.0;
const SCORE_TTL_MS: u64 = 60_000;

/// The kinds of outcome that the usual pods have had lately. Each number counts down.
#[derive(Debug, Default)]
pub(crate) struct UsualOutcomes {
    overload: u8,
    timeout: u8,
    refusal: u8,
}

impl UsualOutcomes {
    /// Pods that fail may call a standby themselves, and pass on its refusals. So those do not become usual during a fault.
    pub(crate) fn record(&mut self, outcome: Outcome, is_failing: bool) {
        let next = |memory: u8, is_seen| if is_seen { USUAL_MEMORY } else { memory.saturating_sub(1) };
        self.overload =
            next(self.overload, outcome == Outcome::Overload && (!is_failing || self.overload > 0));
        self.timeout = next(self.timeout, matches!(outcome, Outcome::Timeout | Outcome::Cancelled));
        self.refusal = next(self.refusal, outcome == Outcome::RefusedByMesh);
    }
}

#[derive(Debug, Default)]
pub(crate) struct StandbyState {
    pub(crate) pacer: Pacer,
    rejections: Rate,
    /// The part of a failure that earlier rejections have left over.
    excess: f64,
    rejection_memory: u8,
    /// How much faster the excess of slow localities was here, as in their own scores, and when the last request ended.
    score: f64,
    scored_ms: u64,
}

impl StandbyState {
    /// Whether the excess of a slow locality has lately gained nothing here.
    pub(crate) fn is_no_faster(&self, now: u64) -> bool {
        self.score < 0.0 && now < self.scored_ms + SCORE_TTL_MS
    }

    pub(crate) fn record_excess(&mut self, step: f64, now: u64) {
        (self.score, self.scored_ms) = ((self.score + step).clamp(MIN_SCORE, MAX_SCORE), now);
    }

    /// Whether a retry risks a rejection here, which nothing retries.
    pub(crate) fn rejects(&self) -> bool {
        self.rejection_memory > 0
    }

    /// Slows the caller down if the outcome shows that the standby gets too much.
    pub(crate) fn record_overload(
        &mut self,
        outcome: Outcome,
        earlier_failures: u32,
        usual: &UsualOutcomes,
        (began_ms, now): (u64, u64),
    ) {
        let is_run = earlier_failures >= OVERLOAD_FAILURES;
        match outcome {
            Outcome::Overload if usual.overload == 0 => self.pacer.record_refusal(now),
            Outcome::Success | Outcome::RefusedByMesh => {}
            Outcome::Timeout | Outcome::Cancelled if usual.timeout == 0 || is_run => {
                self.pacer.record_timeout(began_ms, now);
            }
            _ if is_run && now >= began_ms + LATE_FAILURE_MS => self.pacer.record_timeout(began_ms, now),
            _ => {}
        }
    }

    /// Whether the outcome counts as a failure. Rejections beyond the usual rate do.
    pub(crate) fn is_failure(&mut self, outcome: Outcome, sample: &Sample, stats: &PortStats) -> bool {
        let is_unusual_refusal = outcome == Outcome::RefusedByMesh && stats.usual_outcomes.refusal == 0;
        let is_excess = !sample.is_failure
            && (self.record_rejection(sample.is_rejected, stats.rejections.value) || is_unusual_refusal);
        self.rejection_memory =
            if is_excess { REJECTION_MEMORY } else { self.rejection_memory.saturating_sub(1) };
        sample.is_failure || is_excess
    }

    fn record_rejection(&mut self, is_rejected: bool, usual: f64) -> bool {
        self.rejections.record(is_rejected);
        let (rate, deviation) =
            (self.rejections.value, (usual * (1.0 - usual) / f64::from(self.rejections.events)).sqrt());
        if !is_rejected || rate <= usual + MIN_EXCESS_REJECTIONS + 2.0 * deviation {
            return false;
        }
        // So many of the rejections count that the failure rate is the share of the right answers that is missing.
        self.excess += (rate - usual) / ((1.0 - usual) * rate);
        let is_failure = self.excess >= 0.5;
        self.excess -= f64::from(is_failure);
        is_failure
    }
}
