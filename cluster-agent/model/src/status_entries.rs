//! The conditions of Gateway API objects, and one controller's entries in a list that controllers share. Pure.

use crate::condition::{Condition, ConditionDraft, shorten};
use sealane_core::time::Millis;
use sealane_route::compile::RouteCondition;
use serde::Deserialize;
use serde_json::{Value, json};

/// What a controller adds to the conditions that it writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StatusStamp {
    pub(crate) controller: &'static str,
    /// The generation that the conditions describe; 0 if the object has none.
    pub(crate) generation: u64,
    pub(crate) now: Millis,
}

impl StatusStamp {
    /// Completes conditions. Those whose status is the same in `before.conditions` keep their transition time.
    pub(crate) fn conditions(self, conditions: Vec<RouteCondition>, before: &Value) -> Vec<Condition> {
        let generation = i64::try_from(self.generation).ok().filter(|generation| *generation > 0);
        let before = Vec::<Condition>::deserialize(&before["conditions"]).unwrap_or_default();
        let stamp = |RouteCondition { kind, is_true, reason, message }| {
            let status = if is_true { "True" } else { "False" };
            ConditionDraft::new(kind, status, reason, shorten(message)).stamp(&before, generation, self.now)
        };
        conditions.into_iter().map(stamp).collect()
    }

    /// Replaces this controller's entries in the list `before`. `field` is `parentRef` or `ancestorRef`.
    pub(crate) fn entries(
        self,
        field: &str,
        mut own: Vec<(&Value, Vec<RouteCondition>)>,
        before: &Value,
    ) -> Value {
        let entry = |(reference, conditions): (&Value, _), before: &Value| json!({field: reference, "controllerName": self.controller, "conditions": self.conditions(conditions, before)});
        // Keep the order of the entries, so that two controllers never undo each other's writes.
        let mut entries = Vec::new();
        for old in before.as_array().into_iter().flatten() {
            if old["controllerName"] != self.controller {
                entries.push(old.clone());
            } else if let Some(at) = own.iter().position(|(reference, _)| **reference == old[field]) {
                entries.push(entry(own.remove(at), old));
            }
        }
        entries.extend(own.into_iter().map(|parent| entry(parent, &Value::Null)));
        Value::Array(entries)
    }
}
