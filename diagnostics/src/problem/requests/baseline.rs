//! What is usual for each service and each of its clusters: the medians of its samples of the last hour. Pure.
//!
//! Invariants: a sample that deviates from the baseline is not recorded, so an incident becomes the baseline only when the
//! samples from before it have expired. The history takes at most 20,000 × 64 × 48 bytes, about 60 MiB.

use super::finding::{MIN_FAILED_REQUESTS, WARNING_PERCENT, percent};
use super::index::{RequestIndex, sum};
use crate::problem::DiagnosisInput;
use crate::problem::context::DiagnosisContext;
use sealane_core::diagnostics::requests::{
    EjectedTarget, Ejection, RequestCounts, RequestOutcome, ResponseStatus,
};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::Millis;
use std::collections::BTreeMap;

const SAMPLE_TTL_MS: u64 = 3_600_000;
const SAMPLE_INTERVAL_MS: u64 = 60_000;
/// The interval until a series has enough samples for a baseline.
const FIRST_SAMPLES_INTERVAL_MS: u64 = 12_000;
/// Latencies and statuses need this many samples. One shows that a service answers.
const MIN_SAMPLES: usize = 3;
/// The most series, and the most ejections.
const MAX_ENTRIES: usize = 20_000;
/// Fewer requests in a minute say nothing about what is usual.
const MIN_SAMPLE_REQUESTS: u64 = 10;
/// A latency that just crosses the bound of a histogram bucket can look three times as high.
const SLOWDOWN_FACTOR: u64 = 4;
const MIN_SLOWDOWN_US: u64 = 300_000;
/// A p90 varies more than a p50, so it needs more requests and a larger rise.
const MIN_TAIL_REQUESTS: u64 = 25;
const TAIL_SLOWDOWN_FACTOR: u64 = 10;
const MIN_SLOW_TAIL_US: u64 = 1_000_000;
pub(super) const NEARLY_ALL_PERCENT: u64 = 90;
const RARE_PERCENT: u64 = 20;
const FREQUENT_PERCENT: u64 = 2 * RARE_PERCENT;
/// Fewer client errors in a minute can reach `FREQUENT_PERCENT` by chance.
const MIN_FREQUENT_ERRORS: u64 = 20;
const GRPC_DEADLINE_EXCEEDED: u8 = 4;
const GRPC_NOT_FOUND: u8 = 5;

/// The requests whose clients gave up before any response, or whose gRPC deadline expired.
pub(super) fn unanswered(counts: &RequestCounts) -> u64 {
    let expired = counts.statuses.iter().filter(|(status, _)| {
        status.outcome == RequestOutcome::Cancelled
            && status.http != 0
            && status.grpc == Some(GRPC_DEADLINE_EXCEEDED)
    });
    sum(expired.map(|(_, count)| *count)).saturating_add(counts.unanswered)
}

/// Whether nearly no request got a response.
pub(super) fn is_silent(counts: &RequestCounts) -> bool {
    unanswered(counts) >= MIN_FAILED_REQUESTS
        && percent(unanswered(counts), counts.requests) >= NEARLY_ALL_PERCENT
}

/// Whether the application blamed the request.
pub(super) fn is_client_error(status: &ResponseStatus) -> bool {
    status.outcome == RequestOutcome::Success
        && (status.http >= 400 || status.grpc.is_some_and(|code| code != 0))
}

pub(super) fn is_not_found(status: &ResponseStatus) -> bool {
    status.http == 404 || status.grpc == Some(GRPC_NOT_FOUND)
}

/// Whether many requests got a client error other than "not found", which is often a regular answer.
fn has_frequent_client_errors(counts: &RequestCounts) -> bool {
    let statuses =
        counts.statuses.iter().filter(|(status, _)| is_client_error(status) && !is_not_found(status));
    let errors = sum(statuses.map(|(_, count)| *count));
    errors >= MIN_FREQUENT_ERRORS && percent(errors, counts.requests) >= FREQUENT_PERCENT
}

pub(super) fn client_errors(counts: &RequestCounts) -> u64 {
    sum(counts.statuses.iter().filter(|(status, _)| is_client_error(status)).map(|(_, count)| *count))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UsualLatency {
    pub(super) p50_us: u64,
    p75_us: u64,
    /// In a baseline, the highest of all samples, because a tail is often missing from one.
    pub(super) p95_us: u64,
}

impl UsualLatency {
    /// Whether a latency is much higher. The p75 matters where half of the requests are slow by design, and the p50 jumps.
    pub(super) fn is_exceeded_by(self, latency_us: u64) -> bool {
        latency_us >= (self.p50_us * SLOWDOWN_FACTOR).max(self.p50_us + MIN_SLOWDOWN_US).max(self.p75_us * 2)
    }
}

/// How a service behaved in one minute, or usually.
#[derive(Debug, Clone, Copy)]
pub(super) struct Baseline {
    pub(super) latency: Option<UsualLatency>,
    /// Whether few requests got no response.
    pub(super) answers: bool,
    /// Whether few requests got a client error.
    accepts: bool,
}

impl Baseline {
    fn of(counts: &RequestCounts) -> Self {
        let latency = UsualLatency {
            p50_us: counts.quantile_us(0.5),
            p75_us: counts.quantile_us(0.75),
            p95_us: counts.quantile_us(0.95),
        };
        Baseline {
            latency: (sum(counts.latency) >= MIN_SAMPLE_REQUESTS).then_some(latency),
            answers: percent(unanswered(counts), counts.requests) < RARE_PERCENT,
            accepts: percent(client_errors(counts), counts.requests) < RARE_PERCENT,
        }
    }

    fn median(samples: &[(Millis, Baseline)]) -> Option<Self> {
        let mut latencies: Vec<_> = samples.iter().filter_map(|(_, sample)| sample.latency).collect();
        latencies.sort_unstable();
        let p95_us = latencies.iter().map(|latency| latency.p95_us).max().unwrap_or_default();
        let mostly = |holds: fn(&Baseline) -> bool| {
            samples.iter().filter(|(_, sample)| holds(sample)).count() * 2 > samples.len()
        };
        (!samples.is_empty()).then(|| Baseline {
            latency: latencies
                .get(latencies.len() / 2)
                .map(|median| UsualLatency { p95_us, ..*median })
                .filter(|_| latencies.len() >= MIN_SAMPLES),
            answers: mostly(|sample| sample.answers),
            accepts: samples.len() >= MIN_SAMPLES && mostly(|sample| sample.accepts),
        })
    }

    pub(super) fn is_slow(&self, counts: &RequestCounts) -> bool {
        self.latency
            .zip(Baseline::of(counts).latency)
            .is_some_and(|(usual, now)| usual.is_exceeded_by(now.p50_us))
    }

    pub(super) fn has_slow_tail(&self, counts: &RequestCounts) -> bool {
        let limit_us = self.latency.map(|usual| (usual.p95_us * TAIL_SLOWDOWN_FACTOR).max(MIN_SLOW_TAIL_US));
        sum(counts.latency) >= MIN_TAIL_REQUESTS
            && limit_us.is_some_and(|limit_us| counts.quantile_us(0.9) >= limit_us)
    }

    /// Whether far more requests than usual get a client error.
    pub(super) fn is_rejecting(&self, counts: &RequestCounts) -> bool {
        self.accepts
            && counts.requests >= MIN_SAMPLE_REQUESTS
            && (percent(client_errors(counts), counts.requests) >= NEARLY_ALL_PERCENT
                || has_frequent_client_errors(counts))
    }

    fn is_anomaly(&self, counts: &RequestCounts) -> bool {
        self.is_slow(counts)
            || self.has_slow_tail(counts)
            || self.is_rejecting(counts)
            || (self.answers && is_silent(counts))
    }
}

/// A backend in one cluster, or in all.
type SeriesKey = (ServiceKey, Option<ClusterName>);
type EjectionKey = (ServiceKey, ClusterName, EjectedTarget);

fn ejection_key(ejection: &Ejection) -> EjectionKey {
    (ejection.service.clone(), ejection.cluster.clone(), ejection.target.clone())
}

/// What a server remembers of earlier diagnoses, in memory only.
#[derive(Debug, Clone, Default)]
pub struct TrafficHistory {
    series: BTreeMap<SeriesKey, Vec<(Millis, Baseline)>>,
    ejected_since: BTreeMap<EjectionKey, Millis>,
}

impl TrafficHistory {
    /// Records the current requests and ejections. It ignores `facts.traffic_history`.
    pub fn record(&mut self, facts: &DiagnosisInput<'_>) {
        let (index, now) = (RequestIndex::of(&DiagnosisContext::new(facts)), facts.now);
        self.series.retain(|_, samples| {
            samples.retain(|(at, _)| now.0.abs_diff(at.0) < SAMPLE_TTL_MS);
            !samples.is_empty()
        });
        for (&service, backend) in &index.backends {
            let dialled = backend.flows.first().map_or(service, |one| &one.flow.edge.service);
            self.sample((service.clone(), None), dialled, &backend.total.minute, now);
            for (&cluster, requests) in &backend.clusters {
                let usual = self.baseline(service, Some(cluster));
                if usual.is_some_and(|usual| {
                    requests.pods.iter().any(|pod| usual.is_rejecting(&pod.counts.minute))
                }) {
                    continue;
                }
                self.sample(
                    (service.clone(), Some(cluster.clone())),
                    service,
                    &requests.at_callers.minute,
                    now,
                );
            }
        }
        let clusters = index.backends.values().flat_map(|backend| backend.clusters.values());
        let ejections = clusters.flat_map(|requests| &requests.ejections).take(MAX_ENTRIES);
        self.ejected_since =
            ejections.map(|(_, one)| (ejection_key(one), self.ejected_since(one).unwrap_or(now))).collect();
    }

    /// A new series starts with the samples of `parent`. So a canary is compared with the service that callers dial, and a
    /// standby cluster with the others.
    fn sample(&mut self, key: SeriesKey, parent: &ServiceKey, counts: &RequestCounts, now: Millis) {
        if !self.series.contains_key(&key) && self.series.len() < MAX_ENTRIES {
            let inherited = self
                .series
                .get(&(parent.clone(), None))
                .filter(|samples| samples.first().is_some_and(|(at, _)| *at < now));
            self.series.insert(key.clone(), inherited.cloned().unwrap_or_default());
        }
        let Some(samples) = self.series.get_mut(&key) else { return };
        let interval =
            if samples.len() < MIN_SAMPLES { FIRST_SAMPLES_INTERVAL_MS } else { SAMPLE_INTERVAL_MS };
        // Errors are often faster than real responses, which would look slow after them.
        let is_healthy = percent(counts.failures, counts.requests) < WARNING_PERCENT;
        if samples.last().is_none_or(|(at, _)| now.since(*at) >= interval)
            && counts.requests.saturating_sub(counts.refused) >= MIN_SAMPLE_REQUESTS
            && is_healthy
            && !Baseline::median(samples).is_some_and(|usual| usual.is_anomaly(counts))
        {
            samples.push((now, Baseline::of(counts)));
        }
    }

    pub(super) fn baseline(&self, service: &ServiceKey, cluster: Option<&ClusterName>) -> Option<Baseline> {
        Baseline::median(self.series.get(&(service.clone(), cluster.cloned()))?)
    }

    pub(super) fn ejected_since(&self, ejection: &Ejection) -> Option<Millis> {
        self.ejected_since.get(&ejection_key(ejection)).copied()
    }
}
