//! An ejected pod or locality, and its way back: probes with a backoff, and then a slow start.
//!
//! The slow start advances only while requests do about as well as at the pods in use. So a cluster that fails a part of its
//! requests stays ejected beside a healthy standby, and shares the traffic with one that sheds load.

use crate::peak_ewma::{MIN_SLOW_START_SHARE, SLOW_START_PERIOD_MS};
use crate::port_stats::{PortStats, Sample};

const INITIAL_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 30_000;
/// The score is a log-likelihood ratio: of the baseline's failure rate, against failing this share of the other requests too.
const EXCESS_FAILURE_RATE: f64 = 0.3;
/// The lowest baseline that the score assumes. One failure then outweighs 22 successes.
const MIN_BASELINE: f64 = 0.000_1;
/// The score for the full share of the traffic: 28 successes. The ejection ends at twice this score.
const FULL_SHARE_SCORE: f64 = 10.0;

/// Whether a pod or a locality may get a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    /// It may, and the request is charged to the budget for probes.
    Probe,
    Avoided,
}

#[derive(Debug)]
pub(crate) struct Ejection {
    /// The port's sequence number at the ejection. Attempts that began before it are ignored.
    since: u64,
    backoff_ms: u64,
    next_probe_ms: u64,
    /// The number of the last probe among those of the port.
    last_probe: Option<u64>,
    /// The evidence of a recovery. It is above 0 during the slow start.
    score: f64,
    slow_start_ms: u64,
    /// How long the last failure took. The slow start waits that long, because requests that hang end after those that succeed.
    failure_delay_ms: u64,
    /// Whether rejections count as failures.
    pub(crate) counts_rejections: bool,
    /// When the slow start begins without a probe, because advice has expired or tells of a recovery.
    pub(crate) expires_ms: Option<u64>,
}

impl Ejection {
    pub(crate) fn new(stats: &mut PortStats, now: u64) -> Self {
        stats.record_ejection();
        let (backoff_ms, next_probe_ms) = (INITIAL_BACKOFF_MS, now + INITIAL_BACKOFF_MS);
        Ejection {
            since: stats.sequence,
            backoff_ms,
            next_probe_ms,
            last_probe: None,
            score: 0.0,
            slow_start_ms: now,
            failure_delay_ms: 0,
            counts_rejections: false,
            expires_ms: None,
        }
    }

    pub(crate) fn for_rejections(stats: &mut PortStats, now: u64) -> Self {
        Ejection { counts_rejections: true, ..Ejection::new(stats, now) }
    }

    /// Whether the caller's own failures stand behind the ejection, and nothing points to a recovery.
    pub(crate) fn is_confirmed(&self, now: u64) -> bool {
        self.expires_ms.is_none() && self.share(now) == 0.0
    }

    /// Whether the slow start after expired advice is over, without a result of the caller's own.
    pub(crate) fn has_expired(&self, now: u64) -> bool {
        self.expires_ms.is_some() && self.share(now) >= 1.0
    }

    /// Begins the slow start, because other callers succeed. A recent failure of this caller outweighs that.
    pub(crate) fn expire(&mut self, last_failure_ms: u64, now: u64) {
        if now >= last_failure_ms + MAX_BACKOFF_MS && self.score < FULL_SHARE_SCORE {
            self.expires_ms = Some(self.expires_ms.map_or(now, |at| at.min(now)));
        }
    }

    fn slow_start_progress(&self, now: u64) -> f64 {
        now.saturating_sub(self.slow_start_ms + self.failure_delay_ms) as f64 / SLOW_START_PERIOD_MS
    }

    /// The part of its normal traffic that the pod or locality gets.
    pub(crate) fn share(&self, now: u64) -> f64 {
        if let Some(since_ms) = self.expires_ms.and_then(|at| now.checked_sub(at)) {
            return (since_ms as f64 / SLOW_START_PERIOD_MS).clamp(MIN_SLOW_START_SHARE, 1.0);
        }
        if self.score == 0.0 {
            return 0.0;
        }
        (self.score / FULL_SHARE_SCORE).min(self.slow_start_progress(now)).clamp(MIN_SLOW_START_SHARE, 1.0)
    }

    /// `roll` is uniform between 0 and 1.
    pub(crate) fn admission(&self, stats: &PortStats, roll: f64, now: u64) -> Admission {
        if roll < self.share(now) {
            Admission::Admitted
        } else if now >= self.next_probe_ms && stats.allows_probe(self.last_probe) {
            Admission::Probe
        } else {
            Admission::Avoided
        }
    }

    pub(crate) fn begin_probe(&mut self, stats: &PortStats, now: u64) {
        self.last_probe = Some(stats.probes);
        self.backoff_ms = (2 * self.backoff_ms).min(MAX_BACKOFF_MS);
        self.next_probe_ms = now + self.backoff_ms;
    }

    /// Returns whether the ejection is over.
    pub(crate) fn record(&mut self, sample: &Sample, stats: &mut PortStats) -> bool {
        if sample.is_failure {
            self.failure_delay_ms = sample.duration_ms.min(MAX_BACKOFF_MS);
        }
        if sample.began < self.since {
            return false;
        }
        let is_failure = sample.is_failure || self.counts_rejections && sample.is_rejected;
        // The caller's own result replaces the advice.
        if let Some(expires_ms) = self.expires_ms.take().filter(|_| !is_failure) {
            (self.score, self.slow_start_ms) = (FULL_SHARE_SCORE, expires_ms.min(sample.now));
        }
        if !is_failure {
            if self.score == 0.0 {
                self.slow_start_ms = sample.now;
            }
            self.score = (self.score - (1.0 - EXCESS_FAILURE_RATE).ln()).min(2.0 * FULL_SHARE_SCORE);
            // With few affinity keys, the share may contain no request. Probes then keep the slow start going.
            self.next_probe_ms = sample.now + INITIAL_BACKOFF_MS;
        } else if self.score > 0.0 {
            let baseline =
                if sample.is_failure { stats.baseline } else { stats.rejections.value }.max(MIN_BASELINE);
            self.score = (self.score - (EXCESS_FAILURE_RATE * (1.0 - baseline) / baseline).ln_1p()).max(0.0);
            self.next_probe_ms = sample.now + self.backoff_ms;
            stats.charge_probe();
        }
        self.score >= 2.0 * FULL_SHARE_SCORE && self.slow_start_progress(sample.now) >= 1.0
    }
}
