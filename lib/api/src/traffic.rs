//! Response types of `/traffic`.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `GET /api/v1/traffic`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The servers that did not report in time.
    pub unanswered: Vec<u64>,
    /// The stats of each pair of clusters for the last minute, sorted by name.
    pub pairs: Vec<Pair>,
}

/// The connections of the last minute from one cluster to another, as the callers' proxies report them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Pair {
    /// The calling cluster.
    pub from: String,
    /// The called cluster; `null` if none was reached.
    pub to: Option<String>,
    /// The service that these traffic stats cover, if the request filters by service or cluster. `null` if they cover all
    /// services, or all services that are not listed separately.
    pub service: Option<String>,
    /// The number of established connections.
    pub connections: u64,
    /// The number of failed connections.
    pub failures: u64,
    /// The bytes sent to the called applications.
    pub sent: u64,
    /// The bytes received from the called applications.
    pub received: u64,
    /// The p50 connect latency in microseconds; `null` without connections.
    pub p50_us: Option<u64>,
    /// The p99 connect latency in microseconds, capped at 16 s.
    pub p99_us: Option<u64>,
}
