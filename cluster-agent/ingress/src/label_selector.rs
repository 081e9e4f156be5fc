//! Kubernetes label selectors.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// A selector. An empty one matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct LabelSelector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<LabelRequirement>,
}

impl LabelSelector {
    pub(crate) fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_met = |wanted: &LabelRequirement| wanted.matches(labels.get(&wanted.key).map(String::as_str));
        self.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(is_met)
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.match_expressions.iter().all(LabelRequirement::is_valid)
    }
}

/// One entry of `matchExpressions`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LabelRequirement {
    /// The label's key.
    pub key: String,
    /// The test.
    pub operator: SelectorOperator,
    /// The values for `In` and `NotIn`.
    #[serde(default)]
    pub values: BTreeSet<String>,
}

/// The test of a [`LabelRequirement`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum SelectorOperator {
    /// The label has one of the values.
    In,
    /// The label is absent, or has another value.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
}

impl LabelRequirement {
    /// Whether the label's value, or its absence, meets the requirement.
    #[must_use]
    pub fn matches(&self, value: Option<&str>) -> bool {
        let is_named = || value.is_some_and(|value| self.values.contains(value));
        match self.operator {
            SelectorOperator::In => is_named(),
            SelectorOperator::NotIn => !is_named(),
            SelectorOperator::Exists => value.is_some(),
            SelectorOperator::DoesNotExist => value.is_none(),
        }
    }

    /// Whether there are values exactly if the operator takes them.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.values.is_empty() != matches!(self.operator, SelectorOperator::In | SelectorOperator::NotIn)
    }
}
