//! Keeps a mistake in a manifest from removing or weakening an AccessPolicy. Pure.
//!
//! A policy with an invalid spec admits nobody (`index/policy`). That is not enough if the mistake changes which object the
//! document describes, or leaves a weaker valid policy. Then the document is refused, and the file's previous policies stay.

use super::documents::{About, Document, Placed};
use crate::SourceEvent;
use sealane_agent_model::index::{Change, FieldError, Part, PartKey, Policy};
use std::collections::{BTreeMap, BTreeSet};

/// Whether there is an AccessPolicy among these objects.
pub(super) fn has_policy(parts: &BTreeMap<PartKey, Part>) -> bool {
    parts.keys().any(|key| matches!(key, PartKey::Policy(_)))
}

/// Whether the event adds, changes or removes an AccessPolicy.
pub(super) fn has_policy_change(event: &SourceEvent) -> bool {
    let is_policy =
        |c: &Change| matches!(c, Change::Put(Part::Policy(..)) | Change::Remove(PartKey::Policy(_)));
    matches!(event, SourceEvent::Changed(changes) if changes.iter().any(is_policy))
}

/// Refuses a file that had a policy, and is now empty or its previous text cut within a line. A cut between two lines cannot be
/// told from an edit.
pub(super) fn check_truncation(text: &str, previous: Option<&str>) -> Result<(), String> {
    let Some(previous) = previous else { return Ok(()) };
    if text.chars().all(|c| c.is_whitespace() || c == '-') {
        return Err("is empty, but had an AccessPolicy; to remove the policy, delete the file".to_owned());
    }
    let cut_off = previous.strip_prefix(text).filter(|rest| rest.ends_with('\n'));
    if !text.ends_with('\n') && cut_off.is_some_and(|rest| !rest.starts_with(['\r', '\n'])) {
        return Err(
            "is truncated within a line, and had an AccessPolicy; write the whole file again".to_owned()
        );
    }
    Ok(())
}

/// Marks the policy documents as bad that must not replace what the file said `before`.
pub(super) fn refuse_unsafe_updates(documents: &mut [Placed], before: &BTreeMap<PartKey, Part>) {
    if !has_policy(before) {
        return;
    }
    let (mut versions, mut conflicts) = (BTreeMap::new(), BTreeSet::new());
    for (_, _, document) in documents.iter() {
        if let Document::Part(part @ Part::Policy(..), _) = document
            && *versions.entry(part.key()).or_insert(part) != part
        {
            conflicts.insert(part.key());
        }
    }
    let loses_policy =
        before.keys().any(|key| matches!(key, PartKey::Policy(_)) && !versions.contains_key(key));
    for at in 0..documents.len() {
        let (_, _, Document::Part(part @ Part::Policy(_, policy), flaws)) = &documents[at] else { continue };
        let key = part.key();
        let is_split =
            matches!(documents.get(at + 1), Some((_, _, Document::Bad { about: About::Unknown, .. })));
        let mistake = match before.get(&key) {
            _ if loses_policy && conflicts.contains(&key) => {
                Some(FieldError::new("", "this file describes it twice"))
            }
            Some(previous) if previous == part => None,
            Some(_) if is_split => {
                Some(FieldError::new("", "the next document is invalid, and may be the rest of this one"))
            }
            Some(Part::Policy(_, previous)) => unsafe_update(policy, previous, flaws),
            // It may be the lost policy, with a mistake in its name or namespace.
            _ if loses_policy => first_mistake(flaws, |_| true)
                .or_else(|| policy.is_noop().then(|| FieldError::new("spec", "has neither rules nor mtls"))),
            _ => None,
        };
        if let Some(FieldError { field, reason }) = mistake {
            documents[at].2 = Document::Bad { about: About::Object(key), service: None, field, reason };
        }
    }
}

/// An invalid spec does replace the previous version: an empty list may be meant to revoke access.
fn unsafe_update(policy: &Policy, previous: &Policy, flaws: &[FieldError]) -> Option<FieldError> {
    let is_outside_spec = |field: &str| field != "spec" && !field.starts_with("spec.");
    first_mistake(flaws, is_outside_spec).or_else(|| policy.emptied_field(previous))
}

/// The first of the mistakes that make a policy invalid, in a field that is `wanted`.
fn first_mistake(flaws: &[FieldError], wanted: impl Fn(&str) -> bool) -> Option<FieldError> {
    flaws.iter().filter(|flaw| wanted(&flaw.field)).find_map(|flaw| {
        let reason = flaw.reason.strip_suffix(Policy::INVALID)?;
        Some(FieldError::new(&flaw.field, reason))
    })
}

#[cfg(test)]
mod tests;
