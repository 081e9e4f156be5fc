//! Whether a locality is far slower than its own past.
//!
//! A queue or a slow application delays every request, while long polls and expensive requests delay only some. So a locality is
//! slow only after a run of slow responses that is too long to be chance. The evidence is the run's negative log-probability.

use crate::observation::Latency;

/// A response is slow if it takes this many times the usual latency, plus the margin and the network.
const SLOW_FACTOR: f64 = 3.0;
const SLOW_MARGIN_MS: f64 = 20.0;
/// Under a limit, the threshold falls to the limit's target: this part of it. A standby's is lower, so that its own callers stay.
const TARGET: f64 = 0.8;
const STANDBY_TARGET: f64 = 0.65;
/// The evidence from which slowness is likely, and from which it is clear.
const LIKELY_EVIDENCE: f64 = 3.0;
const CLEAR_EVIDENCE: f64 = 7.5;
/// Most queues are gone after this time.
const LASTING_MS: u64 = 2_000;
/// The time constant with which the usual latency follows the responses, and the most that one response moves it upwards.
const USUAL_PERIOD_MS: f64 = 120_000.0;
const MAX_USUAL_STEP: f64 = 0.05;
/// The lowest share of slow responses that a healthy service is assumed to have.
const MIN_SLOW_RATE: f64 = 0.02;
/// The number of responses over which that share is averaged.
const SLOW_RATE_WINDOW: f64 = 300.0;
/// The part of the difference by which a slower response raises the latency of a run.
const SLOW_RISE: f64 = 0.05;
/// With fewer responses, that share is overestimated.
const FEW_RESPONSES: f64 = 100.0;
/// A standby's response is as rare as the lowest share, if it takes this many times the recent peak of the usual pods.
const PEAK_FACTOR: f64 = 1.3;
const PEAK_DECAY: f64 = 0.99;

/// The latency of a healthy service. It depends on the caller's requests, so all localities of a port share it.
#[derive(Debug, Default)]
pub(crate) struct PortLatency {
    slow: f64,
    responses: f64,
    /// The requests that were open at the last response that was not slow. They count as slow, because long polls end late.
    pending: f64,
    /// Those of the usual pods.
    usual_ms: f64,
    peak_ms: f64,
}

impl PortLatency {
    pub(crate) fn slow_rate(&self) -> f64 {
        ((self.slow + self.pending + 0.5) / (self.responses + self.pending + 1.0)).max(MIN_SLOW_RATE)
    }

    /// Records a response that is not slow, after `run` slow ones.
    fn record(&mut self, run: u32, pending: usize) {
        let kept = (SLOW_RATE_WINDOW / (self.responses + 1.0)).min(1.0);
        // Arithmetic on subnormal numbers is slow.
        self.slow = if self.slow < 1e-9 { 0.0 } else { self.slow * kept } + f64::from(run);
        self.responses = self.responses * kept + f64::from(run) + 1.0;
        self.pending = pending as f64;
    }
}

/// A successful response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LatencySample {
    pub(crate) latency: Latency,
    pub(crate) is_standby: bool,
    /// The port's requests in flight, with this one.
    pub(crate) in_flight: usize,
    pub(crate) now: u64,
}

/// What the locality's limit means for a sample.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LimitState {
    pub(crate) is_limited: bool,
    pub(crate) is_cold: bool,
    /// Whether the latency may become the usual one. One that a limit holds up must not.
    pub(crate) is_normal: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Slowness {
    /// The latency of the healthy locality, without the network.
    usual_ms: f64,
    responses: u32,
    updated_ms: u64,
    /// The slow responses in a row, when the first one came, and how many of the last ones exceeded the peak.
    run: u32,
    run_began_ms: u64,
    peak_run: u32,
    /// When the request of the last response that was not slow began, and the slow responses since then that began earlier.
    fast_began_ms: f64,
    overtaken: u32,
    /// The threshold at that response.
    pub(crate) threshold_ms: f64,
    /// The latency of the fastest recent responses in the run.
    pub(crate) slow_ms: f64,
    pub(crate) is_slow: bool,
}

impl Slowness {
    /// Returns the latency above which the response counted as slow.
    pub(crate) fn record(&mut self, sample: LatencySample, limit: LimitState, port: &mut PortLatency) -> f64 {
        let threshold_ms = self.threshold_ms(sample, limit.is_limited, port);
        self.record_usual(sample, limit.is_normal);
        if !sample.is_standby {
            port.usual_ms = self.usual_ms;
            if !self.is_slow {
                port.peak_ms = (port.peak_ms * PEAK_DECAY).max(sample.latency.total_ms);
            }
        }
        let began_ms = sample.now as f64 - sample.latency.total_ms;
        if sample.latency.total_ms > threshold_ms {
            // If a later request was answered fast, this one has not waited in a queue.
            if began_ms >= self.fast_began_ms {
                self.record_slow(sample, limit, port);
            } else {
                self.overtaken = self.overtaken.saturating_add(1);
            }
        } else {
            (self.fast_began_ms, self.threshold_ms) = (began_ms, threshold_ms);
            if limit.is_normal {
                port.record(self.run.saturating_add(self.overtaken), sample.in_flight - 1);
            }
            (self.run, self.overtaken, self.peak_run, self.is_slow) = (0, 0, 0, false);
        }
        threshold_ms
    }

    fn threshold_ms(&self, sample: LatencySample, is_limited: bool, port: &PortLatency) -> f64 {
        // A standby has answered few requests, so the usual pods may correct its latency upwards.
        let (usual_ms, target) = match sample.is_standby {
            _ if self.responses == 0 => return f64::INFINITY,
            true => (port.usual_ms.clamp(self.usual_ms, 2.0 * self.usual_ms), STANDBY_TARGET),
            false => (self.usual_ms, TARGET),
        };
        (SLOW_FACTOR * usual_ms + SLOW_MARGIN_MS) * if is_limited { target } else { 1.0 }
            + sample.latency.network_ms()
    }

    /// The usual latency falls quickly at first, so that a caller that starts with a queue does not take that for normal.
    fn record_usual(&mut self, LatencySample { latency, now, .. }: LatencySample, may_rise: bool) {
        let latency_ms = (latency.total_ms - latency.round_trip_ms).max(0.0);
        let pause_ms = now.saturating_sub(std::mem::replace(&mut self.updated_ms, now)) as f64;
        let step = (pause_ms / USUAL_PERIOD_MS).min(MAX_USUAL_STEP);
        let difference = (latency_ms - self.usual_ms).min(self.usual_ms + 1.0);
        self.responses = self.responses.saturating_add(1);
        match self.responses {
            1 => self.usual_ms = latency_ms,
            count if difference < 0.0 => self.usual_ms += difference * step.max(0.5 / f64::from(count)),
            _ if may_rise => self.usual_ms += difference * step,
            _ => {}
        }
    }

    fn record_slow(&mut self, sample: LatencySample, limit: LimitState, port: &PortLatency) {
        let LatencySample { latency, is_standby, now, .. } = sample;
        if self.run == 0 {
            (self.run_began_ms, self.slow_ms) = (now, latency.total_ms);
        }
        self.run = self.run.saturating_add(1);
        self.slow_ms = latency.total_ms.min(self.slow_ms + (latency.total_ms - self.slow_ms) * SLOW_RISE);
        let exceeds_peak =
            port.peak_ms > 0.0 && latency.total_ms > PEAK_FACTOR * port.peak_ms + latency.network_ms();
        self.peak_run = if is_standby && exceeds_peak { self.peak_run.saturating_add(1) } else { 0 };
        let evidence_of = |run: u32, rate: f64| -f64::from(run) * rate.ln();
        let evidence = evidence_of(self.run, port.slow_rate()).max(evidence_of(self.peak_run, MIN_SLOW_RATE));
        let (is_likely, is_clear) = (evidence >= LIKELY_EVIDENCE, evidence >= CLEAR_EVIDENCE);
        let has_lasted = now >= self.run_began_ms + LASTING_MS;
        self.is_slow = if limit.is_limited {
            is_likely
        } else if is_standby || limit.is_cold {
            // These may get many times what they can serve, so their queue grows fast.
            is_clear || is_likely && (has_lasted || port.responses < FEW_RESPONSES)
        } else {
            is_clear && has_lasted
        };
    }
}
