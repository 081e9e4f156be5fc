//! Parses user-written AccessPolicies. An API server rejects most of these errors, but manifest files may contain anything.

use super::fields::{MAX_LIST_ITEMS, NO_VALUE_ERROR};
use super::header::misplaced_labels;
use super::invalid::may_hold_deny;
use super::rule::RuleParser;
use super::target::check_target_ref;
use super::{IndexedPolicy, PodMtlsMode, PodSelector, PolicyKey, PolicyTarget};
use crate::index::last_applied::spec_with_nulls;
use crate::index::{FieldError, FieldErrors, describe_parse_error, millis, name_of, namespace_of};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::sync::Arc;

/// An AccessPolicy. The agent owns its status and does not read it here.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct AccessPolicyObject {
    /// The AccessPolicy's metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// The AccessPolicy's spec as raw JSON. An invalid spec makes the policy deny callers, instead of making the object fail
    /// to parse.
    #[serde(default)]
    pub spec: Option<Value>,
    /// The errors in the AccessPolicy's top-level fields and metadata. Only the code that reads the raw object can find
    /// them: see [`header_errors`](super::header_errors).
    #[serde(skip)]
    pub header_flaws: FieldErrors,
}

impl IndexedPolicy {
    /// Reduces a policy. Any invalid field is reported and makes the policy deny all callers.
    ///
    /// # Errors
    /// Fails if the name is missing or the namespace is invalid.
    pub fn reduce(
        object: AccessPolicyObject,
        field_errors: &mut FieldErrors,
    ) -> Result<(PolicyKey, Self), FieldError> {
        let meta = object.metadata;
        let key = PolicyKey { namespace: namespace_of(&meta)?, name: name_of(&meta)?.to_owned() };
        let written = object.spec.map(|stored| spec_with_nulls(&meta, stored)).unwrap_or_default();
        let may_hold_deny = may_hold_deny(&written, &object.header_flaws);
        let spec_json = written.to_string().into();
        let (target, target_error) =
            (PolicyTarget::of_spec(&written), check_target_ref(&written, &key.namespace).err());
        let mut spec = PolicySpecParser::of(written);
        spec.errors.extend(target_error);
        let selector = spec.selector(&meta);
        let misplaced = misplaced_labels(&meta, spec.fields.contains_key("mtls"));
        let mode = spec.mode();
        let mtls_modes = [
            ("Permissive", PodMtlsMode::Permissive),
            ("Audit", PodMtlsMode::Audit),
            ("Strict", PodMtlsMode::Strict),
        ];
        let mtls = spec.take_enum("mtls", mtls_modes, PodMtlsMode::Strict);
        let mut rule_parser = RuleParser::new(&key.namespace, millis(meta.creation_timestamp));
        rule_parser.is_for_exit = matches!(target, PolicyTarget::Exit(_));
        rule_parser.is_for_gateway = spec.fields.remove("targetRef").is_some() && !rule_parser.is_for_exit;
        let rules = spec.rules(&mut rule_parser);
        let found = [object.header_flaws, misplaced, spec.finish()].concat();
        let access = |rules| AccessPolicy { name: key.to_string(), mode, rules };
        let mut policy = IndexedPolicy {
            target,
            selector,
            access: rules.map(access).map(Arc::new),
            key_sources: rule_parser.key_sources,
            mtls,
            errors: found.iter().map(ToString::to_string).collect(),
            generation: meta.generation,
            spec: spec_json,
        };
        if !found.is_empty() {
            policy.invalidate(&key, mode, may_hold_deny);
        }
        let note = if may_hold_deny && mode == PolicyMode::Enforce { Self::DENY_ALL_NOTE } else { "" };
        field_errors.extend(found.into_iter().map(|FieldError { field, reason }| {
            FieldError::new(field, format!("{reason}{note}{}", IndexedPolicy::INVALID_POLICY_SUFFIX))
        }));
        Ok((key, policy))
    }
}

/// The parser state for a policy's spec: the fields not parsed yet, and the errors so far.
pub(super) struct PolicySpecParser {
    pub(super) fields: Map<String, Value>,
    pub(super) errors: FieldErrors,
}

impl PolicySpecParser {
    pub(super) fn of(spec: Value) -> Self {
        match spec {
            Value::Null => PolicySpecParser { fields: Map::new(), errors: FieldErrors::new() },
            Value::Object(mut fields) => {
                // The default `mode`, `Enforce`, is the strictest one, so a `null` mode is safe to treat as unset.
                fields.retain(|name, value| name != "mode" || !value.is_null());
                PolicySpecParser { fields, errors: FieldErrors::new() }
            }
            _ => {
                let flaw = FieldError::new("spec", "must be an object with fields");
                PolicySpecParser { fields: Map::new(), errors: vec![flaw] }
            }
        }
    }

    /// Parses `podSelector`. An invalid selector selects all pods. Call this before parsing the other spec fields: the check
    /// for misplaced fields needs them.
    pub(super) fn selector(&mut self, meta: &ObjectMeta) -> PodSelector {
        let is_empty =
            |v: &Value| v.as_object().is_some_and(Map::is_empty) || v.as_array().is_some_and(Vec::is_empty);
        let written = self.fields.get("podSelector").and_then(Value::as_object);
        let has_empty_field =
            written.is_some_and(|fields| fields.is_empty() || fields.values().any(is_empty));
        let mut selector: PodSelector = self.take_object("podSelector");
        selector.has_empty_field = has_empty_field;
        // Detect a policy field that was indented into `matchLabels` by mistake: it is valid YAML, but selects no pod.
        let is_misplaced = |key: &&str| match (*key, selector.label(key)) {
            ("namespace", Some(_)) => meta.namespace.is_none(),
            (_, Some("Enforce" | "Audit" | "Strict" | "Permissive")) => !self.fields.contains_key(*key),
            _ => false,
        };
        let misplaced = ["mode", "mtls", "namespace"].into_iter().find(is_misplaced);
        let misplaced = misplaced
            .map(|key| format!("the label {key} looks like a misplaced field; move it out of matchLabels"));
        self.checked("podSelector", selector, |selector| {
            misplaced.clone().or_else(|| selector.validation_error())
        })
    }

    pub(super) fn mode(&mut self) -> PolicyMode {
        let modes = [("Enforce", PolicyMode::Enforce), ("Audit", PolicyMode::Audit)];
        self.take_enum("mode", modes, PolicyMode::Enforce).unwrap_or(PolicyMode::Enforce)
    }

    /// Removes and parses a spec field. Returns the default if the field is missing or has the wrong type.
    pub(super) fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> T {
        match self.fields.remove(name) {
            None => T::default(),
            Some(Value::Null) => {
                self.errors.push(FieldError::new(format!("spec.{name}"), NO_VALUE_ERROR));
                T::default()
            }
            Some(value) => serde_json::from_value(value).unwrap_or_else(|error| {
                self.errors.push(FieldError::new(format!("spec.{name}"), describe_parse_error(&error)));
                T::default()
            }),
        }
    }

    /// Removes and parses a spec field that must be an object. Rejects a list, which serde would accept.
    fn take_object<T: DeserializeOwned + Default>(&mut self, name: &str) -> T {
        if self.fields.get(name).is_some_and(Value::is_array) {
            self.fields.remove(name);
            self.errors.push(FieldError::new(
                format!("spec.{name}"),
                "must be an object with fields, and is a list",
            ));
        }
        self.take(name)
    }

    /// Validates the value of an AccessPolicy spec field. Returns it if it is valid; otherwise records the error and returns
    /// the default.
    fn checked<T: Default>(&mut self, name: &str, value: T, flaw: impl Fn(&T) -> Option<String>) -> T {
        match flaw(&value) {
            None => value,
            Some(reason) => {
                self.errors.push(FieldError::new(format!("spec.{name}"), reason));
                T::default()
            }
        }
    }

    /// Takes an optional enum field out of the AccessPolicy's spec and parses it. An unknown value is recorded as an error
    /// and yields `strictest`.
    fn take_enum<T: Copy, const N: usize>(
        &mut self,
        name: &str,
        choices: [(&str, T); N],
        strictest: T,
    ) -> Option<T> {
        let value = self.take::<Option<Value>>(name)?;
        let matched = choices.iter().find(|(choice, _)| value.as_str() == Some(*choice));
        if matched.is_none() {
            let truncated: String = value.to_string().chars().take(80).collect();
            let reason =
                format!("{truncated} is not one of {}", choices.map(|(choice, _)| choice).join(", "));
            self.errors.push(FieldError::new(format!("spec.{name}"), reason));
        }
        Some(matched.map_or(strictest, |(_, value)| *value))
    }

    fn rules(&mut self, parser: &mut RuleParser<'_>) -> Option<Vec<AccessRule>> {
        let written = self.take::<Option<Vec<Value>>>("rules")?;
        if written.is_empty() || written.len() > MAX_LIST_ITEMS {
            let reason = format!("has {} rules; it must have 1 to {MAX_LIST_ITEMS}", written.len());
            self.errors.push(FieldError::new("spec.rules", reason));
            return None;
        }
        let mut rules = Vec::new();
        for (at, value) in written.iter().enumerate() {
            match parser.parse(format!("spec.rules[{at}]"), value) {
                Ok(rule) => rules.push(rule),
                Err(flaw) => self.errors.push(flaw),
            }
        }
        Some(rules)
    }

    /// Returns all errors in the AccessPolicy's spec. Unknown fields are errors too, since they may have been meant to
    /// restrict access.
    pub(super) fn finish(mut self) -> FieldErrors {
        let unknown = self.fields.keys().map(|name| {
            FieldError::new(format!("spec.{name}"), "is not a field that this version of Sealane knows")
        });
        self.errors.extend(unknown);
        self.errors
    }
}
