//! What the events of `/events` carry.

use super::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The data of the event `revision`: something was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewRevision {
    /// The revision that the server has now. It is the event's id, too.
    pub revision: String,
}

/// The data of the event `problems`: they are others than before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FoundProblems {
    /// All that there are now, the worst first.
    pub problems: Vec<Problem>,
}

/// The data of the event `traffic`: the route `traffic` has other figures than before.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct NewTraffic {
    /// The connections that callers in all clusters made in the last minute.
    pub connections: u64,
    /// Those that failed.
    pub failures: u64,
}
