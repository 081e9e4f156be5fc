//! The result of sidecar injection, as a pod's annotations and status show it.

use super::raw::ContainerStatus;
use super::{INBOUND_PORT, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::labels::{
    CAPTURE_CONTAINER, DEFAULT_PROXY_UID, INJECTED_UID, MIRROR_ANNOTATION, PROXY_CONTAINER, PROXY_UID,
    STATUS_ANNOTATION,
};

/// Whether a pod has an injected sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodInjectionState {
    /// The pod has no sidecar.
    Absent {
        /// The reason why the webhook did not inject a sidecar; `None` if the webhook did not see the pod.
        reason: Option<String>,
    },
    /// The pod has an injected sidecar.
    Injected {
        /// The reason why some connections bypass the sidecar.
        bypass: Option<String>,
    },
    /// The pod has a sidecar that its owner added.
    Manual,
    /// Injection does not apply: the pod is terminating, or is a mirror pod.
    Exempt,
}

impl Default for PodInjectionState {
    fn default() -> Self {
        PodInjectionState::Absent { reason: None }
    }
}

impl PodInjectionState {
    pub(super) fn of(metadata: &ObjectMeta, spec: &PodSpec, status: &PodStatus) -> Self {
        let annotation = |name: &str| metadata.annotations.as_ref()?.get(name).map(String::as_str);
        if metadata.deletion_timestamp.is_some() || annotation(MIRROR_ANNOTATION).is_some() {
            return PodInjectionState::Exempt;
        }
        let result = annotation(STATUS_ANNOTATION).unwrap_or_default();
        match (annotation(INBOUND_PORT), result.strip_prefix("injected")) {
            (Some(_), Some(note)) => {
                let uid =
                    annotation(INJECTED_UID).and_then(|uid| uid.parse().ok()).unwrap_or(DEFAULT_PROXY_UID);
                let bypass = note
                    .strip_prefix(": ")
                    .map(truncate_text)
                    .or_else(|| uid_collision(uid.into(), spec, status));
                PodInjectionState::Injected { bypass }
            }
            (Some(_), None) => PodInjectionState::Manual,
            (None, _) => {
                PodInjectionState::Absent { reason: result.strip_prefix("not injected: ").map(truncate_text) }
            }
        }
    }
}

/// Returns a warning if an application container runs with the sidecar's UID, which the iptables rules exempt from capture.
/// Only the kubelet knows a UID that comes from an image.
fn uid_collision(exempt: u64, spec: &PodSpec, status: &PodStatus) -> Option<String> {
    let init = status.init_container_statuses.as_deref().unwrap_or_default();
    if !init.iter().any(|container| container.name == CAPTURE_CONTAINER) {
        return None;
    }
    let of_pod = spec.security_context["runAsUser"].as_u64();
    let collides = |container: &&ContainerStatus| {
        let uid = container.user["linux"]["uid"].as_u64().or(of_pod);
        uid == Some(exempt) && container.name != CAPTURE_CONTAINER && container.name != PROXY_CONTAINER
    };
    let name = &status.container_statuses.iter().flatten().chain(init).find(collides)?.name;
    Some(format!("container {name} runs as UID {exempt}, like the sidecar: set {PROXY_UID} to another UID"))
}
