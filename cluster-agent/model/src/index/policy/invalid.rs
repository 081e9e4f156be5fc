//! What an invalid AccessPolicy does.
//!
//! It admits no caller and rejects plaintext. Other policies can still admit callers, so that is not enough for a policy that may hold
//! a deny. Such a policy denies every caller instead.

use super::{IndexedPolicy, PodMtlsMode, PolicyKey};
use crate::index::FieldError;
use sealane_core::text::is_likely_typo;
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};
use sealane_route::spec::{CONNECTION_FIELDS, CREDENTIAL_FIELDS, REQUEST_FIELDS};
use serde_json::Value;
use std::sync::Arc;

impl IndexedPolicy {
    /// Whether the policy has a deny rule, or is invalid and may hold one.
    #[must_use]
    pub fn may_deny(&self) -> bool {
        self.rules().iter().any(AccessRule::is_deny)
    }

    /// Whether the policy is invalid and may hold a deny.
    #[must_use]
    pub fn denies_all(&self) -> bool {
        self.rules() == [AccessRule::deny_all()]
    }

    /// Whether the policy has all deny rules of `other`, in a mode that is at least as strict. Selectors are not compared.
    #[must_use]
    pub fn has_denies_of(&self, other: &IndexedPolicy) -> bool {
        let mut denies = other.rules().iter().filter(|rule| rule.is_deny());
        denies.all(|deny| self.mode() <= other.mode() && (self.denies_all() || self.rules().contains(deny)))
    }

    /// Makes the policy deny every caller, whatever other policies allow.
    pub fn deny_all(&mut self, key: &PolicyKey, mode: PolicyMode) {
        self.fail_closed(AccessPolicy::new(key, mode, vec![AccessRule::deny_all()]));
    }

    /// Replaces the rules of a policy that has errors.
    pub(super) fn invalidate(&mut self, key: &PolicyKey, mode: PolicyMode, may_hold_deny: bool) {
        let rules = Vec::from_iter(may_hold_deny.then(AccessRule::deny_all));
        self.fail_closed(AccessPolicy::new(key, mode, rules));
    }

    fn fail_closed(&mut self, access: AccessPolicy) {
        self.access = Some(Arc::new(access));
        self.mtls = self.target.has_pods().then_some(PodMtlsMode::Strict);
        self.key_sources.clear();
    }
}

/// Whether a key has the word `deny`, `except` or `exceptAny`, perhaps misspelled.
#[must_use]
pub fn resembles_deny_key(key: &str) -> bool {
    // Ordinary labels such as `demo` and `dept` are two edits from `deny`, but lack two of its letters.
    let is_typo_of = |word: &str, name: &str| {
        is_likely_typo(word, name) && name.chars().filter(|letter| !word.contains(*letter)).count() < 2
    };
    let is_deny = |word: &str| ["deny", "except", "exceptany"].iter().any(|name| is_typo_of(word, name));
    key.to_ascii_lowercase().split(|c: char| !c.is_ascii_alphabetic()).any(is_deny)
}

fn resembles(key: &str, lowercase_names: &[&str]) -> bool {
    let key = key.to_ascii_lowercase();
    lowercase_names.iter().any(|name| is_likely_typo(&key, name))
}

/// Whether the author of an invalid policy may have written a deny. That is ruled out only if every part is recognizable as
/// something else.
pub(super) fn may_hold_deny(spec: &Value, header_errors: &[FieldError]) -> bool {
    let may_be_rules = |error: &FieldError| {
        spec.get("rules").is_none() || error.field.contains("rules") || resembles_deny_key(&error.field)
    };
    let field_may_deny = |(name, value): (&String, &Value)| match resembles(name, &["rules"]) {
        true => !value.is_null() && value.as_array().is_none_or(|rules| !rules.iter().all(is_allow_rule)),
        false => !resembles(name, &["podselector", "targetref", "mode", "mtls"]),
    };
    header_errors.iter().any(may_be_rules)
        || has_deny_key(spec)
        || spec.as_object().map_or(!spec.is_null(), |fields| fields.iter().any(field_may_deny))
}

fn is_allow_rule(rule: &Value) -> bool {
    let known = [CONNECTION_FIELDS, REQUEST_FIELDS, CREDENTIAL_FIELDS, &["http"]].concat();
    rule.as_object()
        .is_some_and(|fields| !fields.is_empty() && fields.keys().all(|name| resembles(name, &known)))
}

fn has_deny_key(value: &Value) -> bool {
    match value {
        // A key with a text is a label, which may have any name.
        Value::Object(fields) => fields
            .iter()
            .any(|(key, value)| !value.is_string() && resembles_deny_key(key) || has_deny_key(value)),
        Value::Array(items) => items.iter().any(has_deny_key),
        // A block of text swallows the lines that are indented into it.
        Value::String(text) => text.contains("deny:"),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests;
