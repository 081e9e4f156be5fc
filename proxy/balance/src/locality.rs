//! Outlier detection for a locality: the pods of one cluster that have one priority.
//!
//! While a locality fails, a random trial share of its requests goes to another one. If the requests themselves cause the failures,
//! their outcomes do not depend on that draw, in whatever order they come. The evidence is the log-likelihood ratio against this.
//! Chance raises it by x with a probability of at most exp(-x).

use crate::ejection::{Admission, Ejection};
use crate::failure_run::FailureRun;
use crate::pod::PodState;
use crate::port_stats::{PortStats, Sample};

/// The number of outcomes over which failure rates are averaged.
const WINDOW: u32 = 16;
/// A trial begins at this failure rate, which three failures in a row reach, and ends at the second.
const TRIAL_START_RATE: f64 = 0.17;
const TRIAL_END_RATE: f64 = 0.04;
/// The trial share follows the evidence between these bounds. It is also at most twice the failure rate.
const MIN_TRIAL_SHARE: f64 = 0.05;
const MAX_TRIAL_SHARE: f64 = 0.8;
/// An ejection needs this evidence, and this many successful trial requests since the evidence was last negative.
const EJECTION_EVIDENCE: f64 = 8.0;
const MIN_TRIAL_SUCCESSES: u32 = 5;
/// The evidence rests here while all localities fail alike.
const MIN_EVIDENCE: f64 = -10.0;
/// How much negative evidence each outcome outside a trial takes back.
const EVIDENCE_DECAY: f64 = 0.005;
/// The trial requests in flight at one locality: the first number, and one more for each success in a row.
const MIN_TRIAL_CONCURRENCY: u32 = 2;
const MAX_TRIAL_CONCURRENCY: u32 = 16;
/// A trial request counts against that limit for this long, so that open streams cannot stop a trial.
const TRIAL_REQUEST_TTL_MS: u64 = 2_000;
/// The same if the failures are cancellations, which may only be long polls.
const LONG_POLL_TTL_MS: u64 = 20_000;
/// After this many failures in a row, a trial includes users with affinity, and may use an ejected locality.
const OUTAGE_FAILURES: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct LocalityState {
    pub(crate) run: FailureRun,
    pub(crate) ejection: Option<Ejection>,
    /// When each request in flight began that another locality's trial sent here.
    trial_requests: Vec<u64>,
    is_last_failure_cancelled: bool,
    consecutive_successes: u32,
    failure_rate: f64,
    evidence: f64,
    trial: Option<Trial>,
}

#[derive(Debug, Default)]
struct Trial {
    /// The port's sequence number at the start.
    began: u64,
    /// All failures at the own locality during the trial.
    own_failures: FailureRun,
    /// These three describe the requests that were sent to another locality.
    samples: u32,
    successes: u32,
    failure_rate: f64,
}

/// The random draw of one request in a trial.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrialDraw {
    pub(crate) share: f64,
    /// Whether the request went to the other locality.
    pub(crate) is_diverted: bool,
}

impl LocalityState {
    pub(crate) fn admission(&self, stats: &PortStats, roll: f64, now: u64) -> Admission {
        self.ejection.as_ref().map_or(Admission::Admitted, |ejection| ejection.admission(stats, roll, now))
    }

    /// The probability with which a request for this pod goes to another locality; `None` if it is in no trial.
    ///
    /// A user with affinity takes part only if the own pod may be broken. A session would be lost, so its pod must have failed.
    pub(crate) fn trial_share(
        &self,
        stats: &PortStats,
        pod: &PodState,
        key: Option<u64>,
        has_session: bool,
    ) -> Option<f64> {
        let trial = self.trial.as_ref()?;
        let may_be_broken = pod.run.len > 0 || !has_session && pod.last_success < trial.began;
        let has_broken_pods = trial.own_failures.users >= OUTAGE_FAILURES && stats.is_quiet();
        let takes_part = key
            .is_none_or(|key| may_be_broken && (has_broken_pods || self.run.affects(key, OUTAGE_FAILURES)));
        takes_part.then(|| {
            (1.0 / (1.0 + (-self.evidence).exp()))
                .min(2.0 * self.failure_rate)
                .clamp(MIN_TRIAL_SHARE, MAX_TRIAL_SHARE)
        })
    }

    /// Whether this locality takes a trial request of a failing one.
    pub(crate) fn takes_trial_request(&mut self, failing: &Self, now: u64) -> bool {
        let ttl = if failing.is_last_failure_cancelled { LONG_POLL_TTL_MS } else { TRIAL_REQUEST_TTL_MS };
        self.trial_requests.retain(|began| now < began + ttl);
        (self.trial_requests.len() as u32) < MIN_TRIAL_CONCURRENCY + self.consecutive_successes
            && (self.ejection.is_none() || failing.run.len >= OUTAGE_FAILURES)
    }

    pub(crate) fn begin_trial_request(&mut self, now: u64) {
        self.trial_requests.push(now);
    }

    pub(crate) fn end_trial_request(&mut self, began_ms: u64) {
        if let Some(at) = self.trial_requests.iter().position(|began| *began == began_ms) {
            self.trial_requests.swap_remove(at);
        }
    }

    /// Records the outcome of a request at this locality. A standby that fails a trial request is on trial itself when it gets traffic.
    pub(crate) fn record(&mut self, sample: &Sample, stats: &mut PortStats, is_diverted: bool) {
        if sample.is_failure {
            self.run.push(sample.key);
            self.trial.iter_mut().for_each(|trial| trial.own_failures.push(sample.key));
            (self.consecutive_successes, self.is_last_failure_cancelled) = (0, sample.is_cancelled);
        } else {
            self.run = FailureRun::default();
            self.consecutive_successes =
                (self.consecutive_successes + 1).min(MAX_TRIAL_CONCURRENCY - MIN_TRIAL_CONCURRENCY);
        }
        sample.average(&mut self.failure_rate, if is_diverted { 2.0 } else { WINDOW.into() });
        if self.ejection.is_some() {
            self.ejection.take_if(|ejection| ejection.record(sample, stats));
        } else if self.failure_rate >= TRIAL_START_RATE {
            self.trial.get_or_insert_with(|| Trial { began: stats.sequence, ..Trial::default() });
        } else if self.failure_rate < TRIAL_END_RATE {
            (self.trial, self.evidence) = (None, (self.evidence + EVIDENCE_DECAY).min(0.0));
        }
    }

    /// Records the outcome of a request in this locality's trial. Returns whether it ejects the locality.
    pub(crate) fn record_trial(&mut self, draw: TrialDraw, sample: &Sample, stats: &mut PortStats) -> bool {
        let Some(trial) = &mut self.trial else { return false };
        // The hypothesis is that the other locality has at most a quarter of the failures, or thrice the successes.
        let by_run = if self.run.len < 3 { 0.0 } else { 1.0 - 0.5 / f64::from(self.run.len) };
        let here = self.failure_rate.max(by_run).clamp(0.1, 0.98);
        let max_there = (here / 4.0).max(1.0 - 3.0 * (1.0 - here));
        let there = trial.failure_rate.clamp(here / 20.0, max_there);
        let [here, there] = [here, there].map(|rate| if sample.is_failure { rate } else { 1.0 - rate });
        let anywhere = draw.share * there + (1.0 - draw.share) * here;
        self.evidence += (if draw.is_diverted { there } else { here } / anywhere).ln();
        if draw.is_diverted {
            // If nearly all requests fail at both, the ratio hardly moves. The trial share must still fall.
            self.evidence -= f64::from(sample.is_failure && trial.failure_rate > max_there);
            trial.samples = (trial.samples + 1).min(WINDOW);
            trial.successes = trial.successes.saturating_add((!sample.is_failure).into());
            sample.average(&mut trial.failure_rate, trial.samples.into());
        }
        self.evidence = self.evidence.clamp(MIN_EVIDENCE, EJECTION_EVIDENCE);
        if self.evidence < 0.0 {
            trial.successes = 0;
        }
        let is_ejected = self.evidence >= EJECTION_EVIDENCE && trial.successes >= MIN_TRIAL_SUCCESSES;
        if is_ejected {
            stats.baseline = trial.failure_rate;
            (self.ejection, self.trial, self.evidence) = (Some(Ejection::new(stats, sample.now)), None, 0.0);
        }
        is_ejected
    }
}
