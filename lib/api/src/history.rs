//! Response types of `/history`.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `GET /api/v1/history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The changes, oldest first. An entry with the code `gap` says that some are missing.
    pub entries: Vec<HistoryEntry>,
    /// The time since which the history is complete, apart from entries omitted because of the request's `limit`; `null`
    /// before anything was recorded.
    pub complete_since: Option<String>,
    /// Whether earlier history entries were omitted because of the request's `limit`.
    pub more: bool,
    /// The id of the server that recorded these entries: the server with the most complete history.
    pub recorded_by: u64,
    /// The servers that did not respond and may have more entries.
    pub unanswered: Vec<u64>,
}

/// One entry of the change history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEntry {
    /// The revision of the replicated state that this change produced. If the history entry is one server's report about
    /// other servers, this is the reporting server's revision at that time.
    pub revision: String,
    /// The time of the change. Endpoint changes are aggregated for a minute and carry the time of the last one.
    pub at: String,
    /// The author of the change: an administrator's name, `agent of CLUSTER`, `server ID`, or `the servers`.
    pub by: String,
    /// The type of change, such as `export-added`. Once released, a code keeps its meaning.
    pub code: String,
    /// A one-sentence description of the change.
    pub what: String,
    /// The object that was changed.
    pub subject: HistorySubject,
}

/// The object that a history entry is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistorySubject {
    /// The object's kind: `federation`, `server`, `cluster` or `service`.
    pub kind: String,
    /// The object's name, or a server's id; empty for the federation.
    pub name: String,
    /// The cluster that exports the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}
