//! Parses user-written AccessPolicies. An API server rejects most of these errors, but manifest files may contain anything.

use super::header::{has_federation_scope, misplaced_labels};
use super::invalid::may_hold_deny;
use super::rule::RuleParser;
use super::target::check_target_ref;
use super::{IndexedPolicy, PodSelector, PolicyKey, PolicyTarget};
use crate::index::last_applied::spec_with_nulls;
use crate::index::{
    FieldError, FieldErrorEffect, FieldErrors, describe_parse_error, millis, name_of, namespace_of,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_route::access::{AccessPolicy, PolicyMode};
use sealane_route::spec::{AccessPolicySpec, FieldPath, PartialSpec};
use sealane_route::validation::SpecError;
use serde::Deserialize;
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
        let target = PolicyTarget::of_spec(&written);
        let PartialSpec { valid: spec, invalid, unknown } = AccessPolicySpec::read(&written);
        let checked_target =
            spec.target_ref.map(|target| check_target_ref(&target, &written, &key.namespace));
        let mut errors = Vec::from_iter(checked_target.and_then(Result::err));
        let selector = parse_selector(spec.pod_selector.as_ref(), &written, &meta, &mut errors);
        errors.extend(invalid);
        let misplaced = misplaced_labels(&meta, written.get("mtls").is_some());
        let has_federation_scope = has_federation_scope(&meta);
        let (mode, mtls) = (spec.mode.unwrap_or(PolicyMode::Enforce), spec.mtls);
        let mut rule_parser = RuleParser::new(&key.namespace, millis(meta.creation_timestamp));
        rule_parser.is_for_exit = matches!(target, PolicyTarget::Exit(_));
        rule_parser.is_for_gateway = written.get("targetRef").is_some() && !rule_parser.is_for_exit;
        let rules = spec.rules.map(|rules| rule_parser.parse_all(&rules, &mut errors));
        errors.extend(unknown);
        let found = [object.header_flaws, misplaced, describe_spec_errors(errors)].concat();
        let access = |rules| AccessPolicy::new(&key, mode, rules);
        let mut policy = IndexedPolicy {
            target,
            selector,
            access: rules.map(access).map(Arc::new),
            key_sources: rule_parser.key_sources,
            mtls,
            has_federation_scope,
            errors: found.iter().map(ToString::to_string).collect(),
            generation: meta.generation,
            spec: spec_json,
        };
        if !found.is_empty() {
            policy.invalidate(&key, mode, may_hold_deny);
        }
        let effect = match may_hold_deny && mode == PolicyMode::Enforce {
            true => FieldErrorEffect::PolicyDeniesAll,
            false => FieldErrorEffect::PolicyAdmitsNobody,
        };
        field_errors.extend(found.into_iter().map(|error| FieldError { effect, ..error }));
        Ok((key, policy))
    }
}

/// Parses `podSelector`. An invalid selector is recorded in `errors`, and selects all pods.
pub(super) fn parse_selector(
    selector: Option<&Value>,
    spec: &Value,
    meta: &ObjectMeta,
    errors: &mut Vec<SpecError>,
) -> PodSelector {
    let parsed = selector.map(|selector| checked_selector(selector, spec, meta)).transpose();
    parsed.map_err(|error| errors.push(error)).ok().flatten().unwrap_or_default()
}

fn checked_selector(written: &Value, spec: &Value, meta: &ObjectMeta) -> Result<PodSelector, SpecError> {
    let path = FieldPath::spec().field("podSelector");
    // Serde would accept a list.
    if written.is_array() {
        return Err(path.error("must be an object with fields, and is a list"));
    }
    let mut selector = PodSelector::deserialize(written).map_err(|error| path.error(error))?;
    let is_empty =
        |v: &Value| v.as_object().is_some_and(Map::is_empty) || v.as_array().is_some_and(Vec::is_empty);
    selector.has_empty_field =
        written.as_object().is_some_and(|fields| fields.is_empty() || fields.values().any(is_empty));
    // Detect a policy field that was indented into `matchLabels` by mistake: it is valid YAML, but selects no pod.
    let is_misplaced = |key: &&str| match (*key, selector.label(key)) {
        ("namespace", Some(_)) => meta.namespace.is_none(),
        (_, Some("Enforce" | "Audit" | "Strict" | "Permissive")) => spec[*key].is_null(),
        _ => false,
    };
    if let Some(key) = ["mode", "mtls", "namespace"].into_iter().find(is_misplaced) {
        return Err(
            path.error(format!("the label {key} looks like a misplaced field; move it out of matchLabels"))
        );
    }
    selector.validation_error().map_or(Ok(selector), |reason| Err(path.error(reason)))
}

/// Puts the errors of a spec into the words of a manifest's author.
pub(super) fn describe_spec_errors(errors: impl IntoIterator<Item = SpecError>) -> FieldErrors {
    errors
        .into_iter()
        .map(|error| FieldError::new(error.field, describe_parse_error(&error.reason)))
        .collect()
}
