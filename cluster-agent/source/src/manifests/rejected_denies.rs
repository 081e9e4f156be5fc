//! Fails closed when the agent rejects a document that may hold a deny. Pure.
//!
//! The last valid version of the policy stays, but it may lack that deny, or not exist. So the file also gets a placeholder policy that
//! denies every caller. Placeholders are derived from the file's text at each read, and are never backed up.

use super::documents::{DocumentSubject, ParsedDocument, parse_document};
use super::split::{ObjectText, entries, split_objects, unique_entry};
use super::yaml::untyped;
use sealane_agent_model::index::policy::{AccessPolicyObject, PodSelector, PolicyTarget, resembles_deny_key};
use sealane_agent_model::index::{FieldErrors, IndexedObject, IndexedObjectKey, IndexedPolicy, PolicyKey};
use sealane_core::name::Namespace;
use sealane_core::text::is_likely_typo;
use sealane_route::access::PolicyMode;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The start of a placeholder's name. No Kubernetes name has a colon.
const PLACEHOLDER_PREFIX: &str = "invalid:";

pub(super) const PLACEHOLDER_REASON: &str = "stands in for an invalid AccessPolicy that may hold a deny; until that is corrected it denies every caller";

type FileObjects = BTreeMap<IndexedObjectKey, IndexedObject>;

pub(super) fn is_placeholder(key: &IndexedObjectKey) -> bool {
    matches!(key, IndexedObjectKey::Policy(key) if key.name.starts_with(PLACEHOLDER_PREFIX))
}

/// The placeholders that a file needs besides its `effective` objects, with the numbers of their documents.
pub(super) fn placeholders(file: &str, text: &str, effective: &FileObjects) -> Vec<(usize, IndexedObject)> {
    let pieces = split_objects(text, usize::MAX).unwrap_or_default();
    // What has no kind may be the rest of the previous document, after a stray `---`.
    let has_kind = |text: &str| entries(text).iter().any(|(key, _)| ["kind", "apiVersion"].contains(key));
    let objects = pieces.chunk_by(|_, next| !has_kind(&next.text) && !names_policy_kind(&next.text));
    let placeholder = |(at, pieces): (usize, &[ObjectText<'_>])| {
        let text = pieces.iter().map(|piece| &*piece.text).collect::<Vec<_>>().join("\n");
        let DenyScope { namespace, selection, mode } = unenforced_deny(&text, effective)?;
        let key = PolicyKey { namespace, name: format!("{PLACEHOLDER_PREFIX}{file}:{}", at + 1) };
        let policy = denying_all(&key, selection, mode, PLACEHOLDER_REASON);
        Some((pieces.first()?.document, IndexedObject::Policy(key, policy)))
    };
    objects.enumerate().filter_map(placeholder).collect()
}

/// The effective version of an object that a later file defines too. That is the first, unless it would drop a deny of the other.
pub(super) fn merge_duplicate(first: IndexedObject, other: &IndexedObject) -> IndexedObject {
    match (&first, other) {
        (IndexedObject::Policy(key, policy), IndexedObject::Policy(_, other))
            if other.mode() == Some(PolicyMode::Enforce) && other.may_deny() && !covers(policy, other) =>
        {
            let selection = common_selection(policy, Some(other));
            let reason = "another file defines it with another deny; remove one of the definitions";
            IndexedObject::Policy(key.clone(), denying_all(key, selection, PolicyMode::Enforce, reason))
        }
        _ => first,
    }
}

fn denying_all(key: &PolicyKey, selection: Selection, mode: PolicyMode, reason: &str) -> IndexedPolicy {
    let Selection { target, selector } = selection;
    let mut policy =
        IndexedPolicy { target, selector, errors: vec![reason.to_owned()], ..IndexedPolicy::default() };
    policy.deny_all(key, mode);
    policy
}

/// Whether `policy` applies the denies of `other` to everything that `other` applies to.
pub(super) fn covers(policy: &IndexedPolicy, other: &IndexedPolicy) -> bool {
    policy.has_denies_of(other)
        && policy.target.union(&other.target) == policy.target
        && (policy.selector.is_empty() || policy.selector == other.selector)
}

/// The pods or Gateways that a policy applies to.
struct Selection {
    target: PolicyTarget,
    selector: PodSelector,
}

/// What two versions of a policy apply to together. If their selectors disagree, that is all pods.
fn common_selection(policy: &IndexedPolicy, other: Option<&IndexedPolicy>) -> Selection {
    let other = other.unwrap_or(policy);
    let selector =
        if other.selector == policy.selector { policy.selector.clone() } else { PodSelector::default() };
    Selection { target: policy.target.union(&other.target), selector }
}

/// Where and how a rejected document's deny may have been meant to apply.
struct DenyScope {
    namespace: Namespace,
    selection: Selection,
    mode: PolicyMode,
}

/// `None` if the document has no deny that the `effective` objects lack, or if its namespace is unreadable.
fn unenforced_deny(text: &str, effective: &FileObjects) -> Option<DenyScope> {
    if !names_policy_kind(text) && !text.contains("sealane.dev/v1alpha1") {
        return None;
    }
    let version_of = |key: &PolicyKey| match effective.get(&IndexedObjectKey::Policy(key.clone())) {
        Some(IndexedObject::Policy(_, policy)) => Some(policy),
        _ => None,
    };
    let key = match parse_document(text, false) {
        ParsedDocument::Valid(IndexedObject::Policy(key, policy), _) => {
            return unenforced_in_parsed(text, &key, &policy, version_of(&key));
        }
        ParsedDocument::Valid(..) | ParsedDocument::Ignored { .. } => return None,
        ParsedDocument::Invalid { about, .. } => match about {
            DocumentSubject::Object(IndexedObjectKey::Policy(key)) => Some(key),
            DocumentSubject::Other(object) if object.starts_with("AccessPolicy ") => None,
            DocumentSubject::Named(_) | DocumentSubject::Unknown => None,
            DocumentSubject::Object(_) | DocumentSubject::Other(_) => return None,
        },
    };
    if !mentions_deny(text) || is_of_another_api_group(text) {
        return None;
    }
    let modes = loose_fields(text).filter(|(key, _)| *key == "mode").map(|(_, mode)| mode);
    Some(DenyScope {
        namespace: intended_namespace(text, key.as_ref())?,
        selection: common_selection(&recover_selection(text), key.as_ref().and_then(version_of)),
        mode: if modes.eq(["Audit"]) { PolicyMode::Audit } else { PolicyMode::Enforce },
    })
}

fn unenforced_in_parsed(
    text: &str,
    key: &PolicyKey,
    policy: &IndexedPolicy,
    effective: Option<&IndexedPolicy>,
) -> Option<DenyScope> {
    let is_valid = policy.errors.is_empty();
    let namespace = if is_valid { key.namespace.clone() } else { intended_namespace(text, Some(key))? };
    let effective = effective.filter(|_| namespace == key.namespace);
    let may_deny = match is_valid {
        true => policy.may_deny() && !effective.is_some_and(|effective| covers(effective, policy)),
        false => {
            effective != Some(policy)
                && (mentions_deny(text) || effective.is_some_and(IndexedPolicy::may_deny))
        }
    };
    let mode = policy.mode().filter(|_| may_deny)?;
    Some(DenyScope { namespace, selection: common_selection(policy, effective), mode })
}

/// The `key: value` pairs of a text that may not be valid YAML or JSON, without comments, quotes and nesting.
fn loose_fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_syntax = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '-');
    let lines = text.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(|line| line.split([',', '{', '}'])).filter_map(move |field| {
        let (key, value) = field.split_once(':').or_else(|| field.contains("deny").then_some((field, "")))?;
        Some((key.trim_matches(is_syntax), value.trim_matches(is_syntax)))
    })
}

fn mentions_deny(text: &str) -> bool {
    loose_fields(text).any(|(key, value)| resembles_deny_key(key) || value.contains("deny:"))
}

fn names_policy_kind(text: &str) -> bool {
    loose_fields(text).any(|(_, value)| value.len() < 16 && is_likely_typo(value, "AccessPolicy"))
}

/// Other projects also have a kind named AccessPolicy.
fn is_of_another_api_group(text: &str) -> bool {
    let version = loose_fields(text).find(|(key, _)| *key == "apiVersion");
    let group = version.and_then(|(_, version)| version.split_once('.'));
    group.is_some_and(|(name, _)| !is_likely_typo(&name.to_lowercase(), "sealane"))
}

/// A parsed key has the namespace `default` also if the field is misspelled or misplaced, so the text is searched then.
fn intended_namespace(text: &str, key: Option<&PolicyKey>) -> Option<Namespace> {
    if let Some(key) = key.filter(|key| key.namespace.as_str() != "default") {
        return Some(key.namespace.clone());
    }
    let mut in_rules = false;
    let written = loose_fields(text).find(|(key, _)| {
        in_rules = *key == "rules" || in_rules && *key != "metadata";
        !in_rules && *key != "namespaces" && is_likely_typo(key, "namespace")
    });
    Namespace::parse(&written.map_or("default", |(_, value)| value).to_lowercase()).ok()
}

/// A policy with the target and the selector that a damaged document may have meant.
fn recover_selection(text: &str) -> IndexedPolicy {
    let selector = recover_field(text, "podSelector").unwrap_or_default().selector;
    let target = match recover_field(text, "targetRef") {
        Some(policy) if loose_fields(text).all(|(key, _)| key != "podSelector") => policy.target,
        _ if loose_fields(text).any(|(key, _)| PolicyTarget::is_gateway_key(key)) => {
            PolicyTarget::PodsAndGateways
        }
        _ => PolicyTarget::Pods,
    };
    IndexedPolicy { target, selector, ..IndexedPolicy::default() }
}

/// A policy with one field of `spec`, from a document in block style that is damaged elsewhere.
fn recover_field(text: &str, name: &str) -> Option<IndexedPolicy> {
    let (_, spec) = unique_entry(&entries(text), "spec")?.split_once('\n')?;
    let spec: Value = untyped(unique_entry(&entries(spec), name)?).ok()?;
    let object: AccessPolicyObject =
        serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).ok()?;
    Some(IndexedPolicy::reduce(object, &mut FieldErrors::new()).ok()?.1)
}
