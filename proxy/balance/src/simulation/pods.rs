//! The pods of the last service: their workers, queues, cold starts and faults.

use super::history::Request;
use super::scenario::{Defect, Effect, FailureKind, LatencyShape, Scenario};
use crate::PodSpec;
use crate::hash::mix;

/// A pod answers 503 instead of queueing a request for longer.
const MAX_QUEUE_MS: u64 = 10_000;
/// A new pod is this many times slower, and has its full speed after the period.
const COLD_FACTOR: f64 = 4.0;
const COLD_PERIOD_MS: f64 = 15_000.0;
const RESTART_MS: u64 = 10_000;

/// A number between 0 and 1 that depends only on its arguments.
pub(super) fn uniform(seed: u64, purpose: u64) -> f64 {
    (mix(seed ^ mix(purpose)) >> 11) as f64 / (1u64 << 53) as f64
}

/// A pod's answer to an attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Answer {
    pub(super) failure: Option<FailureKind>,
    /// Without the network.
    pub(super) latency_ms: u64,
}

#[derive(Debug)]
pub(super) struct Pod {
    pub(super) id: u64,
    pub(super) place: usize,
    number: usize,
    /// When each worker has finished its queue.
    free_at: Vec<u64>,
    crashed_until: u64,
}

pub(super) struct Pods<'a> {
    scenario: &'a Scenario,
    pub(super) all: Vec<Pod>,
    /// For each place, the time until which its rate limit is used up.
    limited_until: Vec<f64>,
}

impl<'a> Pods<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        let all = scenario.places.iter().enumerate().flat_map(|(at, place)| {
            let slots = if scenario.defect == Some(Defect::PodsAreSlots) { place.pods } else { 0 };
            (0..place.pods).map(move |number| Pod {
                id: mix((slots << 40 | at << 20 | number) as u64),
                place: at,
                number,
                free_at: vec![0; place.workers.unwrap_or(0)],
                crashed_until: 0,
            })
        });
        Pods { scenario, all: all.collect(), limited_until: vec![0.0; scenario.places.len()] }
    }

    fn effects(&self, pod: usize, now: u64) -> impl Iterator<Item = Effect> {
        let Pod { place, number, .. } = self.all[pod];
        let faults = self.scenario.places[place].faults.iter();
        faults
            .filter(move |fault| fault.pods.contains(&number) && fault.during_ms.contains(&now))
            .map(|fault| fault.effect)
    }

    /// The ready pods as a caller in this cluster sees them, each with its index.
    pub(super) fn specs(&self, from_cluster: usize, now: u64) -> (Vec<usize>, Vec<PodSpec>) {
        let is_ready =
            |(at, _): &(usize, &Pod)| self.effects(*at, now).all(|effect| effect != Effect::Unready);
        let spec = |(at, pod): (usize, &Pod)| {
            let place = &self.scenario.places[pod.place];
            let spec = PodSpec {
                id: pod.id,
                cluster: place.cluster as u64,
                zone_group: pod.place as u8,
                priority: self.scenario.priority(from_cluster, place),
                weight: 1,
                is_last_resort: place.is_excluded,
            };
            (at, spec)
        };
        self.all.iter().enumerate().filter(is_ready).map(spec).unzip()
    }

    pub(super) fn is_down(&self, pod: usize, now: u64) -> bool {
        now < self.all[pod].crashed_until || self.effects(pod, now).any(|effect| effect == Effect::Down)
    }

    pub(super) fn queue_ms(&self, pod: usize, now: u64) -> u64 {
        self.all[pod].free_at.iter().min().map_or(0, |free_at| free_at.saturating_sub(now))
    }

    pub(super) fn delay_ms(&self, pod: usize, now: u64) -> u64 {
        self.effects(pod, now).map(|effect| if let Effect::Slow(ms) = effect { ms } else { 0 }).sum()
    }

    fn is_rate_limited(&self, pod: usize, now: u64) -> bool {
        self.limited_until[self.all[pod].place] > now as f64 + 1_000.0
    }

    /// The share of its requests that a pod fails at once.
    pub(super) fn failure_rate(&self, pod: usize, now: u64) -> f64 {
        let rates =
            self.effects(pod, now).map(|effect| if let Effect::Fails(_, rate) = effect { rate } else { 0.0 });
        rates.fold(f64::from(self.is_down(pod, now) || self.is_rate_limited(pod, now)), f64::max)
    }

    fn work_ms(&self, pod: usize, seed: u64, now: u64) -> u64 {
        let factor = match self.scenario.latency_shape {
            // Four uniform numbers add up to a nearly normal one, with a variance of a third.
            LatencyShape::LongTail => {
                (((10..14).map(|purpose| uniform(seed, purpose)).sum::<f64>() - 2.0) * 3f64.sqrt()).exp()
            }
            LatencyShape::Even | LatencyShape::Waits(..) | LatencyShape::Phases(_) => 0.5 + uniform(seed, 1),
        };
        let Pod { place, number, .. } = self.all[pod];
        let faults = self.scenario.places[place].faults.iter();
        let ages = faults
            .filter(|fault| fault.effect == Effect::Unready && fault.pods.contains(&number))
            .filter_map(|fault| now.checked_sub(fault.during_ms.end));
        let warmth = ages.min().map_or(1.0, |age| (age as f64 / COLD_PERIOD_MS).min(1.0));
        (self.scenario.latency_ms as f64 * factor * (COLD_FACTOR - (COLD_FACTOR - 1.0) * warmth)).round()
            as u64
    }

    /// Serves an attempt. A pod does the work even if the client gives up.
    pub(super) fn serve(&mut self, pod: usize, request: &Request, now: u64) -> Answer {
        let (scenario, place) = (self.scenario, self.all[pod].place);
        let draw = uniform(request.seed, 100 + request.pods.len() as u64);
        let of_fault = self.effects(pod, now).find_map(|effect| match effect {
            Effect::Fails(kind, rate) if draw < rate => Some(kind),
            _ => None,
        });
        let mut failure = request.is_bad.then_some(scenario.kind).or(of_fault);
        if self.is_rate_limited(pod, now) {
            failure = Some(FailureKind::Status(429));
        } else if let Some(rate) = scenario.places[place].rate_limit {
            self.limited_until[place] = self.limited_until[place].max(now as f64) + 1_000.0 / rate;
        }
        let queue_ms = self.queue_ms(pod, now);
        let latency_ms = match failure.or((queue_ms > MAX_QUEUE_MS).then_some(FailureKind::Status(503))) {
            Some(kind) => return self.fail(pod, kind, now),
            None => queue_ms + self.work_ms(pod, request.seed, now),
        };
        if let Some(free_at) = self.all[pod].free_at.iter_mut().min() {
            *free_at = now + latency_ms;
        }
        let latency_ms = latency_ms + self.delay_ms(pod, now);
        match scenario.latency_shape {
            _ if latency_ms > scenario.timeout_ms => self.fail(pod, FailureKind::Abandoned, now),
            LatencyShape::Waits(share, ms) if uniform(request.seed, 2) < share => {
                Answer { failure: None, latency_ms: latency_ms + ms }
            }
            LatencyShape::Phases(ms) if request.began % 30_000 >= 20_000 => {
                let wait_ms = ms as f64 * (0.1 + 0.9 * uniform(request.seed, 2));
                Answer { failure: None, latency_ms: latency_ms + wait_ms as u64 }
            }
            _ => Answer { failure: None, latency_ms },
        }
    }

    fn fail(&mut self, pod: usize, kind: FailureKind, now: u64) -> Answer {
        if kind == FailureKind::Crash {
            self.all[pod].crashed_until = now + RESTART_MS;
        }
        let hangs = matches!(kind, FailureKind::Hang | FailureKind::Stall | FailureKind::Abandoned);
        Answer { failure: Some(kind), latency_ms: if hangs { self.scenario.timeout_ms } else { 1 } }
    }
}
