//! What `/traffic` answers.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /api/v1/traffic`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// How current this is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The servers that did not say in time what they know.
    pub unanswered: Vec<u64>,
    /// Who called whom in the last minute, by name.
    pub pairs: Vec<Pair>,
}

/// The connections of the last minute from one cluster to another, as the callers' proxies tell of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Pair {
    /// The calling cluster.
    pub from: String,
    /// The called one; `null` where none was reached.
    pub to: Option<String>,
    /// The service, if one service or one cluster is asked about; `null` for the sum of all, or of those that are not named.
    pub service: Option<String>,
    /// How many were made.
    pub connections: u64,
    /// How many failed.
    pub failures: u64,
    /// Bytes towards the applications.
    pub sent: u64,
    /// Bytes back.
    pub received: u64,
    /// In how many microseconds half of the callers were connected; `null` without any.
    pub p50_us: Option<u64>,
    /// In how many 99 of 100 were; at most 16 s are told apart.
    pub p99_us: Option<u64>,
}
