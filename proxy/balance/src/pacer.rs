//! The rate at which a caller sends to a standby that sheds load. The refusals hit the standby's own callers too, so they must stay rare.
//!
//! Each refusal lowers the rate, and each request raises it a little. So the share of refusals is the same for any number of callers.

/// A refusal lengthens the interval by at least this exponent.
const MIN_BACKOFF: f64 = 0.06;
/// The first refusal has at least this exponent, the second half of it, and so on. So a rate that is far too high falls quickly.
const FIRST_BACKOFF: f64 = 0.25;
/// A quiet caller learns seldom, so its exponent is its interval over this period, up to the maximum. A timeout has the maximum.
const BACKOFF_PERIOD_MS: f64 = 3_000.0;
const MAX_BACKOFF: f64 = 0.7;
/// The share of refusals at which the rate is stable.
const TARGET_REFUSAL_RATE: f64 = 0.006;
const MAX_INTERVAL_MS: f64 = 30_000.0;
/// The number of requests over which the interval is measured, and the longest pause that counts.
const INTERVAL_WINDOW: f64 = 3.0;
const MAX_PAUSE_MS: u64 = 7_500;
/// Requests may be this far ahead of the rate.
const BURST_MS: f64 = 250.0;
/// After this long without a refusal, the rate grows with time too, with the second time constant.
const HOLD_MS: u64 = 60_000;
const GROWTH_PERIOD_MS: f64 = 30_000.0;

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
    refused_ms: u64,
    /// The refusals since the rate last grew with time.
    refusals: u32,
}

impl Pacing {
    fn backoff(&self) -> f64 {
        (self.interval_ms / BACKOFF_PERIOD_MS).clamp(MIN_BACKOFF, MAX_BACKOFF)
    }

    fn interval_ms(&self, now: u64) -> f64 {
        self.interval_ms * (-(now.saturating_sub(self.refused_ms + HOLD_MS) as f64) / GROWTH_PERIOD_MS).exp()
    }
}

impl Pacer {
    pub(crate) fn admits(&self, now: u64) -> bool {
        self.pacing.is_none_or(|pacing| pacing.next_ms <= now as f64 + BURST_MS.max(pacing.interval_ms / 2.0))
    }

    pub(crate) fn record_request(&mut self, now: u64) {
        if let Some(last_ms) = self.last_request_ms.replace(now) {
            let difference = now.saturating_sub(last_ms).min(MAX_PAUSE_MS) as f64 - self.interval_ms;
            self.interval_ms += difference / if self.interval_ms == 0.0 { 1.0 } else { INTERVAL_WINDOW };
        }
        // The pacing ends when it allows a hundred times the rate of the last refusal.
        self.pacing.take_if(|pacing| 100.0 * pacing.interval_ms(now) < pacing.interval_ms);
        if let Some(pacing) = &mut self.pacing {
            pacing.interval_ms *= 1.0 - TARGET_REFUSAL_RATE * pacing.backoff();
            pacing.next_ms = pacing.next_ms.max(now as f64) + pacing.interval_ms(now);
        }
    }

    pub(crate) fn record_refusal(&mut self, now: u64) {
        self.back_off(0.0, now);
    }

    /// Requests that waited in one queue time out together, and count once.
    pub(crate) fn record_timeout(&mut self, began_ms: u64, now: u64) {
        if self.pacing.is_none_or(|pacing| began_ms >= pacing.refused_ms) {
            self.back_off(MAX_BACKOFF, now);
        }
    }

    fn back_off(&mut self, min_backoff: f64, now: u64) {
        let pacing = self.pacing.get_or_insert(Pacing {
            interval_ms: 0.1,
            next_ms: 0.0,
            refused_ms: now,
            refusals: 0,
        });
        pacing.refusals =
            if now > pacing.refused_ms + HOLD_MS { 1 } else { pacing.refusals.saturating_add(1) };
        let min_backoff = min_backoff.max(FIRST_BACKOFF / f64::from(pacing.refusals));
        // The rate that has led to the refusal may be below the allowed one.
        pacing.interval_ms =
            pacing.interval_ms(now).max(if pacing.next_ms < now as f64 { self.interval_ms } else { 0.0 });
        pacing.interval_ms =
            (pacing.interval_ms * pacing.backoff().max(min_backoff).exp()).min(MAX_INTERVAL_MS);
        pacing.refused_ms = now;
    }
}
