//! Remembers the status conditions written to each output file, so that an unchanged condition keeps its
//! `lastTransitionTime`.

use sealane_agent_model::desired::Condition;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct ConditionsDocument {
    #[serde(default)]
    status: Option<ConditionsDocumentStatus>,
}

#[derive(Deserialize)]
struct ConditionsDocumentStatus {
    #[serde(default)]
    conditions: Vec<Condition>,
}

/// The status conditions last written to each output file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConditionHistory(BTreeMap<String, Vec<Condition>>);

impl ConditionHistory {
    /// Remembers the status conditions in an output file's text. An unparsable file counts as having none.
    pub fn record(&mut self, path: &str, text: &str) {
        let written: Option<ConditionsDocument> = serde_saphyr::from_str(text).ok();
        let conditions = written.and_then(|w| w.status).map(|s| s.conditions).unwrap_or_default();
        if conditions.is_empty() {
            self.0.remove(path);
        } else {
            self.0.insert(path.to_owned(), conditions);
        }
    }

    /// Forgets the status conditions of an output file that was removed.
    pub fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }

    /// The status conditions last written to a file.
    #[must_use]
    pub fn of(&self, path: &str) -> &[Condition] {
        self.0.get(path).map(Vec::as_slice).unwrap_or_default()
    }
}
