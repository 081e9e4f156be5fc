//! ServiceExports whose name is not a valid Service name. They belong to no service, and get a status that says so.

use super::cache::object::{ObjectKey, ObjectPart, ObservedObject, OwnedFieldsDigest, SinkKind};
use super::effect::{ApplyRequest, PlannedEvent, SinkEffect};
use super::plan::PlanContext;
use super::status_owner::StatusOwner;
use super::timers::KeyedTimers;
use sealane_agent_model::desired::{Condition, ConditionDraft};
use sealane_core::name::ServiceName;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The delay before retrying a status write that failed or was not observed.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The maximum number of ServiceExports with an invalid name that are tracked. Further ones get no status.
const MAX_TRACKED_EXPORTS: usize = 4_096;

/// A misnamed export and its observed state.
pub(super) type MisnamedExport = (ObjectKey, ObservedObject);

/// The misnamed exports and their work queue.
#[derive(Debug, Default)]
pub(super) struct MisnamedExports {
    all: BTreeMap<ObjectKey, ObservedObject>,
    /// The new or changed exports.
    new: BTreeSet<ObjectKey>,
    /// When to retry each attempted write of a ServiceExport's status.
    retries: KeyedTimers<ObjectKey>,
}

impl MisnamedExports {
    /// Replaces all entries after a list.
    pub(super) fn list(&mut self, all: Vec<MisnamedExport>) {
        self.all.clear();
        all.into_iter().for_each(|one| self.put(one));
    }

    /// Adds or updates an export.
    pub(super) fn put(&mut self, (key, seen): MisnamedExport) {
        if self.all.len() < MAX_TRACKED_EXPORTS || self.all.contains_key(&key) {
            self.all.insert(key.clone(), seen);
            self.new.insert(key);
        }
    }

    /// Removes an export, if it is tracked.
    pub(super) fn remove(&mut self, key: &ObjectKey) {
        self.all.remove(key);
    }

    /// The effects for up to `limit` exports whose status is out of date.
    pub(super) fn due(
        &mut self,
        setting: &PlanContext,
        now: Instant,
        limit: usize,
    ) -> Vec<(ObjectKey, Vec<SinkEffect>)> {
        let mut due = Vec::new();
        while due.len() < limit {
            let Some(key) = self.new.pop_first().or_else(|| self.retries.pop_due(now)) else { break };
            let Some(seen) = self.all.get(&key) else { continue };
            let effects = plan_effects(&key, seen, setting);
            if !effects.is_empty() {
                self.retries.set(key.clone(), now + RETRY_DELAY);
                due.push((key, effects));
            }
        }
        due
    }
}

/// The conditions of a misnamed export. No such Service can exist, so the reason is the standard `NoService`.
fn drafts(key: &ObjectKey) -> [ConditionDraft; 2] {
    let rule = ServiceName::parse(&key.name).err().map(|error| error.rule).unwrap_or_default();
    let message = format!(
        "no Service can have this name, which {rule}: give the ServiceExport the name of the Service that it is to export"
    );
    [
        ConditionDraft::new("Valid", "False", "NoService", message),
        ConditionDraft::new("Ready", "False", "Pending", "the export is not valid".to_owned()),
    ]
}

/// The status apply, and an Event if the condition is new; empty if the status is current.
fn plan_effects(key: &ObjectKey, seen: &ObservedObject, setting: &PlanContext) -> Vec<SinkEffect> {
    let stamp = |draft: ConditionDraft| draft.stamp(&seen.conditions, seen.generation, setting.now);
    let drafts = drafts(key);
    let force = match StatusOwner::of(key, seen, &drafts) {
        StatusOwner::OtherController(_) => return Vec::new(),
        claim => claim == StatusOwner::Agent,
    };
    let conditions = drafts.map(stamp);
    let mut body = json!({ "status": { "conditions": conditions } });
    let digest = OwnedFieldsDigest::of(SinkKind::Export, ObjectPart::Status, &body);
    if seen.matches(ObjectPart::Status, digest) {
        return Vec::new();
    }
    body["apiVersion"] = json!(setting.versions.of(SinkKind::Export));
    body["kind"] = json!(SinkKind::Export.as_str());
    body["metadata"] = json!({ "name": key.name, "namespace": key.namespace.as_str() });
    let resource_version = Some(seen.resource_version.clone());
    let mut effects = vec![SinkEffect::Apply(ApplyRequest {
        key: key.clone(),
        part: ObjectPart::Status,
        body,
        digest,
        content: digest,
        resource_version,
        force,
        claims_fields: false,
    })];
    let [valid, _] = conditions;
    let same =
        |c: &Condition| (&c.kind, &c.status, &c.message) == (&valid.kind, &valid.status, &valid.message);
    if !seen.conditions.iter().any(same) {
        let (regarding, uid) = (key.clone(), seen.uid.clone());
        effects.push(SinkEffect::RecordEvent(PlannedEvent {
            regarding,
            uid,
            warning: true,
            reason: valid.reason,
            message: valid.message,
        }));
    }
    effects
}

#[cfg(test)]
mod tests;
