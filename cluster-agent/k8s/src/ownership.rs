//! Decides whether the agent manages a Kubernetes object. Invariant: both the agent's label and its entry in `managedFields`
//! are required, because others may write either one.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use sealane_core::labels::MANAGER;

/// Whether an entry comes from the agent's server-side apply.
#[must_use]
pub fn is_applied(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(MANAGER) && entry.operation.as_deref() == Some("Apply")
}

/// Whether an entry is for the status subresource.
#[must_use]
pub fn is_of_status(entry: &ManagedFieldsEntry) -> bool {
    entry.subresource.as_deref() == Some("status")
}

/// Whether the agent applied any part of an object, even only its status.
#[must_use]
pub fn has_our_entry(meta: &ObjectMeta) -> bool {
    meta.managed_fields.iter().flatten().any(is_applied)
}

/// Whether the agent applied the object itself, not just its status.
#[must_use]
pub fn is_made(meta: &ObjectMeta) -> bool {
    meta.managed_fields.iter().flatten().any(|entry| is_applied(entry) && !is_of_status(entry))
}

/// Whether an object has a label with this value.
#[must_use]
pub fn bears(meta: &ObjectMeta, label: &str, value: &str) -> bool {
    meta.labels.as_ref().and_then(|labels| labels.get(label)).is_some_and(|found| found == value)
}

/// Whether the agent manages an object: it applied it, and the object has its label.
#[must_use]
pub fn is_ours(meta: &ObjectMeta, label: &str) -> bool {
    bears(meta, label, MANAGER) && is_made(meta)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::labels::MANAGED_BY;

    #[test]
    fn a_label_alone_or_an_entry_alone_makes_nothing_ours() {
        let entry = |manager: &str, operation: &str, status: bool| ManagedFieldsEntry {
            manager: Some(manager.to_owned()),
            operation: Some(operation.to_owned()),
            subresource: status.then(|| "status".to_owned()),
            ..ManagedFieldsEntry::default()
        };
        let judged = |label: &str, entry: ManagedFieldsEntry| {
            let meta = ObjectMeta {
                labels: Some([(MANAGED_BY.to_owned(), label.to_owned())].into()),
                managed_fields: Some(vec![entry]),
                ..ObjectMeta::default()
            };
            [has_our_entry(&meta), is_made(&meta), is_ours(&meta, MANAGED_BY)]
        };
        assert_eq!(judged(MANAGER, entry(MANAGER, "Apply", false)), [true, true, true]);
        assert_eq!(judged("another", entry(MANAGER, "Apply", false)), [true, true, false]);
        assert_eq!(judged(MANAGER, entry(MANAGER, "Apply", true)), [true, false, false]);
        assert_eq!(judged(MANAGER, entry(MANAGER, "Update", false)), [false, false, false]);
        assert_eq!(judged(MANAGER, entry("another", "Apply", false)), [false, false, false]);
        let bare = ObjectMeta::default();
        assert_eq!([has_our_entry(&bare), is_ours(&bare, MANAGED_BY)], [false, false]);
    }
}
