//! Remembers the status conditions written to each output file, so that an unchanged condition keeps its
//! `lastTransitionTime`.

use sealane_agent_model::desired::Condition;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct StatusDocument {
    #[serde(default)]
    status: Value,
}

/// The status last written to one output file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WrittenStatus {
    conditions: Vec<Condition>,
    /// The whole field `status`, for a file in `routes` or `gateways`.
    whole: Value,
}

/// The status conditions last written to each output file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConditionHistory(BTreeMap<String, WrittenStatus>);

impl ConditionHistory {
    /// Remembers the status conditions in an output file's text. An unparsable file counts as having none.
    pub fn record(&mut self, path: &str, text: &str) {
        let status = serde_saphyr::from_str(text).map_or(Value::Null, |file: StatusDocument| file.status);
        if status.is_null() {
            return self.forget(path);
        }
        let conditions = Vec::deserialize(&status["conditions"]).unwrap_or_default();
        let whole =
            if path.starts_with("routes/") || path.starts_with("gateways/") { status } else { Value::Null };
        self.0.insert(path.to_owned(), WrittenStatus { conditions, whole });
    }

    /// Forgets the status conditions of an output file that was removed.
    pub fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }

    /// The status conditions last written to a file.
    #[must_use]
    pub fn of(&self, path: &str) -> &[Condition] {
        self.0.get(path).map(|status| status.conditions.as_slice()).unwrap_or_default()
    }

    /// The field `status` last written to a file in `routes` or `gateways`.
    pub(super) fn status(&self, path: &str) -> &Value {
        self.0.get(path).map_or(&Value::Null, |status| &status.whole)
    }
}
