//! The rate at which a caller sends to a standby that sheds load. The refusals hit the standby's own callers too, so they must stay rare.
//!
//! Each refusal lowers the rate, and each request raises it a little. So the share of refusals is the same for any number of callers.

/// A refusal lengthens the interval by at least this exponent. A timeout counts for more, because it means a long queue.
const REFUSAL_BACKOFF: f64 = 0.06;
const TIMEOUT_BACKOFF: f64 = 0.2;
/// A quiet caller learns seldom, so its exponent is its interval over this period, up to the maximum.
const BACKOFF_PERIOD_MS: f64 = 6_000.0;
const MAX_BACKOFF: f64 = 0.7;
/// The share of refusals at which the rate is stable.
const TARGET_REFUSAL_RATE: f64 = 0.009;
const MAX_INTERVAL_MS: f64 = 30_000.0;
/// Requests may be this far ahead of the rate.
const BURST_MS: f64 = 250.0;
/// The pacing ends after this long without a refusal.
const PACING_TTL_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// The mean time between the requests, and when the last one began.
    interval_ms: f64,
    last_request_ms: Option<u64>,
    pacing: Option<Pacing>,
}

#[derive(Debug, Clone, Copy)]
struct Pacing {
    interval_ms: f64,
    /// When the next request is due.
    next_ms: f64,
    expires_ms: u64,
}

impl Pacing {
    fn backoff(&self, min: f64) -> f64 {
        (self.interval_ms / BACKOFF_PERIOD_MS).clamp(min, MAX_BACKOFF)
    }
}

impl Pacer {
    pub(crate) fn admits(&self, now: u64) -> bool {
        self.pacing.is_none_or(|pacing| pacing.next_ms <= now as f64 + BURST_MS.max(pacing.interval_ms / 2.0))
    }

    pub(crate) fn record_request(&mut self, now: u64) {
        if let Some(last_ms) = self.last_request_ms.replace(now) {
            let difference =
                (now.saturating_sub(last_ms) as f64).min(MAX_INTERVAL_MS / 4.0) - self.interval_ms;
            self.interval_ms += difference / if self.interval_ms == 0.0 { 1.0 } else { 3.0 };
        }
        self.pacing.take_if(|pacing| now >= pacing.expires_ms);
        if let Some(pacing) = &mut self.pacing {
            pacing.interval_ms *= 1.0 - TARGET_REFUSAL_RATE * pacing.backoff(REFUSAL_BACKOFF);
            pacing.next_ms = pacing.next_ms.max(now as f64) + pacing.interval_ms;
        }
    }

    pub(crate) fn record_refusal(&mut self, now: u64) {
        self.back_off(REFUSAL_BACKOFF, now);
    }

    pub(crate) fn record_timeout(&mut self, now: u64) {
        self.back_off(TIMEOUT_BACKOFF, now);
    }

    fn back_off(&mut self, min_backoff: f64, now: u64) {
        let first = Pacing { interval_ms: self.interval_ms.max(0.1), next_ms: 0.0, expires_ms: 0 };
        let pacing = self.pacing.get_or_insert(first);
        pacing.interval_ms = (pacing.interval_ms * pacing.backoff(min_backoff).exp()).min(MAX_INTERVAL_MS);
        pacing.expires_ms = now + PACING_TTL_MS;
    }
}
