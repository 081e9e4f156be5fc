//! Decides whether the agent manages a Kubernetes object. Invariant: both the agent's label and its entry in `managedFields`
//! are required, because others may write either one.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use sealane_core::labels::{MANAGER_NAME, SLICE_SERVICE};

/// The annotation that a client-side `kubectl apply` always writes.
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The fields of a Service's `spec` that say where it leads, as `managedFields` names them. Controllers often set the others.
const DEFINING_FIELDS: [&str; 4] = ["f:selector", "f:ports", "f:type", "f:externalName"];

/// Whether a `managedFields` entry comes from the agent's server-side apply.
#[must_use]
pub fn is_applied(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(MANAGER_NAME) && entry.operation.as_deref() == Some("Apply")
}

/// Whether a `managedFields` entry is for the status subresource.
#[must_use]
pub fn is_status_entry(entry: &ManagedFieldsEntry) -> bool {
    entry.subresource.as_deref() == Some("status")
}

/// Whether the agent applied any part of an object, even only its status.
#[must_use]
pub fn has_agent_entry(meta: &ObjectMeta) -> bool {
    meta.managed_fields.iter().flatten().any(is_applied)
}

/// Whether the agent applied the object itself, not just its status.
#[must_use]
pub fn is_applied_by_agent(meta: &ObjectMeta) -> bool {
    meta.managed_fields.iter().flatten().any(|entry| is_applied(entry) && !is_status_entry(entry))
}

/// Whether an object has a label with this value.
#[must_use]
pub fn has_label(meta: &ObjectMeta, label: &str, value: &str) -> bool {
    meta.labels.as_ref().and_then(|labels| labels.get(label)).is_some_and(|found| found == value)
}

/// Whether a user applied a Service over the one that the agent made for a ForeignService, or changed where it leads. It then
/// belongs to the user. Only such a Service is named after its service: the others have generated names, and are repaired.
#[must_use]
pub fn is_adopted(meta: &ObjectMeta) -> bool {
    let is_spec_of_user = |entry: &ManagedFieldsEntry| {
        entry.manager.as_deref() != Some(MANAGER_NAME)
            && entry.fields_v1.as_ref().is_some_and(|fields| {
                DEFINING_FIELDS.iter().any(|name| fields.0["f:spec"].get(name).is_some())
            })
    };
    let is_written_by_user = meta.managed_fields.iter().flatten().any(is_spec_of_user)
        || meta.annotations.as_ref().is_some_and(|all| all.contains_key(LAST_APPLIED_ANNOTATION));
    let is_named_after_service = meta.name.as_ref().is_some_and(|name| has_label(meta, SLICE_SERVICE, name));
    is_named_after_service && is_applied_by_agent(meta) && is_written_by_user
}

/// Whether the agent manages an object: the agent applied the object, `label` has the agent's manager name as its value, and
/// no user has adopted it.
#[must_use]
pub fn is_managed(meta: &ObjectMeta, label: &str) -> bool {
    has_label(meta, label, MANAGER_NAME) && is_applied_by_agent(meta) && !is_adopted(meta)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::labels::MANAGED_BY;

    #[test]
    fn label_or_managed_fields_entry_alone_is_not_ownership() {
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
            [has_agent_entry(&meta), is_applied_by_agent(&meta), is_managed(&meta, MANAGED_BY)]
        };
        assert_eq!(judged(MANAGER_NAME, entry(MANAGER_NAME, "Apply", false)), [true, true, true]);
        assert_eq!(judged("another", entry(MANAGER_NAME, "Apply", false)), [true, true, false]);
        assert_eq!(judged(MANAGER_NAME, entry(MANAGER_NAME, "Apply", true)), [true, false, false]);
        assert_eq!(judged(MANAGER_NAME, entry(MANAGER_NAME, "Update", false)), [false, false, false]);
        assert_eq!(judged(MANAGER_NAME, entry("another", "Apply", false)), [false, false, false]);
        let bare = ObjectMeta::default();
        assert_eq!([has_agent_entry(&bare), is_managed(&bare, MANAGED_BY)], [false, false]);
    }
}
