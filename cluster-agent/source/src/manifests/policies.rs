//! Keeps an error in a manifest from removing or weakening an AccessPolicy or an EgressPolicy. Pure.
//!
//! A policy with an invalid spec allows nothing. That is not enough if the error changes which object the document
//! describes, or leaves a weaker valid policy. Then the document is rejected, and the file's previous policies stay.

use super::documents::{DocumentSubject, LocatedDocument, ParsedDocument};
use super::rejected_denies::covers;
use crate::SourceEvent;
use sealane_agent_model::index::{FieldError, IndexedObject, IndexedObjectKey};
use std::collections::{BTreeMap, BTreeSet};

/// Whether there is a policy among these objects.
pub(super) fn has_policy(parts: &BTreeMap<IndexedObjectKey, IndexedObject>) -> bool {
    parts.keys().any(IndexedObjectKey::is_policy)
}

/// Whether the event adds, changes or removes a policy.
pub(super) fn has_policy_change(event: &SourceEvent) -> bool {
    matches!(event, SourceEvent::Changed(changes) if changes.iter().any(|change| change.key().is_policy()))
}

/// Rejects a file that had a policy and is now empty, or is its previous text cut within a line. A cut between two lines
/// cannot be distinguished from an edit.
pub(super) fn check_truncation(text: &str, previous: Option<&str>) -> Result<(), String> {
    let Some(previous) = previous else { return Ok(()) };
    if text.chars().all(|c| c.is_whitespace() || c == '-') {
        return Err("is empty, but had a policy; to remove the policy, delete the file".to_owned());
    }
    let cut_off = previous.strip_prefix(text).filter(|rest| rest.ends_with('\n'));
    if !text.ends_with('\n') && cut_off.is_some_and(|rest| !rest.starts_with(['\r', '\n'])) {
        return Err("is truncated within a line, and had a policy; write the whole file again".to_owned());
    }
    Ok(())
}

/// Marks policy documents as invalid if they are unsafe to apply, so that the file's previous objects (`before`) stay
/// in effect.
pub(super) fn refuse_unsafe_updates(
    documents: &mut [LocatedDocument],
    before: &BTreeMap<IndexedObjectKey, IndexedObject>,
) {
    if !has_policy(before) {
        return;
    }
    let (mut versions, mut conflicts) = (BTreeMap::new(), BTreeSet::new());
    for (_, _, document) in documents.iter() {
        if let ParsedDocument::Valid(part, _) = document
            && part.key().is_policy()
            && *versions.entry(part.key()).or_insert(part) != part
        {
            conflicts.insert(part.key());
        }
    }
    let loses_policy = before.keys().any(|key| key.is_policy() && !versions.contains_key(key));
    for at in 0..documents.len() {
        let (_, _, ParsedDocument::Valid(part, field_errors)) = &documents[at] else {
            continue;
        };
        let key = part.key();
        if !key.is_policy() {
            continue;
        }
        let is_noop = matches!(part, IndexedObject::Policy(_, policy) if policy.is_noop());
        let is_split = matches!(
            documents.get(at + 1),
            Some((_, _, ParsedDocument::Invalid { about: DocumentSubject::Unknown, .. }))
        );
        let rejection = match before.get(&key) {
            _ if loses_policy && conflicts.contains(&key) => {
                Some(FieldError::new("", "it is defined twice in this file"))
            }
            Some(previous) if previous == part => None,
            Some(_) if is_split => {
                Some(FieldError::new("", "the next document is invalid, and may be the rest of this one"))
            }
            Some(previous) => unsafe_update(part, previous, field_errors),
            // A policy disappeared from this file. This new one may be the same policy, with an error in its name or
            // namespace.
            _ if loses_policy => first_policy_error(field_errors, |_| true)
                .or_else(|| is_noop.then(|| FieldError::new("spec", "has neither rules nor mtls"))),
            _ => None,
        };
        if let Some(FieldError { field, reason, .. }) = rejection {
            documents[at].2 =
                ParsedDocument::Invalid { about: DocumentSubject::Object(key), service: None, field, reason };
        }
    }
}

/// Returns the error that makes a policy update unsafe to apply. An invalid spec does replace the previous version: an empty
/// list may be meant to revoke access. But it must not drop a deny.
fn unsafe_update(
    policy: &IndexedObject,
    previous: &IndexedObject,
    field_errors: &[FieldError],
) -> Option<FieldError> {
    let is_outside_spec = |field: &str| field != "spec" && !field.starts_with("spec.");
    let (drops_deny, emptied) = match (policy, previous) {
        (IndexedObject::Policy(_, policy), IndexedObject::Policy(_, previous)) => {
            (previous.may_deny() && !covers(policy, previous), policy.emptied_field(previous))
        }
        (IndexedObject::EgressPolicy(_, policy), IndexedObject::EgressPolicy(_, previous)) => {
            (false, policy.selector.emptied_field(&previous.selector))
        }
        _ => return None,
    };
    first_policy_error(field_errors, |field| drops_deny || is_outside_spec(field)).or(emptied)
}

/// The first error that invalidates a policy, among the fields whose path the predicate `wanted` accepts.
fn first_policy_error(field_errors: &[FieldError], wanted: impl Fn(&str) -> bool) -> Option<FieldError> {
    field_errors
        .iter()
        .find(|flaw| flaw.invalidates_policy() && wanted(&flaw.field))
        .map(|flaw| FieldError::new(&flaw.field, &flaw.reason))
}

#[cfg(test)]
mod tests;
