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
/// A rate of rejections counts as higher than the usual one from this difference on, plus two standard deviations.
const MIN_EXCESS_REJECTIONS: f64 = 0.03;
/// For how many outcomes a standby gets no retry after a rejection that counted as a failure.
const REJECTION_MEMORY: u8 = 8;

/// The kinds of outcome that the usual pods have had lately. Each number counts down.
#[derive(Debug, Default)]
pub(crate) struct UsualOutcomes {
    overload: u8,
    timeout: u8,
    refusal: u8,
}

impl UsualOutcomes {
    pub(crate) fn record(&mut self, outcome: Outcome) {
        let next = |memory: u8, is_seen| if is_seen { USUAL_MEMORY } else { memory.saturating_sub(1) };
        self.overload = next(self.overload, outcome == Outcome::Overload);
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
}

impl StandbyState {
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
        match outcome {
            Outcome::Overload if usual.overload == 0 => self.pacer.record_refusal(now),
            Outcome::Timeout | Outcome::Cancelled
                if usual.timeout == 0 || earlier_failures >= OVERLOAD_FAILURES =>
            {
                self.pacer.record_timeout(began_ms, now);
            }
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
