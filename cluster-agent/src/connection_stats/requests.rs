//! The proxies' requests of the last minute. Pure.

use super::buckets::{BUCKET_PERIOD_MS, WindowBuckets};
use sealane_agent_model::index::ClusterIndex;
use sealane_core::diagnostics::requests::{RequestSummary, RequestTally};
use sealane_core::name::{PodKey, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A proxy, as its agent has verified it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReportingProxy<'a> {
    pub(crate) id: u64,
    /// A sidecar's namespace and ServiceAccount.
    pub(crate) workload: Option<(&'a str, &'a str)>,
    /// A sidecar's pod.
    pub(crate) pod: Option<&'a PodKey>,
}

impl ReportingProxy<'_> {
    /// Names the pods, which a proxy knows by address, and a sidecar's workload, which it must not choose.
    pub(super) fn add_names(&self, requests: &mut RequestSummary, index: &ClusterIndex) {
        if let Some((namespace, account)) = self.workload {
            requests.edges.iter_mut().for_each(|(edge, _)| edge.workload = format!("{namespace}/{account}"));
        }
        for pod in &mut requests.pods {
            let Ok(address) = pod.pod.parse::<IpAddr>() else { continue };
            let at_address = index.pod_at(&pod.service.namespace, address).map(|(key, _)| key);
            if let Some(key) = at_address.or(self.pod.filter(|_| address.is_loopback())) {
                pod.pod = key.to_string();
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RequestWindow {
    buckets: WindowBuckets<RequestTally>,
    /// The services of each proxy's last report that had requests.
    services: BTreeMap<u64, BTreeSet<ServiceKey>>,
}

impl RequestWindow {
    pub(super) fn record(&mut self, proxy: u64, report: &RequestSummary, now: u64) {
        if report.edges.is_empty() {
            return;
        }
        let services = report.edges.iter().flat_map(|(edge, _)| [&edge.service, &edge.backend]);
        self.services.insert(proxy, services.cloned().collect());
        self.buckets.record(now, |tally| tally.add(report));
    }

    pub(super) fn disconnected(&mut self, proxy: u64) {
        self.services.remove(&proxy);
    }

    pub(super) fn proxies_of(&self, service: &ServiceKey) -> BTreeSet<u64> {
        self.services
            .iter()
            .filter(|(_, services)| services.contains(service))
            .map(|(proxy, _)| *proxy)
            .collect()
    }

    /// The sum. Its period begins with the oldest report, so that the rate is right soon after traffic starts.
    pub(super) fn summary(&mut self, now: u64) -> RequestSummary {
        let buckets = self.buckets.recent(now);
        let Some((oldest, _)) = buckets.front() else { return RequestSummary::default() };
        // A report covers the interval before it, and the next one is half an interval away on average.
        let period_ms = (now.saturating_sub(*oldest) + BUCKET_PERIOD_MS / 2).max(BUCKET_PERIOD_MS);
        let mut sum = RequestTally::default();
        buckets.iter().for_each(|(_, tally)| sum.add(&tally.clone().into_summary(0)));
        sum.into_summary(period_ms)
    }
}
