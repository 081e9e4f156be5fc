//! Joins the reports of both ends, so that each request counts once.
//!
//! Invariant: one end of every flow is in the cluster that reported it.

use super::{RequestCounts, RequestEdge, RequestSummary};
use crate::diagnostics::summary::ConnectionSide;
use crate::name::{ClusterName, ServiceKey};
use std::collections::BTreeSet;

/// The requests from one workload to one backend.
#[derive(Debug, Clone, Copy)]
pub struct RequestFlow<'a> {
    /// The reported edge, with its service, backend and route.
    pub edge: &'a RequestEdge,
    /// The calling cluster.
    pub from_cluster: Option<&'a ClusterName>,
    /// The calling workload; empty if unknown.
    pub from_workload: &'a str,
    /// The called cluster; `None` if no endpoint was tried.
    pub to_cluster: Option<&'a ClusterName>,
    /// The called workload; empty if unknown.
    pub to_workload: &'a str,
    /// The requests of the last period.
    pub counts: &'a RequestCounts,
    /// The length of that period.
    pub period_ms: u64,
}

impl<'a> RequestFlow<'a> {
    fn new(
        reporter: &'a ClusterName,
        (edge, counts): &'a (RequestEdge, RequestCounts),
        period_ms: u64,
    ) -> Self {
        let [from, to] = edge.ends(reporter);
        RequestFlow {
            edge,
            from_cluster: from.cluster,
            from_workload: from.workload,
            to_cluster: to.cluster,
            to_workload: to.workload,
            counts,
            period_ms,
        }
    }

    /// The service that was dialled, and the backend if it is another.
    pub fn services(&self) -> impl Iterator<Item = &'a ServiceKey> + use<'a> {
        let RequestEdge { service, backend, .. } = self.edge;
        std::iter::once(service).chain((backend != service).then_some(backend))
    }
}

/// The sum of some flows.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RequestRate {
    /// The requests of about the last minute.
    pub counts: RequestCounts,
    /// The requests a second.
    pub per_second: f64,
}

impl RequestRate {
    /// Adds a flow.
    pub fn add(&mut self, flow: &RequestFlow<'_>) {
        self.add_counts(flow.counts, flow.period_ms);
    }

    /// Adds the requests of a period.
    pub fn add_counts(&mut self, counts: &RequestCounts, period_ms: u64) {
        self.counts.add(counts);
        self.per_second += counts.requests as f64 * 1000.0 / period_ms.max(1_000) as f64;
    }
}

/// All flows. The caller's report wins, because it has the retries' result, the route and the network's delay. The called
/// side's report counts for callers whose proxy does not parse HTTP.
pub fn flows<'a>(
    summaries: impl Iterator<Item = (&'a ClusterName, &'a RequestSummary)>,
) -> Vec<RequestFlow<'a>> {
    let all = summaries.flat_map(|(cluster, summary)| {
        summary.edges.iter().map(move |edge| RequestFlow::new(cluster, edge, summary.period_ms))
    });
    let (mut calling, mut called): (Vec<_>, Vec<_>) =
        all.partition(|flow| flow.edge.side == ConnectionSide::Calling);
    let ends = |flow: &RequestFlow<'a>| (flow.from_cluster, flow.from_workload, flow.to_cluster);
    let backends: BTreeSet<_> = calling.iter().map(|flow| (ends(flow), &flow.edge.backend)).collect();
    // Inside a cluster, a called pod names its first Service, which may not be the one that the caller chose.
    let local =
        calling.iter().filter(|flow| flow.from_cluster == flow.to_cluster && !flow.to_workload.is_empty());
    let workloads: BTreeSet<_> = local.map(|flow| (ends(flow), flow.to_workload)).collect();
    called.retain(|flow| {
        !backends.contains(&(ends(flow), &flow.edge.backend))
            && !workloads.contains(&(ends(flow), flow.to_workload))
    });
    calling.extend(called);
    calling
}
