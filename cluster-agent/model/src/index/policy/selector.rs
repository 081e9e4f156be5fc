//! The label selector that decides which pods a policy applies to.

use crate::index::FieldError;
use sealane_agent_ingress::label_selector::{LabelRequirement, SelectorOperator};
use sealane_core::text::is_likely_typo;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum number of labels stored per pod. A pod with more has none stored, so that pod authors cannot exhaust the
/// agent's memory.
const MAX_POD_LABELS: usize = 128;

/// The labels of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct PodLabels {
    /// Sorted by key. A map would take 500 bytes more for each pod.
    known: Arc<[(Box<str>, Box<str>)]>,
    /// Whether the labels are unknown, as when they are too many to store. Then every selector matches, so a pod cannot escape a
    /// policy by adding labels.
    is_unknown: bool,
}

impl From<BTreeMap<String, String>> for PodLabels {
    fn from(labels: BTreeMap<String, String>) -> Self {
        match labels.len() > MAX_POD_LABELS {
            true => PodLabels::unknown(),
            false => PodLabels {
                known: labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
                is_unknown: false,
            },
        }
    }
}

impl PodLabels {
    /// Labels that every selector matches.
    pub(crate) fn unknown() -> Self {
        PodLabels { known: Arc::default(), is_unknown: true }
    }

    /// Whether every selector matches, because the labels are unknown.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// The keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.known.iter().map(|(key, value)| (&**key, &**value))
    }

    pub(crate) fn without(&self, keys: &[&str]) -> Self {
        let known = self.known.iter().filter(|(key, _)| !keys.contains(&&**key)).cloned().collect();
        PodLabels { known, is_unknown: self.is_unknown }
    }

    /// The value of a label.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.known.binary_search_by_key(&key, |(key, _)| key).ok().map(|at| &*self.known[at].1)
    }
}

/// A Kubernetes label selector. An empty selector matches all pods.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PodSelector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<LabelRequirement>,
    /// Whether the pod selector, its `matchLabels` or its `matchExpressions` was written as an empty `{}` or `[]`.
    #[serde(skip)]
    pub(super) has_empty_field: bool,
}

impl PodSelector {
    /// Whether the selector is empty and thus matches all pods.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.match_labels.is_empty() && self.match_expressions.is_empty()
    }

    /// Whether the selector matches a pod with these labels.
    #[must_use]
    pub fn selects(&self, labels: &PodLabels) -> bool {
        labels.is_unknown
            || (self.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
                && self.match_expressions.iter().all(|wanted| wanted.matches(labels.get(&wanted.key))))
    }

    /// The value that `matchLabels` requires for a label key.
    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.match_labels.get(key).map(String::as_str)
    }

    /// Whether `matchLabels` requires this value for some key.
    pub(crate) fn has_value(&self, value: &str) -> bool {
        self.match_labels.values().any(|own| own == value)
    }

    /// The label of a pod, as `key=value`, if `matchLabels` misses the pod only by a typo in it. Labels that differ only in
    /// their digits, such as `v1` and `v2`, are no typos.
    pub(crate) fn similar_label(&self, labels: &PodLabels) -> Option<String> {
        let mut unmet =
            self.match_labels.iter().filter(|(key, value)| labels.get(key) != Some(value.as_str()));
        let (Some((key, value)), None) = (unmet.next(), unmet.next()) else { return None };
        let letters = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let is_typo = |one: &str, other: &str| is_likely_typo(one, other) && letters(one) != letters(other);
        let (key, value) = labels.known.iter().find(|(own_key, own_value)| {
            **own_key == **key && is_typo(own_value, value) || **own_value == **value && is_typo(own_key, key)
        })?;
        Some(format!("{key}={value}"))
    }

    /// The error for a part that had a value in `previous` and is now empty, as an unset template variable leaves it.
    #[must_use]
    pub fn emptied_field(&self, previous: &PodSelector) -> Option<FieldError> {
        let reason = "has an empty value where the previous version had one; fill it in, or remove the field";
        self.is_emptied(previous).then(|| FieldError::new("spec.podSelector", reason))
    }

    /// Whether the selector has `{}`, `[]` or `""` where its previous version had a value.
    pub(super) fn is_emptied(&self, previous: &PodSelector) -> bool {
        let lost_labels = self.match_labels.is_empty() && !previous.match_labels.is_empty();
        let lost_expressions = self.match_expressions.is_empty() && !previous.match_expressions.is_empty();
        let had_value = |key: &str| previous.label(key).is_some_and(|value| !value.is_empty());
        let has_blank =
            |selector: &PodSelector| selector.match_expressions.iter().any(|e| e.values.contains(""));
        (self.has_empty_field && (lost_labels || lost_expressions))
            || self.match_labels.iter().any(|(key, value)| value.is_empty() && had_value(key))
            || (has_blank(self) && !has_blank(previous))
    }

    /// Finds an invalid label key or value. Such a selector matches no pod and would leave its pods unprotected.
    fn invalid_label(&self) -> Option<String> {
        let is_value =
            |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
        let is_key = |text: &str| text.split('/').all(|part| !part.is_empty() && is_value(part));
        let mut keys = self.match_labels.keys().chain(self.match_expressions.iter().map(|e| &e.key));
        let mut values =
            self.match_labels.values().chain(self.match_expressions.iter().flat_map(|e| &e.values));
        let invalid = keys.find(|key| !is_key(key)).or_else(|| values.find(|value| !is_value(value)))?;
        let truncated: String = invalid.chars().take(80).collect();
        Some(format!("{truncated:?} is not a valid label key or value"))
    }

    /// Finds an error that makes the selector match nothing, or not what its author meant.
    pub(super) fn validation_error(&self) -> Option<String> {
        if let Some(invalid) = self.invalid_label() {
            return Some(invalid);
        }
        let LabelRequirement { key, operator, .. } =
            self.match_expressions.iter().find(|wanted| !wanted.is_valid())?;
        Some(match operator {
            SelectorOperator::In | SelectorOperator::NotIn => {
                format!("{operator:?} of the label {key:?} needs values")
            }
            SelectorOperator::Exists | SelectorOperator::DoesNotExist => {
                format!("{operator:?} of the label {key:?} takes no values")
            }
        })
    }
}

/// The syntax of `kubectl --selector`.
impl fmt::Display for PodSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = self.match_labels.iter().map(|(key, value)| format!("{key}={value}"));
        let expressions = self.match_expressions.iter().map(|LabelRequirement { key, operator, values }| {
            let values = Vec::from_iter(values.iter().map(String::as_str)).join(",");
            match operator {
                SelectorOperator::In => format!("{key} in ({values})"),
                SelectorOperator::NotIn => format!("{key} notin ({values})"),
                SelectorOperator::Exists => key.clone(),
                SelectorOperator::DoesNotExist => format!("!{key}"),
            }
        });
        f.write_str(&Vec::from_iter(labels.chain(expressions)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn labels(labels: &[(&str, &str)]) -> PodLabels {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        labels.collect::<BTreeMap<_, _>>().into()
    }

    #[test]
    fn all_selector_terms_must_match() {
        let selector = json!({ "matchLabels": { "app": "cart" }, "matchExpressions": [
            { "key": "tier", "operator": "In", "values": ["a", "b"] },
            { "key": "old", "operator": "DoesNotExist" },
            { "key": "zone", "operator": "NotIn", "values": ["x"] },
            { "key": "team", "operator": "Exists" },
        ] });
        let selector: PodSelector = serde_json::from_value(selector).unwrap();
        assert_eq!((selector.validation_error(), selector.is_empty()), (None, false));
        let good = [("app", "cart"), ("tier", "b"), ("team", "")];
        assert!(selector.selects(&labels(&good)));
        for other in [("app", "web"), ("tier", "c"), ("old", ""), ("zone", "x")] {
            assert!(!selector.selects(&labels(&[&good[..], &[other]].concat())), "{other:?}");
        }
        assert!(!selector.selects(&labels(&good[..2])));
    }

    #[test]
    fn a_pod_escapes_no_policy_by_having_many_labels() {
        let many: BTreeMap<String, String> =
            (0..=MAX_POD_LABELS).map(|n| (n.to_string(), String::new())).collect();
        let selector = json!({ "matchLabels": { "app": "cart" } });
        let selector: PodSelector = serde_json::from_value(selector).unwrap();
        assert!(selector.selects(&PodLabels::from(many)));
        assert!(!selector.selects(&PodLabels::default()));
    }

    #[test]
    fn operator_without_values_is_invalid() {
        let flaw = |operator: &str, values: &[&str]| {
            let wanted = json!({ "key": "app", "operator": operator, "values": values });
            serde_json::from_value::<PodSelector>(json!({ "matchExpressions": [wanted] }))
                .unwrap()
                .validation_error()
        };
        assert_eq!(flaw("In", &[]).as_deref(), Some("In of the label \"app\" needs values"));
        assert_eq!(flaw("Exists", &["a"]).as_deref(), Some("Exists of the label \"app\" takes no values"));
        assert_eq!(flaw("NotIn", &["a"]), None);
    }
}
