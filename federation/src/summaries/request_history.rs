//! The golden metrics of each service for the last hour. Pure: the caller passes monotonic milliseconds.
//!
//! Invariant: the history is in memory only, and takes at most 10,000 × 256 × 32 bytes, about 80 MiB.

use sealane_api::requests::{RequestPoint, RequestStats};
use sealane_core::diagnostics::requests::{RequestFlow, RequestRate};
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, VecDeque};

const SAMPLE_INTERVAL_S: u32 = 15;
const RETENTION_S: u32 = 3_600;
const MAX_SERVICES: usize = 10_000;

#[derive(Debug, Clone, Copy)]
struct Sample {
    at_s: u32,
    /// The rates of [`RequestStats`], in the order of its fields.
    rates: [f32; 5],
    p50_us: u32,
    p99_us: u32,
}

impl Sample {
    fn new(at_s: u32, stats: RequestStats) -> Self {
        let rates = [
            stats.per_second,
            stats.success_rate,
            stats.refused_rate,
            stats.cancelled_rate,
            stats.retry_rate,
        ];
        let [p50_us, p99_us] = [stats.p50_us, stats.p99_us].map(|us| u32::try_from(us).unwrap_or(u32::MAX));
        Sample { at_s, rates: rates.map(|rate| rate as f32), p50_us, p99_us }
    }

    fn stats(&self) -> RequestStats {
        let [per_second, success_rate, refused_rate, cancelled_rate, retry_rate] =
            self.rates.map(|rate| (f64::from(rate) * 1e6).round() / 1e6);
        let (p50_us, p99_us) = (self.p50_us.into(), self.p99_us.into());
        RequestStats { per_second, success_rate, refused_rate, cancelled_rate, retry_rate, p50_us, p99_us }
    }
}

/// The samples of each service, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RequestHistory {
    services: BTreeMap<ServiceKey, VecDeque<Sample>>,
    /// The number of the interval that was sampled last.
    interval: Option<u32>,
}

fn seconds(ms: u64) -> u32 {
    u32::try_from(ms / 1_000).unwrap_or(u32::MAX)
}

impl RequestHistory {
    /// Takes a sample of every service, unless the current interval has one.
    pub(crate) fn record<'a>(&mut self, now_ms: u64, flows: impl FnOnce() -> Vec<RequestFlow<'a>>) {
        let at_s = seconds(now_ms);
        if self.interval.replace(at_s / SAMPLE_INTERVAL_S) == Some(at_s / SAMPLE_INTERVAL_S) {
            return;
        }
        self.services.retain(|_, samples| {
            samples.retain(|sample| at_s.saturating_sub(sample.at_s) < RETENTION_S);
            !samples.is_empty()
        });
        let mut rates: BTreeMap<&ServiceKey, RequestRate> = BTreeMap::new();
        for flow in flows() {
            flow.services().for_each(|service| rates.entry(service).or_default().add(&flow));
        }
        for (service, rate) in rates {
            if self.services.len() < MAX_SERVICES || self.services.contains_key(service) {
                let sample = Sample::new(at_s, (&rate).into());
                self.services.entry(service.clone()).or_default().push_back(sample);
            }
        }
    }

    pub(crate) fn points(&self, service: &ServiceKey, now_ms: u64) -> Vec<RequestPoint> {
        let point = |sample: &Sample| RequestPoint {
            age_ms: u64::from(seconds(now_ms).saturating_sub(sample.at_s)) * 1_000,
            stats: sample.stats(),
        };
        self.services.get(service).into_iter().flatten().map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::requests::{RequestCounts, RequestEdge, RequestSummary, flows};
    use sealane_core::diagnostics::summary::ConnectionSide;

    #[test]
    fn an_hour_is_kept_for_the_service_and_for_its_backend() {
        let [service, backend] = ["shop/cart", "shop/canary"].map(|name| ServiceKey::parse(name).unwrap());
        let edge = RequestEdge {
            side: ConnectionSide::Calling,
            service: service.clone(),
            backend: backend.clone(),
            route: String::new(),
            workload: String::new(),
            caller_service: None,
            peer_cluster: None,
            peer_workload: String::new(),
            is_encrypted: true,
        };
        let edges = vec![(edge, RequestCounts { requests: 120, failures: 30, ..Default::default() })];
        let (east, summary) =
            ("east".parse().unwrap(), RequestSummary { period_ms: 60_000, edges, ..Default::default() });
        let mut history = RequestHistory::default();
        for second in (0..=7_200).step_by(5) {
            history.record(second * 1_000, || flows([(&east, &summary)].into_iter()));
        }
        let points = history.points(&service, 7_200_000);
        assert_eq!((points.len(), points[0].age_ms, points[239].age_ms), (240, 3_585_000, 0));
        assert_eq!((points[0].stats.per_second, points[0].stats.success_rate), (2.0, 0.75));
        assert_eq!(history.points(&backend, 7_200_000), points);
        history.record(10_800_000, Vec::new);
        assert!(history.services.is_empty());
    }
}
