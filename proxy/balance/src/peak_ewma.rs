//! Load balancing by the request: power of two choices (P2C) over peak EWMA latency, with slow start.
//!
//! An endpoint's cost is its latency estimate times its requests in flight. The estimate jumps up to a slower response at
//! once, and otherwise decays, so an endpoint that gets no traffic is tried again after some seconds.

/// The time constant of the latency estimate's decay, in milliseconds.
const DECAY_PERIOD_MS: f64 = 2_000.0;
/// Added to every latency estimate, so that differences of a few milliseconds move no traffic.
const LATENCY_FLOOR_MS: f64 = 5.0;
/// The highest latency estimate. It bounds how long a recovered endpoint is avoided.
const MAX_LATENCY_MS: f64 = 10_000.0;
/// The second endpoint wins only if the first costs this many times as much. So similar endpoints keep their weights.
const COST_TOLERANCE: f64 = 1.5;
/// How long a new or recovered endpoint takes to reach its full share, in milliseconds.
pub(crate) const SLOW_START_PERIOD_MS: f64 = 10_000.0;
/// The part of its share that an endpoint gets at the start of its slow start.
pub(crate) const MIN_SLOW_START_SHARE: f64 = 0.1;

/// The load of one endpoint, as one caller sees it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct EndpointLoad {
    latency_ms: f64,
    /// When the latency estimate was last updated.
    updated: u64,
    /// When the slow start began.
    started: u64,
    /// The number of requests in flight.
    pub(crate) in_flight: u32,
}

impl EndpointLoad {
    /// The load of an endpoint that begins its slow start now.
    pub(crate) fn new(now: u64) -> Self {
        EndpointLoad { latency_ms: 0.0, updated: now, started: now, in_flight: 0 }
    }

    fn decay(&self, now: u64) -> f64 {
        (-(now.saturating_sub(self.updated) as f64) / DECAY_PERIOD_MS).exp()
    }

    /// Records a response time.
    pub(crate) fn record_latency(&mut self, latency_ms: f64, now: u64) {
        let decay = self.decay(now);
        let average = self.latency_ms * decay + latency_ms * (1.0 - decay);
        (self.latency_ms, self.updated) = (average.max(latency_ms).min(MAX_LATENCY_MS), now);
    }

    pub(crate) fn latency_ms(&self, now: u64) -> f64 {
        self.latency_ms * self.decay(now)
    }

    fn cost(&self, now: u64) -> f64 {
        (self.latency_ms(now) + LATENCY_FLOOR_MS) * (f64::from(self.in_flight) + 1.0)
    }

    fn slow_start_share(&self, now: u64) -> f64 {
        (now.saturating_sub(self.started) as f64 / SLOW_START_PERIOD_MS).clamp(MIN_SLOW_START_SHARE, 1.0)
    }
}

/// Whether the second of two randomly drawn endpoints gets the request. `roll` is uniform between 0 and 1.
pub(crate) fn prefers_second(first: &EndpointLoad, second: &EndpointLoad, now: u64, roll: f64) -> bool {
    // An endpoint in slow start is idle, and so looks cheap. It competes only for a part of the requests.
    let is_throttled = |one: &EndpointLoad, other: &EndpointLoad| {
        roll * other.slow_start_share(now) > one.slow_start_share(now)
    };
    is_throttled(first, second)
        || !is_throttled(second, first) && first.cost(now) > COST_TOLERANCE * second.cost(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WARM: u64 = 60_000;

    /// The percentage of requests that the second endpoint gets, if both orders are equally likely.
    fn share_of_second(first: &EndpointLoad, second: &EndpointLoad, now: u64) -> usize {
        let rolls = || (0..50).map(|step| (f64::from(step) + 0.5) / 50.0);
        rolls().filter(|roll| prefers_second(first, second, now, *roll)).count()
            + rolls().filter(|roll| !prefers_second(second, first, now, *roll)).count()
    }

    #[test]
    fn similar_endpoints_share_evenly() {
        let (mut fast, mut slower) = (EndpointLoad::new(0), EndpointLoad::new(0));
        fast.record_latency(0.2, WARM);
        slower.record_latency(2.0, WARM);
        assert_eq!(share_of_second(&fast, &slower, WARM), 50);
    }

    #[test]
    fn slow_endpoint_is_avoided_at_once_and_tried_again_after_seconds() {
        let (fast, mut slow) = (EndpointLoad::new(0), EndpointLoad::new(0));
        slow.record_latency(100.0, WARM);
        slow.record_latency(1.0, WARM + 1);
        assert_eq!(share_of_second(&fast, &slow, WARM + 5_000), 0);
        assert_eq!(share_of_second(&fast, &slow, WARM + 10_000), 50);
    }

    #[test]
    fn endpoint_with_requests_in_flight_is_avoided() {
        let (idle, busy) = (EndpointLoad::new(0), EndpointLoad { in_flight: 1, ..EndpointLoad::new(0) });
        assert_eq!(share_of_second(&idle, &busy, WARM), 0);
    }

    #[test]
    fn new_endpoint_gains_its_share_slowly_even_beside_a_busy_one() {
        let (old, new) = (EndpointLoad::new(0), EndpointLoad::new(WARM));
        let shares = [0, 5_000, 10_000].map(|age| share_of_second(&old, &new, WARM + age));
        assert_eq!(shares, [5, 25, 50]);
        assert_eq!(share_of_second(&EndpointLoad { in_flight: 9, ..old }, &new, WARM), 10);
        assert_eq!(share_of_second(&new, &EndpointLoad::new(WARM), WARM), 50, "all start together");
    }
}
