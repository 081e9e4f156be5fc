//! The adaptive concurrency limit of a slow locality, and the slow start of a cold one. The excess goes to another locality.
//!
//! A usual locality has no limit until it is [slow](crate::slowness). From then on, a response that took twice the target latency at
//! a concurrency of eight moves the limit towards four, and a fast one raises it. A limit below one is the probability with which an
//! idle caller may send. So the same rule holds for one busy caller and for many quiet ones.
//!
//! A standby has an initial limit from its first request on. Otherwise a burst would fill its queue before any response is slow.

use crate::peak_ewma::{MIN_SLOW_START_SHARE, SLOW_START_PERIOD_MS};
use crate::port_stats::PortStats;
use crate::slowness::{LatencySample, LimitState, PortLatency, Slowness};
use std::collections::VecDeque;

/// A locality counts as cold for this long after the beginning of its slow start.
const COLD_PERIOD_MS: u64 = 30_000;
/// The requests that remain at the lowest limit show when the locality has recovered.
const MIN_LIMIT: f64 = 0.05;
/// A response moves the limit towards its concurrency times the target over its latency. That ratio has these bounds.
const MIN_RATIO: f64 = 0.1;
const MAX_RATIO: f64 = 2.0;
/// The callers of a standby share its queue, and would all overshoot together. So once it has been slow, its limit grows by at most
/// this much for each round of requests, and a response lowers it to no less than this share.
const STANDBY_INCREASE: f64 = 0.1;
const STANDBY_DECREASE: f64 = 0.9;
/// A limit ends after this long without slowness, if it has grown above one.
const LIMIT_TTL_MS: u64 = 20_000;
const STANDBY_LIMIT_TTL_MS: u64 = 300_000;
/// A request counts against the limit for at most this long, so that long polls and streams cannot use it up.
const REQUEST_TTL_MS: u64 = 6_000;
/// The initial limit of a standby that has had no request for the idle period.
const INITIAL_LIMIT: f64 = 4.0;
const STANDBY_IDLE_MS: u64 = 60_000;
/// A request counts against it for this long. Streams give no latency, so a full limit also doubles after this time without one.
const INITIAL_TTL_MS: u64 = 3_000;
/// The share of the excess that may leave at first. It doubles with each response that is faster elsewhere, and falls with each slower one.
const FIRST_EXCESS_SHARE: f64 = 0.1;
/// The bounds of the exponent, which is called the score.
const MIN_SCORE: f64 = -10.0;
const MAX_SCORE: f64 = 12.0;
/// A negative score loses one point in this time.
const SCORE_PERIOD_MS: f64 = 60_000.0;
/// Another locality is faster if its latency is this many times lower.
const FASTER_FACTOR: f64 = 1.5;
/// The number of responses over which that latency is averaged.
const ELSEWHERE_WINDOW: f64 = 8.0;

#[derive(Debug)]
struct Limit {
    concurrency: f64,
    /// When each request in flight began, oldest first.
    requests: VecDeque<u64>,
    /// When the locality was last slow.
    last_slow_ms: u64,
    /// When an initial limit last saw a latency, or doubled. `None` once the locality has been slow.
    initial_ms: Option<u64>,
}

impl Limit {
    fn new(concurrency: f64, initial_ms: Option<u64>, now: u64) -> Box<Self> {
        Box::new(Limit { concurrency, requests: VecDeque::new(), last_slow_ms: now, initial_ms })
    }

    fn in_flight(&self, now: u64) -> f64 {
        let ttl_ms = if self.initial_ms.is_some() { INITIAL_TTL_MS } else { REQUEST_TTL_MS };
        (self.requests.len() - self.requests.partition_point(|began| began + ttl_ms <= now)) as f64
    }
}

#[derive(Debug, Default)]
pub(crate) struct LoadLimit {
    slowness: Slowness,
    limit: Option<Box<Limit>>,
    /// The responses that were faster elsewhere, less those that were not, and when the last one came.
    score: f64,
    scored_ms: u64,
    /// The latency of the requests that went elsewhere.
    elsewhere_ms: f64,
    /// When the last of them began, if none has ended since. Until a place proves faster, they go one at a time.
    pub(crate) excess_began_ms: Option<u64>,
    slow_start_ms: Option<u64>,
    last_request_ms: Option<u64>,
}

impl LoadLimit {
    /// The other localities have had the traffic so far, so they need not prove that they are faster.
    pub(crate) fn begin_slow_start(&mut self, now: u64) {
        *self = LoadLimit { slow_start_ms: Some(now), score: MAX_SCORE, ..LoadLimit::default() };
    }

    pub(crate) fn is_cold(&self) -> bool {
        self.slow_start_ms.is_some()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.limit.is_some() || self.is_cold()
    }

    /// The probability with which the limit admits the next request.
    pub(crate) fn admitted_share(&self, now: u64) -> f64 {
        self.limit.as_ref().map_or(1.0, |limit| (limit.concurrency - limit.in_flight(now)).clamp(0.0, 1.0))
    }

    pub(crate) fn slow_start_share(&self, now: u64) -> f64 {
        let progress = |start: u64| now.saturating_sub(start) as f64 / SLOW_START_PERIOD_MS;
        self.slow_start_ms.map_or(1.0, |start| progress(start).clamp(MIN_SLOW_START_SHARE, 1.0))
    }

    /// The probability with which the locality keeps a request of its own callers. They leave only for a faster place.
    pub(crate) fn kept_share(&self, now: u64) -> f64 {
        let waits =
            self.score <= 0.0 && self.excess_began_ms.is_some_and(|began| now < began + REQUEST_TTL_MS);
        let may_leave = if waits { 0.0 } else { (FIRST_EXCESS_SHARE * self.score(now).exp2()).min(1.0) };
        (1.0 - (1.0 - self.admitted_share(now)) * may_leave).min(self.slow_start_share(now))
    }

    fn score(&self, now: u64) -> f64 {
        (self.score + now.saturating_sub(self.scored_ms) as f64 / SCORE_PERIOD_MS).min(self.score.max(0.0))
    }

    /// Counts a request against the limit, if there is one. Returns its concurrency; it then needs [`LoadLimit::end`].
    pub(crate) fn begin(&mut self, is_standby: bool, now: u64) -> Option<f32> {
        let was_idle = self.last_request_ms.replace(now).is_none_or(|at| now > at + STANDBY_IDLE_MS);
        if is_standby && was_idle && self.limit.as_ref().is_none_or(|limit| limit.concurrency > INITIAL_LIMIT)
        {
            self.limit = Some(Limit::new(INITIAL_LIMIT, Some(now), now));
        }
        let limit = self.limit.as_mut()?;
        limit.requests.drain(..limit.requests.len() - limit.in_flight(now) as usize);
        limit.requests.push_back(now);
        if limit.requests.len() as f64 >= limit.concurrency
            && limit.initial_ms.is_some_and(|at| now >= at + INITIAL_TTL_MS)
        {
            (limit.concurrency, limit.initial_ms) = (2.0 * limit.concurrency, Some(now));
        }
        Some(limit.concurrency.min(limit.requests.len() as f64) as f32)
    }

    pub(crate) fn end(&mut self, began_ms: u64) {
        if let Some(limit) = &mut self.limit
            && let Ok(at) = limit.requests.binary_search(&began_ms)
        {
            limit.requests.remove(at);
        }
    }

    /// `concurrency` is the result of [`LoadLimit::begin`].
    pub(crate) fn record(&mut self, sample: LatencySample, concurrency: Option<f32>, port: &mut PortLatency) {
        if self.slow_start_ms.take_if(|start| sample.now >= *start + COLD_PERIOD_MS).is_some()
            && self.limit.is_none()
        {
            self.score = 0.0;
        }
        let is_limited = self.limit.as_ref().is_some_and(|limit| limit.initial_ms.is_none());
        let is_slow_everywhere = !sample.is_standby && self.score < 0.0;
        let state =
            LimitState { is_limited, is_cold: self.is_cold(), is_normal: !is_limited || is_slow_everywhere };
        let target_ms = self.slowness.record(sample, state, port);
        if self.slowness.is_slow || self.limit.is_some() {
            self.adapt(sample, concurrency, target_ms);
        }
    }

    fn adapt(&mut self, sample: LatencySample, concurrency: Option<f32>, target_ms: f64) {
        let (LatencySample { latency, in_flight, now, .. }, is_slow) = (sample, self.slowness.is_slow);
        // A standby's own callers come first, so no other place needs to be faster than it.
        let elsewhere_ms = if sample.is_standby { 0.0 } else { FASTER_FACTOR * self.elsewhere_ms };
        let ratio = (target_ms.max(elsewhere_ms) / latency.total_ms).clamp(MIN_RATIO, MAX_RATIO);
        let limit =
            self.limit.get_or_insert_with(|| Limit::new(in_flight as f64 * ratio.min(0.5), None, now));
        limit.initial_ms = limit.initial_ms.filter(|_| !is_slow).map(|_| now);
        if is_slow {
            limit.last_slow_ms = now;
        }
        let Some(concurrency) = concurrency else { return };
        let mut next = (limit.concurrency * f64::from(concurrency) * ratio).sqrt();
        if sample.is_standby && limit.initial_ms.is_none() {
            let increase = STANDBY_INCREASE / limit.concurrency.max(1.0);
            next = next.clamp(STANDBY_DECREASE * limit.concurrency, limit.concurrency + increase);
        }
        if is_slow && ratio < 1.0 {
            limit.concurrency = next.min(limit.concurrency).max(MIN_LIMIT);
        } else if ratio > 1.0 {
            limit.concurrency = limit.concurrency.max(next);
        }
        let ttl_ms = if sample.is_standby { STANDBY_LIMIT_TTL_MS } else { LIMIT_TTL_MS };
        if !is_slow && limit.concurrency > 1.0 && now >= limit.last_slow_ms + ttl_ms {
            (self.limit, self.score, self.elsewhere_ms) = (None, self.score.min(0.0), 0.0);
        }
    }

    /// Records the latency of a request that this locality gave up; `None` if it has failed.
    /// Returns what it adds to the score, if this locality is slow.
    pub(crate) fn record_excess(
        &mut self,
        latency_ms: Option<f64>,
        stats: &PortStats,
        now: u64,
    ) -> Option<f64> {
        let Slowness { slow_ms, threshold_ms, is_slow, .. } = self.slowness;
        let step = match latency_ms {
            // A slow answer is better than none.
            None if stats.is_quiet() => f64::MIN,
            None => -1.0,
            Some(_) if !is_slow => return None,
            Some(ms) => {
                self.elsewhere_ms += (ms.min(slow_ms) - self.elsewhere_ms) / ELSEWHERE_WINDOW;
                // The more long polls the service has, the less a slow response says.
                f64::from(ms * FASTER_FACTOR < slow_ms || ms < threshold_ms)
                    - f64::from(ms >= slow_ms.max(FASTER_FACTOR * threshold_ms))
                        * 2.0
                        * (1.0 - stats.latency.slow_rate()).powi(2)
            }
        };
        (self.score, self.scored_ms) = ((self.score(now) + step).clamp(MIN_SCORE, MAX_SCORE), now);
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers a standby a stream in each millisecond, and counts those that it admits.
    fn admitted(load: &mut LoadLimit, ms: std::ops::Range<u64>) -> usize {
        ms.filter(|now| load.admitted_share(*now) > 0.0 && load.begin(true, *now).is_some()).count()
    }

    #[test]
    fn a_standby_begins_with_few_requests_and_takes_all_streams_later() {
        let load = &mut LoadLimit::default();
        assert_eq!(admitted(load, 0..1_000), 4);
        admitted(load, 1_000..40_000);
        assert_eq!(admitted(load, 40_000..41_000), 1_000);
        assert_eq!(admitted(load, 200_000..201_000), 4, "after an idle period");
    }
}
