//! The written conditions of each file, for their transition times.

use sealane_agent_model::desired::Condition;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Written {
    #[serde(default)]
    status: Option<WrittenStatus>,
}

#[derive(Deserialize)]
struct WrittenStatus {
    #[serde(default)]
    conditions: Vec<Condition>,
}

/// The status conditions last written to each output file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transitions(BTreeMap<String, Vec<Condition>>);

impl Transitions {
    /// Records a file's conditions. An unparsable file has none.
    pub fn learn(&mut self, path: &str, text: &str) {
        let written: Option<Written> = serde_saphyr::from_str(text).ok();
        let conditions = written.and_then(|w| w.status).map(|s| s.conditions).unwrap_or_default();
        if conditions.is_empty() {
            self.0.remove(path);
        } else {
            self.0.insert(path.to_owned(), conditions);
        }
    }

    /// Drops the conditions of a removed file.
    pub fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }

    /// The status conditions last written to a file.
    #[must_use]
    pub fn of(&self, path: &str) -> &[Condition] {
        self.0.get(path).map(Vec::as_slice).unwrap_or_default()
    }
}
