//! Outlier detection for one pod. A pod is ejected only if other pods do better.
//!
//! A pod whose last request failed gets only probes, until one succeeds. That takes many broken pods out at one failure each.

use crate::ejection::{Admission, Ejection};
use crate::failure_run::{FailureRun, KeySet};
use crate::peak_ewma::EndpointLoad;
use crate::port_stats::{PortStats, Sample, Tally};
use crate::rejection_run::RejectionRun;

/// This many failures in a row eject a pod, if the port has no transient failures.
const CONSECUTIVE_FAILURES: u32 = 3;
/// From this failure rate of the other pods, such a run may have been chance. One success then ends the ejection.
const NOISY_BASELINE: f64 = 0.05;
/// A failed pod gets probes after this long, even if no other pod has succeeded. A TCP protocol may have no answers.
const MAX_AVOIDANCE_MS: u64 = 30_000;
/// A user with affinity leaves a pod only after this many failures in a row.
const AFFINITY_FAILURES: u32 = 2;
/// An ejection by failure rate needs this many failures, and this log-likelihood ratio (G-test). Chance reaches that about once
/// in a million comparisons.
const MIN_FAILURES: u64 = 5;
const MIN_EVIDENCE: f64 = 12.0;

#[derive(Debug)]
pub(crate) struct PodState {
    pub(crate) load: EndpointLoad,
    pub(crate) run: FailureRun,
    pub(crate) rejections: RejectionRun,
    /// Whether the pod was more than a last resort when the port last changed.
    pub(crate) is_in_service: bool,
    pub(crate) ejection: Option<Ejection>,
    /// The port's sequence number at the pod's last success.
    pub(crate) last_success: u64,
    /// The port's number of successes at the pod's last failure.
    successes_at_failure: u64,
    failed_ms: u64,
    comparison: Option<Box<Comparison>>,
    /// Whether the ejection rests only on [`CONSECUTIVE_FAILURES`].
    is_ejection_provisional: bool,
}

/// Compares a pod with the others, from a failure until it no longer does worse.
#[derive(Debug, Default)]
struct Comparison {
    own: Tally,
    /// The part of the port's total that is not the other pods' since the start.
    offset: Tally,
    consecutive_failures: u32,
    /// The port's sequence number at the first failure.
    began: u64,
    keys: KeySet,
}

impl Comparison {
    fn others(&self, stats: &PortStats) -> Tally {
        let (total, offset) = (stats.total, self.offset);
        Tally { successes: total.successes - offset.successes, failures: total.failures - offset.failures }
    }

    /// Whether the pod fails so much more often than the others that an ejection would be worth it.
    fn is_worse(&self, stats: &PortStats) -> bool {
        let others = self.others(stats).failure_rate();
        self.own.failure_rate() > (1.5 * others + 0.05).min(others.midpoint(1.0))
    }

    fn is_outlier(&self, stats: &PortStats) -> bool {
        let (own, others) = (self.own, self.others(stats));
        own.failures >= MIN_FAILURES
            && self.is_worse(stats)
            && own.evidence_of_difference(others) >= MIN_EVIDENCE
    }
}

impl PodState {
    pub(crate) fn new(now: u64) -> Self {
        let (load, run) = (EndpointLoad::new(now), FailureRun::default());
        PodState {
            load,
            run,
            rejections: RejectionRun::default(),
            ejection: None,
            is_in_service: false,
            last_success: 0,
            successes_at_failure: 0,
            failed_ms: 0,
            comparison: None,
            is_ejection_provisional: false,
        }
    }

    /// Whether another pod has succeeded since this one failed. Failures without a success between them may share one cause.
    fn is_outdone(&self, stats: &PortStats) -> bool {
        stats.total.successes > self.successes_at_failure
    }

    pub(crate) fn admission(&self, stats: &PortStats, key: Option<u64>, roll: f64, now: u64) -> Admission {
        if let Some(ejection) = &self.ejection {
            return ejection.admission(stats, roll, now);
        }
        let is_failing = key.map_or(self.run.len > 0, |key| self.run.affects(key, AFFINITY_FAILURES));
        if !is_failing || stats.has_background_failures() {
            Admission::Admitted
        } else if stats.allows_probe(None)
            && (key.is_some() || self.is_outdone(stats) || now >= self.failed_ms + MAX_AVOIDANCE_MS)
        {
            Admission::Probe
        } else {
            Admission::Avoided
        }
    }

    /// The part of its normal traffic that the pod gets, if it is ejected or gets only probes.
    pub(crate) fn reduced_share(&self, stats: &PortStats, now: u64) -> Option<f64> {
        let is_avoided =
            self.run.len > 0 && self.is_outdone(stats) && stats.is_quiet() && !stats.has_keyed_traffic();
        // Rejections must not spill calls to a lower priority, whose policy may be laxer.
        let ejection = self.ejection.as_ref().filter(|ejection| !ejection.counts_rejections);
        ejection.map(|ejection| ejection.share(now)).or(is_avoided.then_some(0.0))
    }

    /// Whether panic mode prefers this pod, because it may only have had bad requests.
    pub(crate) fn may_be_healthy(&self) -> bool {
        self.ejection.is_none() && self.run.len < CONSECUTIVE_FAILURES
    }

    /// Records an outcome without comparing it with other pods.
    pub(crate) fn record(&mut self, sample: &Sample, stats: &mut PortStats) {
        let is_refuted = self.is_ejection_provisional
            && !sample.is_failure
            && stats.has_background_failures()
            && stats.baseline >= NOISY_BASELINE;
        self.ejection.take_if(|ejection| is_refuted || ejection.record(sample, stats));
        if sample.is_failure {
            self.run.push(sample.key);
            (self.successes_at_failure, self.failed_ms) = (stats.total.successes, sample.now);
        } else {
            (self.run, self.last_success) = (FailureRun::default(), stats.sequence);
            self.comparison.iter_mut().for_each(|comparison| comparison.consecutive_failures = 0);
        }
    }

    /// Compares a response's status with those of the other pods. Returns whether it ejects the pod.
    pub(crate) fn compare_rejections(&mut self, sample: &Sample, stats: &mut PortStats) -> bool {
        stats.rejections.record(sample.is_rejected);
        // With affinity, pods get different mixes of requests.
        let is_ejected = sample.key.is_none()
            && self.rejections.record(sample.is_rejected, &mut stats.responses, stats.rejections.value);
        if is_ejected {
            (self.ejection, self.is_ejection_provisional) =
                (Some(Ejection::for_rejections(stats, sample.now)), false);
            self.rejections = RejectionRun::default();
        }
        is_ejected
    }

    /// Compares an outcome with those of the other pods, before it is recorded. Returns whether it ejects the pod.
    pub(crate) fn compare(
        &mut self,
        sample: &Sample,
        stats: &mut PortStats,
        consecutive_errors: Option<u32>,
    ) -> bool {
        if !sample.is_failure {
            stats.record_success(sample.key, self.run.len);
            self.comparison.take_if(|comparison| {
                comparison.own.successes += 1;
                comparison.offset.successes += 1;
                comparison.offset.failures += u64::from(self.run.len);
                !comparison.is_worse(stats)
            });
            return false;
        }
        // With affinity, pods get different mixes of requests. Clients without a key avoid a failing pod, but cannot eject it for others.
        if self.run.len > 0 && !self.is_outdone(stats) || sample.key.is_none() && stats.has_keyed_traffic() {
            return false;
        }
        let comparison = self.comparison.get_or_insert_with(|| {
            Box::new(Comparison { offset: stats.total, began: stats.sequence, ..Comparison::default() })
        });
        // A user's further failures count only if another pod serves that user.
        let is_served_elsewhere = self.run.len > 0 && sample.key == stats.last_success_key;
        if !comparison.keys.insert(sample.key) && !is_served_elsewhere {
            return false;
        }
        // Clients also cancel long polls. So those that were open at the first failure count once, and only a rate ejects.
        if sample.is_cancelled && comparison.own.failures > 0 && sample.began < comparison.began {
            return false;
        }
        comparison.own.failures += 1;
        comparison.consecutive_failures += u32::from(!sample.is_cancelled);
        let is_ejected = match consecutive_errors {
            Some(limit) => comparison.consecutive_failures >= limit,
            None => {
                comparison.consecutive_failures >= CONSECUTIVE_FAILURES && stats.is_quiet()
                    || comparison.is_outlier(stats)
            }
        };
        if is_ejected {
            self.is_ejection_provisional = consecutive_errors.is_none() && !comparison.is_outlier(stats);
            (self.ejection, self.comparison) = (Some(Ejection::new(stats, sample.now)), None);
        }
        is_ejected
    }
}
