//! Aggregates of HTTP and gRPC requests. Proxies report them to their agent, and agents to the servers.
//!
//! Invariant: an aggregate holds no path, header or body, and its size does not grow with the traffic.

mod counts;
mod flows;
#[cfg(test)]
mod tests;

pub use counts::{LATENCY_BUCKETS_US, RequestCounts, RequestOutcome};
pub use flows::{RequestFlow, RequestRate, flows};

use super::summary::ConnectionSide;
use crate::name::{ClusterName, ServiceKey};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most edges, the most pods and the most routing objects in one [`RequestSummary`].
pub const MAX_SUMMARY_ENTRIES: usize = 2_000;

/// The requests from one workload to one backend, as the proxies at one end see them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestEdge {
    /// The end that reports.
    pub side: ConnectionSide,
    /// The service that the caller dialled. The called side knows only the backend, and repeats it here.
    pub service: ServiceKey,
    /// The service that got the requests.
    pub backend: ServiceKey,
    /// The route that matched, as `namespace/name`. Empty without one, and on the called side.
    pub route: String,
    /// The workload at the reporting end, as `namespace/serviceaccount`. Empty if unknown.
    pub workload: String,
    /// The cluster at the other end. `None` if no endpoint was tried.
    pub peer_cluster: Option<ClusterName>,
    /// The workload at the other end. Empty if unknown.
    pub peer_workload: String,
    /// Whether the requests crossed with mTLS.
    pub is_encrypted: bool,
}

/// The requests that one pod got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRequests {
    /// The service.
    pub service: ServiceKey,
    /// The pod as `namespace/name`, or its address.
    pub pod: String,
    /// The number of requests.
    pub requests: u64,
    /// How many of them got an error response, or a connection that the application closed.
    pub errors: u64,
}

/// A route or a TrafficPolicy of the reporting cluster, for one of its parents.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutingObjectSummary {
    /// The parent.
    pub service: ServiceKey,
    /// The object, such as `HTTPRoute shop/cart`.
    pub object: String,
    /// Its backends and weights, or its settings.
    pub summary: String,
    /// Whether it asks to travel.
    pub is_federated: bool,
}

/// The requests of one period.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RequestSummary {
    /// The length of the period. A proxy leaves it 0.
    pub period_ms: u64,
    /// The edges: those with failures first, then the busiest.
    pub edges: Vec<(RequestEdge, RequestCounts)>,
    /// The number of requests on edges beyond the limit.
    pub omitted: u64,
    /// The called pods of the reporting cluster, in the same order.
    pub pods: Vec<PodRequests>,
    /// The cluster's routes and policies. A proxy leaves it empty.
    pub routing_objects: Vec<RoutingObjectSummary>,
}

/// Sums up summaries.
#[derive(Debug, Clone, Default)]
pub struct RequestTally {
    edges: BTreeMap<RequestEdge, RequestCounts>,
    omitted: u64,
    pods: BTreeMap<(ServiceKey, String), (u64, u64)>,
}

impl RequestTally {
    /// The most edges and pods in memory. It exceeds the limit of a summary, so that the busiest ones can be chosen.
    const MAX_ENTRIES: usize = 4 * MAX_SUMMARY_ENTRIES;

    /// Adds the counts of a summary.
    pub fn add(&mut self, summary: &RequestSummary) {
        self.omitted = self.omitted.saturating_add(summary.omitted);
        for (edge, counts) in &summary.edges {
            if let Some(sum) = self.edges.get_mut(edge) {
                sum.add(counts);
            } else if self.edges.len() < Self::MAX_ENTRIES {
                self.edges.insert(edge.clone(), counts.clone());
            } else {
                self.omitted = self.omitted.saturating_add(counts.requests);
            }
        }
        for pod in &summary.pods {
            let key = (pod.service.clone(), pod.pod.clone());
            if self.pods.len() < Self::MAX_ENTRIES || self.pods.contains_key(&key) {
                let (requests, errors) = self.pods.entry(key).or_default();
                (*requests, *errors) =
                    (requests.saturating_add(pod.requests), errors.saturating_add(pod.errors));
            }
        }
    }

    /// The sum, within [`MAX_SUMMARY_ENTRIES`].
    #[must_use]
    pub fn into_summary(self, period_ms: u64) -> RequestSummary {
        let mut edges: Vec<_> = self.edges.into_iter().collect();
        edges.sort_by_key(|(_, counts)| Reverse((counts.failures() > 0, counts.requests)));
        let rest = edges.split_off(edges.len().min(MAX_SUMMARY_ENTRIES));
        let omitted = rest.iter().map(|(_, counts)| counts.requests).fold(self.omitted, u64::saturating_add);
        let pod = |((service, pod), (requests, errors))| PodRequests { service, pod, requests, errors };
        let mut pods: Vec<_> = self.pods.into_iter().map(pod).collect();
        pods.sort_by_key(|pod| Reverse((pod.errors, pod.requests)));
        pods.truncate(MAX_SUMMARY_ENTRIES);
        RequestSummary { period_ms, edges, omitted, pods, routing_objects: Vec::new() }
    }
}
