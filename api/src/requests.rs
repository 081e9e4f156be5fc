//! The types of `/requests` and `/tap`.

use super::{CallSide, Freshness};
use sealane_core::diagnostics::requests::RequestRate;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the rows of `GET /api/v1/requests` are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RequestGrouping {
    /// A service. A request that a route sends to another backend counts for both.
    #[default]
    Service,
    /// A service, a route and a backend.
    Route,
    /// A service and a calling workload.
    Caller,
    /// A calling and a called cluster.
    Cluster,
    /// All of these: an edge of the service graph.
    Edge,
}

/// The response of `GET /api/v1/requests`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Requests {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The servers that did not report in time.
    pub unanswered: Vec<u64>,
    /// The rows, sorted by their names.
    pub rows: Vec<RequestRow>,
    /// The number of rows beyond the limit. Rows with failures, and then the busiest, are kept.
    pub more: u32,
    /// The number of requests that are in no row, because a proxy or an agent has too many edges.
    pub omitted: u64,
}

/// What a row is about. A field is `null` if it is unknown, or no part of the grouping.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
pub struct RequestLabels {
    /// The service that the caller dialled, as NAMESPACE/NAME.
    pub service: Option<String>,
    /// The route that matched.
    pub route: Option<String>,
    /// The service that got the requests.
    pub backend: Option<String>,
    /// The calling cluster.
    pub from_cluster: Option<String>,
    /// The calling workload, as NAMESPACE/SERVICEACCOUNT.
    pub from_workload: Option<String>,
    /// The called cluster.
    pub to_cluster: Option<String>,
    /// The called workload.
    pub to_workload: Option<String>,
}

/// The HTTP and gRPC requests of the last minute that have the same labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RequestRow {
    /// The labels.
    #[serde(flatten)]
    pub labels: RequestLabels,
    /// The number of requests.
    pub requests: u64,
    /// How many got a server error or no response.
    pub failures: u64,
    /// Whether all of them crossed with mTLS.
    pub encrypted: bool,
    /// The rates and latencies.
    #[serde(flatten)]
    pub stats: RequestStats,
}

/// The golden metrics of one minute.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RequestStats {
    /// Requests a second.
    pub per_second: f64,
    /// The share of requests that succeeded, from 0 to 1.
    pub success_rate: f64,
    /// The median duration, in microseconds, estimated from a histogram.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
}

impl From<&RequestRate> for RequestStats {
    fn from(RequestRate { counts, per_second }: &RequestRate) -> Self {
        RequestStats {
            per_second: (per_second * 1000.0).round() / 1000.0,
            success_rate: counts.success_rate(),
            p50_us: counts.quantile_us(0.5),
            p99_us: counts.quantile_us(0.99),
        }
    }
}

impl RequestStats {
    /// The success rate as a percentage. It is rounded down, so that 100% means that nothing failed.
    #[must_use]
    pub fn success_text(&self) -> String {
        format!("{}%", (self.success_rate * 10_000.0 + 1e-6).floor() / 100.0)
    }

    /// The requests a second, with as many decimals as matter.
    #[must_use]
    pub fn rate_text(&self) -> String {
        let decimals = usize::from(self.per_second < 100.0) + usize::from(self.per_second < 1.0);
        format!("{:.decimals$}", self.per_second)
    }
}

/// The response of `GET /api/v1/requests/{namespace}/{name}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceRequests {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The last hour, oldest first: one point every 15 seconds in which there were requests. A server keeps them in memory.
    pub points: Vec<RequestPoint>,
    /// The pods that got requests in the last minute, those with errors first.
    pub pods: Vec<PodRequestCount>,
    /// The routes and TrafficPolicies that have the service as a parent.
    pub routing_objects: Vec<AttachedObject>,
}

/// The minute before one moment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RequestPoint {
    /// How long ago, in milliseconds.
    pub age_ms: u64,
    /// The rates and latencies.
    #[serde(flatten)]
    pub stats: RequestStats,
}

/// The requests that one pod got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PodRequestCount {
    /// The pod's cluster.
    pub cluster: String,
    /// The pod as NAMESPACE/NAME, or its address.
    pub pod: String,
    /// The number of requests.
    pub requests: u64,
    /// How many got a server error.
    pub errors: u64,
}

/// A route or a TrafficPolicy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AttachedObject {
    /// The cluster that has it.
    pub cluster: String,
    /// Its kind and name.
    pub object: String,
    /// Its backends and weights, or the names of its settings.
    pub summary: String,
    /// Whether it asks to travel to the importing clusters.
    pub federated: bool,
}

/// One line of the response of `GET /api/v1/tap`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum TapLine {
    /// A request has ended, or a connection has failed before its first request.
    Request(Box<TappedRequest>),
    /// What the tap covers. It is sent first, and then every few seconds.
    Coverage {
        /// The clusters that export or import the service, or have requests for it.
        clusters: Vec<TapCoverage>,
        /// The number of such clusters beyond the limit of 64.
        more: u32,
    },
}

/// What a tap covers of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct TapCoverage {
    /// The cluster.
    pub cluster: String,
    /// The proxies that are tapped.
    pub proxies: u32,
    /// The proxies that are too old, did not answer, or are beyond the limit.
    pub untapped: u32,
    /// The matching requests that were too many to send, since the tap began.
    pub dropped: u64,
    /// Why the cluster is not tapped.
    pub error: Option<String>,
}

/// A request, as the proxy at one end saw it. A text is empty if it is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TappedRequest {
    /// When it ended, by the proxy's clock.
    pub at: String,
    /// The end that reports.
    pub side: CallSide,
    /// The reporting proxy.
    pub proxy: String,
    /// The calling cluster.
    pub from_cluster: String,
    /// The calling workload, as NAMESPACE/SERVICEACCOUNT.
    pub from_workload: String,
    /// The called cluster.
    pub to_cluster: String,
    /// The service that got the request.
    pub backend: String,
    /// The route that matched.
    pub route: String,
    /// The address of the application, or of the next hop.
    pub address: String,
    /// The method; empty for a failed connection.
    pub method: String,
    /// The path, without the query.
    pub path: String,
    /// The HTTP status; `null` without a response.
    pub status: Option<u32>,
    /// The gRPC status.
    pub grpc_status: Option<u32>,
    /// The duration in microseconds.
    pub duration_us: u64,
    /// The number of retries.
    pub retries: u32,
    /// Whether it crossed with mTLS.
    pub encrypted: bool,
    /// Why it failed, if the proxy knows.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_never_rounds_to_full_success() {
        let stats =
            |success_rate, per_second| RequestStats { per_second, success_rate, p50_us: 0, p99_us: 0 };
        assert_eq!(
            [1.0, 0.999_999, 0.57, 0.0].map(|rate| stats(rate, 0.0).success_text()),
            ["100%", "99.99%", "57%", "0%"]
        );
        assert_eq!([0.017, 12.34, 1234.5].map(|rate| stats(1.0, rate).rate_text()), ["0.02", "12.3", "1234"]);
    }
}
