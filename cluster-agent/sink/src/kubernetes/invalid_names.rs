//! ServiceExports whose name is not a valid Service name. They belong to no service, and get a status that says so.

use super::cache::object::{Digest, Kind, ObjectKey, Part, Seen};
use super::effect::{Apply, Effect, Note};
use super::plan::Setting;
use super::status_owner::Claim;
use super::timers::Timers;
use sealane_agent_model::desired::{Condition, Draft};
use sealane_core::name::ServiceName;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The delay before retrying a status write that failed or was not observed.
const RETRY: Duration = Duration::from_secs(30);
/// Exports beyond this limit get no status.
const MOST: usize = 4_096;

/// A misnamed export and its observed state.
pub(super) type Misnamed = (ObjectKey, Seen);

/// The misnamed exports and their work queue.
#[derive(Debug, Default)]
pub(super) struct MisnamedExports {
    all: BTreeMap<ObjectKey, Seen>,
    /// The new or changed exports.
    new: BTreeSet<ObjectKey>,
    /// The retry timers of attempted writes.
    tried: Timers<ObjectKey>,
}

impl MisnamedExports {
    /// Replaces all entries after a list.
    pub(super) fn list(&mut self, all: Vec<Misnamed>) {
        self.all.clear();
        all.into_iter().for_each(|one| self.put(one));
    }

    /// Adds or updates an export.
    pub(super) fn put(&mut self, (key, seen): Misnamed) {
        if self.all.len() < MOST || self.all.contains_key(&key) {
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
        setting: &Setting,
        now: Instant,
        room: usize,
    ) -> Vec<(ObjectKey, Vec<Effect>)> {
        let mut due = Vec::new();
        while due.len() < room {
            let Some(key) = self.new.pop_first().or_else(|| self.tried.due(now)) else { break };
            let Some(seen) = self.all.get(&key) else { continue };
            let effects = steps(&key, seen, setting);
            if !effects.is_empty() {
                self.tried.set(key.clone(), now + RETRY);
                due.push((key, effects));
            }
        }
        due
    }
}

/// The conditions of a misnamed export. No such Service can exist, so the reason is the standard `NoService`.
fn drafts(key: &ObjectKey) -> [Draft; 2] {
    let rule = ServiceName::parse(&key.name).err().map(|error| error.rule).unwrap_or_default();
    let message = format!(
        "no Service can have this name, which {rule}: give the ServiceExport the name of the Service that it is to export"
    );
    [
        Draft::new("Valid", "False", "NoService", message),
        Draft::new("Ready", "False", "Pending", "the export is not valid".to_owned()),
    ]
}

/// The status apply, and an Event if the condition is new; empty if the status is current.
fn steps(key: &ObjectKey, seen: &Seen, setting: &Setting) -> Vec<Effect> {
    let stamp = |draft: Draft| draft.stamp(&seen.conditions, seen.generation, setting.now);
    let drafts = drafts(key);
    let force = match Claim::of(key, seen, &drafts) {
        Claim::Theirs(_) => return Vec::new(),
        claim => claim == Claim::Ours,
    };
    let conditions = drafts.map(stamp);
    let mut body = json!({ "status": { "conditions": conditions } });
    let digest = Digest::of(Kind::Export, Part::Status, &body);
    if seen.is(Part::Status, digest) {
        return Vec::new();
    }
    body["apiVersion"] = json!(setting.versions.of(Kind::Export));
    body["kind"] = json!(Kind::Export.as_str());
    body["metadata"] = json!({ "name": key.name, "namespace": key.namespace.as_str() });
    let over = Some(seen.resource_version.clone());
    let mut effects = vec![Effect::Apply(Apply {
        key: key.clone(),
        part: Part::Status,
        body,
        digest,
        content: digest,
        over,
        force,
        claims: false,
    })];
    let [valid, _] = conditions;
    let same =
        |c: &Condition| (&c.kind, &c.status, &c.message) == (&valid.kind, &valid.status, &valid.message);
    if !seen.conditions.iter().any(same) {
        let (about, uid) = (key.clone(), seen.uid.clone());
        effects.push(Effect::Tell(Note {
            about,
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
