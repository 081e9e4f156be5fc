//! The trial of a failing locality: a random share of its requests goes to another one.
//!
//! If the requests themselves cause the failures, their outcomes do not depend on that draw, in whatever order they come. The evidence
//! is the log-likelihood ratio against this. Chance raises it by x with a probability of at most exp(-x).

use crate::failure_run::FailureRun;
use crate::port_stats::Sample;

/// The number of outcomes over which failure rates are averaged.
pub(crate) const WINDOW: u32 = 16;
/// The share follows the evidence between these bounds.
const MIN_SHARE: f64 = 0.008;
const MAX_SHARE: f64 = 0.8;
/// This many failures in a row may be the start of an outage.
const SUSPECT_FAILURES: u32 = 3;
/// Without them, the share grows only with the failure rate beyond this one. So mild failures do not make it swing.
const MILD_FAILURE_RATE: f64 = 0.15;
/// An ejection needs this evidence, and this many successful trial requests since the evidence was last negative.
const EJECTION_EVIDENCE: f64 = 8.0;
const MIN_SUCCESSES: u32 = 5;
/// The evidence rests here while all localities fail alike.
const MIN_EVIDENCE: f64 = -10.0;
/// How much negative evidence each outcome outside a trial takes back.
const EVIDENCE_DECAY: f64 = 0.005;

/// The random draw of one request in a trial.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrialDraw {
    pub(crate) share: f64,
    /// Whether the request went to the other locality.
    pub(crate) is_diverted: bool,
}

/// The recent failures of the locality that is on trial.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnFailures {
    pub(crate) rate: f64,
    pub(crate) run: u32,
}

impl OwnFailures {
    /// The failure rate. A run says more than the average, which lags.
    pub(crate) fn estimate(self) -> f64 {
        let by_run = if self.run < SUSPECT_FAILURES { 0.0 } else { 1.0 - 0.5 / f64::from(self.run) };
        self.rate.max(by_run).clamp(0.1, 0.98)
    }

    /// How many failures a request saves by going elsewhere.
    pub(crate) fn saved(self) -> f64 {
        if self.run >= SUSPECT_FAILURES { 1.0 } else { self.estimate() }
    }
}

/// The evidence that another locality is better. Negative evidence outlasts a trial.
#[derive(Debug, Default)]
pub(crate) struct Evidence(f64);

impl Evidence {
    pub(crate) fn decay(&mut self) {
        self.0 = (self.0 + EVIDENCE_DECAY).min(0.0);
    }

    /// The probability with which a request goes to another locality.
    pub(crate) fn share(&self, own: OwnFailures) -> f64 {
        let most =
            if own.run >= SUSPECT_FAILURES { 2.0 * own.rate } else { 3.0 * (own.rate - MILD_FAILURE_RATE) };
        (1.0 / (1.0 + (-self.0).exp())).min(most).clamp(MIN_SHARE, MAX_SHARE)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Trial {
    /// The port's sequence number at the start.
    pub(crate) began: u64,
    /// All failures at the own locality during the trial.
    pub(crate) own_failures: FailureRun,
    /// These three describe the requests that were sent to another locality.
    samples: u32,
    successes: u32,
    pub(crate) failure_rate: f64,
}

impl Trial {
    pub(crate) fn new(began: u64) -> Self {
        Trial { began, ..Trial::default() }
    }

    /// Records the outcome of a request in the trial. Returns whether the other locality has proved better.
    pub(crate) fn record(
        &mut self,
        draw: TrialDraw,
        sample: &Sample,
        own: OwnFailures,
        evidence: &mut Evidence,
    ) -> bool {
        // The hypothesis is that the other locality has at most a quarter of the failures, or thrice the successes.
        let (here, Evidence(evidence)) = (own.estimate(), evidence);
        let max_there = (here / 4.0).max(1.0 - 3.0 * (1.0 - here));
        let there = self.failure_rate.clamp(here / 20.0, max_there);
        let [here, there] = [here, there].map(|rate| if sample.is_failure { rate } else { 1.0 - rate });
        let anywhere = draw.share * there + (1.0 - draw.share) * here;
        *evidence += (if draw.is_diverted { there } else { here } / anywhere).ln();
        if draw.is_diverted {
            // If nearly all requests fail at both, the ratio hardly moves. The trial share must still fall.
            *evidence -= f64::from(sample.is_failure && self.failure_rate > max_there);
            self.samples = (self.samples + 1).min(WINDOW);
            self.successes = self.successes.saturating_add((!sample.is_failure).into());
            sample.average(&mut self.failure_rate, self.samples.into());
        }
        *evidence = evidence.clamp(MIN_EVIDENCE, EJECTION_EVIDENCE);
        if *evidence < 0.0 {
            self.successes = 0;
        }
        *evidence >= EJECTION_EVIDENCE && self.successes >= MIN_SUCCESSES
    }
}
