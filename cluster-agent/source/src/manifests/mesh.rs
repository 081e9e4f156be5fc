//! Checks the labels and annotations of the mesh in Pod and Namespace manifests. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_model::index::{FieldError, FieldErrors, INBOUND_PORT, IndexedObject, IndexedObjectKey};
use sealane_core::labels::{IDENTITY_HEADER_PORTS, MESH_LABEL, MeshMode, PROXY_LIMITS, WORKLOAD_API_VOLUME};
use std::collections::BTreeMap;

/// Reports the annotations that only the injection webhook reads.
pub(super) fn report_injection_annotations(metadata: &ObjectMeta, field_errors: &mut FieldErrors) {
    for name in metadata.annotations.iter().flat_map(BTreeMap::keys) {
        let Some(flag) = name.strip_prefix("sealane.dev/") else { continue };
        let flag = if name == WORKLOAD_API_VOLUME { "workload-api" } else { flag };
        if [IDENTITY_HEADER_PORTS, WORKLOAD_API_VOLUME].contains(&name.as_str())
            || PROXY_LIMITS.iter().any(|limit| limit.name == flag)
        {
            let reason =
                format!("has no effect without injection: remove it, and start the sidecar with --{flag}");
            field_errors.push(FieldError::new(format!("metadata.annotations[{name}]"), reason));
        }
    }
}

/// The error for an unusable value of the mesh label on a Pod or a Namespace.
pub(super) fn label_error(object: &IndexedObject) -> Option<FieldError> {
    let (mode, error) = match object {
        IndexedObject::Namespace(_, namespace) => (namespace.mesh_mode(), namespace.mesh_label_error()),
        IndexedObject::Pod(_, pod) => (pod.mesh.requested.clone(), pod.mesh.mesh_label_error()),
        _ => return None,
    };
    let needs_kubernetes = || {
        FieldError::new(format!("metadata.labels[{MESH_LABEL}]"), "\"node\" needs Kubernetes: use sidecar")
    };
    error.or_else(|| (mode == Ok(Some(MeshMode::Node))).then(needs_kubernetes))
}

/// The error for a Pod that a label asks to mesh, but that has no inbound port. `objects` has its Namespace.
pub(super) fn missing_inbound_port(
    object: &IndexedObject,
    objects: &BTreeMap<IndexedObjectKey, IndexedObject>,
) -> Option<FieldError> {
    let IndexedObject::Pod(key, pod) = object else { return None };
    // An invalid port or ServiceAccount has its own error.
    let is_reported = || pod.account.is_none() || pod.notes.iter().any(|note| note.contains(INBOUND_PORT));
    if pod.inbound_port.is_some() || pod.host_network || is_reported() {
        return None;
    }
    let inherited = || match objects.get(&IndexedObjectKey::Namespace(key.namespace.clone()))? {
        IndexedObject::Namespace(_, namespace) => namespace.mesh_mode().ok()?,
        _ => None,
    };
    (pod.mesh.requested.clone().ok()?.or_else(inherited)? == MeshMode::Sidecar).then(|| {
        let reason = format!(
            "is missing, so the pod is not meshed: set it to the port of the sidecar's --inbound, or label the pod \
             {MESH_LABEL}=disabled"
        );
        FieldError::new(format!("metadata.annotations[{INBOUND_PORT}]"), reason)
    })
}
