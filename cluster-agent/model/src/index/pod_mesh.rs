//! The labels and annotations of a pod that decide whether and how it is meshed.

use super::{FieldError, FieldErrors, OPEN_PORTS, PodNodeState};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::labels::{
    INJECTED_MESH, INJECTED_UDP_REJECT, INJECTED_UDP_RULES, MESH_LABEL, MeshMode, UnknownMeshMode,
};
use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroU64};
use std::sync::Arc;

/// The maximum number of excluded inbound ports that are stored for one pod.
const MAX_EXCLUDED_PORTS: usize = 256;

/// The mesh settings of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodMeshSettings {
    /// The mode that the pod's own labels request; `None` defers to its namespace.
    pub requested: Result<Option<MeshMode>, UnknownMeshMode>,
    /// Whether the webhook injected the pod's sidecar for the mesh label.
    pub injected: bool,
    /// Whether the injected capture rules reject UDP to the outside.
    pub rejects_udp: bool,
    /// The fingerprint of the UDP allowlist in those rules; `None` for the default.
    pub udp_fingerprint: Option<NonZeroU64>,
    /// The ports that callers dial directly, sorted. Empty for a pod without a sidecar.
    pub excluded_inbound_ports: Box<[u16]>,
    /// What node mode needs to know.
    pub node: Arc<PodNodeState>,
}

impl Default for PodMeshSettings {
    fn default() -> Self {
        PodMeshSettings {
            requested: Ok(None),
            injected: false,
            rejects_udp: false,
            udp_fingerprint: None,
            excluded_inbound_ports: Box::default(),
            node: Arc::default(),
        }
    }
}

impl PodMeshSettings {
    pub(super) fn of(
        metadata: &ObjectMeta,
        has_sidecar: bool,
        node: PodNodeState,
        field_errors: &mut FieldErrors,
    ) -> Self {
        let annotation = |name: &str| metadata.annotations.as_ref()?.get(name).map(String::as_str);
        let requested = MeshMode::requested(|name| metadata.labels.as_ref()?.get(name).map(String::as_str));
        field_errors.extend(requested.as_ref().err().map(mesh_label_error));
        let excluded = annotation(OPEN_PORTS).filter(|_| has_sidecar).unwrap_or_default();
        PodMeshSettings {
            requested,
            injected: annotation(INJECTED_MESH) == Some("sidecar"),
            rejects_udp: annotation(INJECTED_UDP_REJECT) == Some("true"),
            udp_fingerprint: annotation(INJECTED_UDP_RULES).and_then(|text| text.parse().ok()),
            excluded_inbound_ports: excluded_ports(excluded, field_errors),
            node: Arc::new(node),
        }
    }

    /// The error to report for an unknown value of the mesh label.
    #[must_use]
    pub fn mesh_label_error(&self) -> Option<FieldError> {
        self.requested.as_ref().err().map(mesh_label_error)
    }
}

/// The field error for an unknown value of the mesh label.
pub(super) fn mesh_label_error(UnknownMeshMode(value): &UnknownMeshMode) -> FieldError {
    FieldError::new(
        format!("metadata.labels[{MESH_LABEL}]"),
        format!("{value:?} is not sidecar, node or disabled"),
    )
}

/// Parses the excluded ports of a pod with a sidecar. Reports the first invalid entry.
fn excluded_ports(list: &str, field_errors: &mut FieldErrors) -> Box<[u16]> {
    let (mut ports, mut error) = (BTreeSet::new(), None);
    for entry in list.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        match entry.parse::<NonZeroU16>() {
            Ok(port) if ports.len() < MAX_EXCLUDED_PORTS => drop(ports.insert(port.get())),
            Ok(_) => error = error.or_else(|| Some(format!("lists more than {MAX_EXCLUDED_PORTS} ports"))),
            Err(_) => error = error.or_else(|| Some(format!("{entry:?} is not a port (1 to 65535)"))),
        }
    }
    field_errors
        .extend(error.map(|error| FieldError::new(format!("metadata.annotations[{OPEN_PORTS}]"), error)));
    ports.into_iter().collect()
}
