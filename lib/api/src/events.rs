//! The payloads of the `/events` stream.

use super::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The data of the event `revision`: the replicated state changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewRevision {
    /// The server's current revision, which is also the event id.
    pub revision: String,
}

/// The data of the event `problems`: the problems changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FoundProblems {
    /// All current problems, worst first.
    pub problems: Vec<Problem>,
}

/// The data of the event `traffic`: the totals of `GET /api/v1/traffic` changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct NewTraffic {
    /// The connections that callers in all clusters made in the last minute.
    pub connections: u64,
    /// The number of connections that failed in the last minute.
    pub failures: u64,
}
