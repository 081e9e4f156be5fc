//! Hands the Service of a ForeignService over to the user who adopted it. Pure.

use crate::kubernetes::cache::object::{FEDERATION_ANNOTATION, REVISION_ANNOTATION};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_k8s::ownership::{has_label, is_applied};
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_SERVICE};
use serde_json::{Value, json};

/// The merge patch that removes the agent's metadata. An empty server-side apply would also remove the ports that a
/// client-side apply named but did not change.
pub(crate) fn release_patch(meta: &ObjectMeta) -> Value {
    // Released agents made the ForeignService an owner.
    let owners = meta.owner_references.iter().flatten().filter(|owner| owner.kind != "ForeignService");
    let managers = meta.managed_fields.iter().flatten().filter(|entry| !is_applied(entry));
    let mut labels = json!({ SLICE_SERVICE: null });
    if has_label(meta, MANAGED_BY, MANAGER_NAME) {
        labels[MANAGED_BY] = Value::Null;
    }
    json!({ "metadata": {
        "resourceVersion": meta.resource_version,
        "labels": labels,
        "annotations": { FEDERATION_ANNOTATION: null, REVISION_ANNOTATION: null },
        "ownerReferences": Vec::from_iter(owners),
        "managedFields": Vec::from_iter(managers),
    } })
}
