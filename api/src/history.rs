//! What changed, when, and by whom.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /api/v1/history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// How current this is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The changes, oldest first. An entry with the code `gap` says that some are missing.
    pub entries: Vec<HistoryEntry>,
    /// Since when nothing is missing, but for what the limit left out; `null` while nobody has written anything.
    pub complete_since: Option<String>,
    /// Whether there are earlier ones, which the limit left out.
    pub more: bool,
    /// The server whose record this is: the one that knows most.
    pub recorded_by: u64,
    /// Servers that did not answer, and may know more.
    pub unanswered: Vec<u64>,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEntry {
    /// The revision that it led to. Where a server tells what it saw of the servers, the revision that it had then.
    pub revision: String,
    /// When it was made; changes of endpoints are summed for a minute, and have the time of the last one.
    pub at: String,
    /// Who made it: an administrator by name, `agent of CLUSTER`, `server ID`, or `the servers`.
    pub by: String,
    /// What kind of change it is, such as `export-added`. Once released, a code keeps its meaning.
    pub code: String,
    /// What changed, as a sentence.
    pub what: String,
    /// What was changed.
    pub subject: HistorySubject,
}

/// What was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistorySubject {
    /// `federation`, `server`, `cluster` or `service`.
    pub kind: String,
    /// Its name, or a server's id; empty for the federation.
    pub name: String,
    /// The cluster that exports the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}
