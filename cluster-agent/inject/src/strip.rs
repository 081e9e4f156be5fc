//! Removes an injected sidecar from a pod that is created from a saved manifest, so that the pod can get this cluster's
//! sidecar. It does no I/O.

use super::patch;
use super::patch::{IDENTITY_VOLUME, STATE_VOLUME};
use super::{INJECTED_BY, inbound, mesh};
use sealane_agent_model::index::{INBOUND_CAPTURE, INBOUND_CAPTURE_PORTS, INBOUND_PORT};
use sealane_core::labels::{
    CAPTURE_CONTAINER, INJECTED_MESH, INJECTED_UDP_REJECT, INJECTED_UDP_RULES, INJECTED_UID, PROXY_CONTAINER,
    STATUS_ANNOTATION,
};
use serde_json::{Value, json};

/// The JSON patch that undoes an injection. A pod without a sidecar loses only a false claim to be meshed.
pub(super) fn sidecar(pod: &Value) -> Vec<Value> {
    let Some(proxy) = patch::init_container(pod, PROXY_CONTAINER) else {
        return mesh::reconcile_annotation(pod);
    };
    // Restore the original probes before removing the injected containers: the probes' JSON paths contain container indexes.
    let mut changes = inbound::restore_probes(pod, proxy);
    let remove = |path: String| json!({"op": "remove", "path": path});
    for (list, names) in [
        ("initContainers", [CAPTURE_CONTAINER, PROXY_CONTAINER]),
        ("volumes", [IDENTITY_VOLUME, STATE_VOLUME]),
    ] {
        let entries = pod["spec"][list].as_array().map(Vec::as_slice).unwrap_or_default().iter().enumerate();
        let injected = entries.rev().filter(|(_, entry)| names.iter().any(|name| entry["name"] == *name));
        changes.extend(injected.map(|(index, _)| remove(format!("/spec/{list}/{index}"))));
    }
    let annotations = [
        STATUS_ANNOTATION,
        INJECTED_BY,
        INJECTED_MESH,
        INJECTED_UDP_REJECT,
        INJECTED_UDP_RULES,
        INJECTED_UID,
        INBOUND_PORT,
        INBOUND_CAPTURE,
        INBOUND_CAPTURE_PORTS,
    ]
    .into_iter();
    let present = annotations.filter(|name| pod["metadata"]["annotations"][*name].is_string());
    changes.extend(present.map(|name| remove(patch::annotation_path(name))));
    changes
}
