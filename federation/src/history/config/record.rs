//! Turns an agent's report into a record. Pure.
//!
//! Invariant: an agent cannot choose a record's cluster or author, date it in the future, or exceed the size limits.

use crate::history::entry_builder::{CLUSTER_KIND, GAP_CODE, HistoryLogEntry, entry};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::text::truncate_with_ellipsis;
use sealane_core::time::Millis;
use sealane_diagnostics::history::{ObjectAction, ObjectChangeText, SERVERS_AUTHOR};
use sealane_proto::federation::v1::{ConfigAction, ConfigChange, ConfigCursor};
use sealane_proto::{InvalidMessage, MAX_CHANGED_SERVICES};
use sealane_trust::clock::rfc3339;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The id of the gap that replaces a cluster's evicted records.
pub(super) const EVICTION_ID: u64 = 0;
const MAX_KIND_BYTES: usize = 32;
/// The longest `namespace/name` in Kubernetes.
const MAX_NAME_BYTES: usize = 317;
/// The approximate memory of a record without its message, and of each of its services without the name.
const RECORD_OVERHEAD_BYTES: usize = 500;
const SERVICE_OVERHEAD_BYTES: usize = 50;

/// One reported change, as it is stored and sent to other servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfigRecord {
    pub(super) cluster: String,
    /// The time of the change by the agent's clock.
    pub(super) id: u64,
    digest: u64,
    /// The time of the change, and of its report, by the servers' clock.
    pub(super) at: u64,
    pub(super) received: u64,
    /// The services that the change concerns.
    pub(super) services: BTreeSet<String>,
    pub(super) federated: bool,
    /// `None` if the record only moves the cursor.
    pub(super) entry: Option<HistoryLogEntry>,
}

/// The circumstances of an agent's report.
pub(crate) struct ReportContext<'a> {
    pub(crate) cluster: &'a ClusterName,
    pub(crate) state: &'a State,
    pub(crate) now: Millis,
    pub(crate) agent_now: Millis,
}

impl ReportContext<'_> {
    /// Builds the record that follows `previous`.
    pub(crate) fn record(
        &self,
        change: ConfigChange,
        previous: Option<&ConfigRecord>,
    ) -> Result<ConfigRecord, InvalidMessage> {
        let cursor = change.cursor.filter(|cursor| cursor.time_ms != EVICTION_ID);
        let cursor = cursor.ok_or_else(|| InvalidMessage::new("cursor", "is missing"))?;
        let services = parse_services(&change.services, "services")?;
        let backends = parse_services(&change.backends, "backends")?;
        let previous_at = previous.map_or(0, |previous| previous.at);
        let at = self.now.0.saturating_sub(self.agent_now.since(Millis(cursor.time_ms)));
        let mut record = ConfigRecord {
            cluster: self.cluster.to_string(),
            id: cursor.time_ms,
            digest: cursor.digest,
            at: at.max(previous_at + 1).min(self.now.0),
            received: self.now.0,
            services: BTreeSet::new(),
            federated: change.federated,
            entry: None,
        };
        let (revision, by) = (self.state.meta.revision, format!("agent of {}", self.cluster));
        let action = match change.action() {
            ConfigAction::Added => ObjectAction::Added,
            ConfigAction::Changed => ObjectAction::Changed,
            ConfigAction::Removed => ObjectAction::Removed,
            ConfigAction::Unspecified => return Ok(record),
            ConfigAction::Gap => {
                let what = format!(
                    "changes of routes or policies in {} after {} are missing: no agent was running, or it could not report them",
                    self.cluster,
                    rfc3339(Millis(previous_at))
                );
                record.entry = Some(record.gap(revision.to_string(), by, what));
                return Ok(record);
            }
        };
        let text = ObjectChangeText {
            cluster: self.cluster,
            action,
            kind: &truncate_with_ellipsis(change.kind, MAX_KIND_BYTES),
            name: &truncate_with_ellipsis(change.name, MAX_NAME_BYTES),
            services: &services,
            details: &change.details,
            is_federated: change.federated,
        };
        let mut entry = entry(revision, Millis(record.at), &by, text.to_change(self.state));
        if change.found_at_start {
            entry.what.push_str(" (while its agent was not running)");
        }
        // Truncation keeps the capacity of the untruncated message.
        entry.what.shrink_to_fit();
        let services = services.iter().chain(&backends).map(ToString::to_string).collect();
        Ok(ConfigRecord { services, entry: Some(entry), ..record })
    }
}

fn parse_services(names: &[String], field: &str) -> Result<Vec<ServiceKey>, InvalidMessage> {
    let parse = |name: &String| {
        ServiceKey::parse(name).map_err(|error| InvalidMessage::new(field, error.to_string()))
    };
    names.iter().take(MAX_CHANGED_SERVICES).map(parse).collect()
}

impl ConfigRecord {
    pub(crate) fn cursor(&self) -> ConfigCursor {
        ConfigCursor { time_ms: self.id, digest: self.digest }
    }

    pub(super) fn order(&self) -> (u64, u64) {
        (self.at, self.id)
    }

    /// The bytes that count against the cluster's limit.
    pub(super) fn size(&self) -> usize {
        let services: usize = self.services.iter().map(|name| name.len() + SERVICE_OVERHEAD_BYTES).sum();
        RECORD_OVERHEAD_BYTES + services + self.entry.as_ref().map_or(0, |entry| entry.what.len())
    }

    /// The gap that replaces this record and all earlier ones.
    pub(super) fn to_eviction_gap(&self) -> ConfigRecord {
        let what = format!(
            "earlier changes of routes and policies in {} were deleted, because it made too many",
            self.cluster
        );
        let revision = self.entry.as_ref().map_or("0.0", |entry| &entry.revision).to_owned();
        let entry = Some(self.gap(revision, SERVERS_AUTHOR.to_owned(), what));
        ConfigRecord { id: EVICTION_ID, services: BTreeSet::new(), entry, ..self.clone() }
    }

    fn gap(&self, revision: String, by: String, what: String) -> HistoryLogEntry {
        let (code, kind, name) = (GAP_CODE.to_owned(), CLUSTER_KIND.to_owned(), self.cluster.clone());
        HistoryLogEntry { revision, at: self.at, by, code, what, kind, name, cluster: None, object: None }
    }
}
