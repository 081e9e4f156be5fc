//! Gateway API's status lists, which several controllers share.
//!
//! Invariant: other controllers' entries and the order of all entries are kept, so two controllers never undo each other's writes.

use crate::condition::{Condition, ConditionDraft, shorten};
use sealane_core::time::Millis;
use sealane_route::compile::RouteCondition;
use serde::Deserialize;
use serde_json::{Value, json};

/// Renders the conditions of one generation of an object.
#[derive(Clone, Copy)]
pub(crate) struct ConditionStamp {
    /// 0 in a manifest.
    pub(crate) generation: u64,
    pub(crate) now: Millis,
}

impl ConditionStamp {
    /// Unchanged transition times come from `stored["conditions"]`.
    pub(crate) fn apply(self, conditions: &[RouteCondition], stored: &Value) -> Vec<Value> {
        let generation = i64::try_from(self.generation).ok().filter(|generation| *generation > 0);
        let stored = Vec::<Condition>::deserialize(&stored["conditions"]).unwrap_or_default();
        let stamp = |condition: &RouteCondition| {
            let status = if condition.is_true { "True" } else { "False" };
            let draft = ConditionDraft::new(
                condition.kind,
                status,
                condition.reason,
                shorten(condition.message.clone()),
            );
            json!(draft.stamp(&stored, generation, self.now))
        };
        conditions.iter().map(stamp).collect()
    }

    /// Replaces a controller's entries in a route's list `status.parents`.
    pub(crate) fn parents(
        self,
        controller: &str,
        desired: Vec<(&Value, Vec<RouteCondition>)>,
        stored: &Value,
    ) -> Value {
        Value::Array(merge_entries(
            stored,
            desired,
            |old| old["controllerName"] == controller,
            |(reference, _), old| **reference == old["parentRef"],
            |(reference, conditions), old| json!({"parentRef": reference, "controllerName": controller, "conditions": self.apply(&conditions, old)}),
        ))
    }
}

/// Replaces our entries in the list `stored` with `desired`. `render` gets the stored entry that it replaces, or null.
pub(crate) fn merge_entries<T>(
    stored: &Value,
    mut desired: Vec<T>,
    is_ours: impl Fn(&Value) -> bool,
    replaces: impl Fn(&T, &Value) -> bool,
    render: impl Fn(T, &Value) -> Value,
) -> Vec<Value> {
    let mut entries = Vec::new();
    for old in stored.as_array().into_iter().flatten() {
        if !is_ours(old) {
            entries.push(old.clone());
        } else if let Some(at) = desired.iter().position(|entry| replaces(entry, old)) {
            entries.push(render(desired.remove(at), old));
        }
    }
    entries.extend(desired.into_iter().map(|entry| render(entry, &Value::Null)));
    entries
}
