//! The result of sidecar injection, as a pod's annotations and status show it.

use super::raw::ContainerStatus;
use super::{INBOUND_PORT, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::diagnostics::summary::short;
use sealane_core::labels::{INJECTED_UID, LABEL, MIRROR, PROXY, PROXY_UID, RULES, STATUS, USER};

/// Whether a pod has an injected sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Injection {
    /// The pod has no sidecar.
    Absent {
        /// Whether the pod's own label requests a sidecar; `None` defers to its namespace.
        requested: Option<bool>,
        /// The reason why the webhook did not inject a sidecar; `None` if the webhook did not see the pod.
        reason: Option<String>,
    },
    /// The pod has an injected sidecar.
    Injected {
        /// The reason why some connections bypass the sidecar.
        bypass: Option<String>,
    },
    /// The pod is terminating, is a mirror pod, or has a sidecar that its owner added.
    Exempt,
}

impl Default for Injection {
    fn default() -> Self {
        Injection::Absent { requested: None, reason: None }
    }
}

impl Injection {
    pub(super) fn of(metadata: &ObjectMeta, spec: &PodSpec, status: &PodStatus) -> Self {
        let annotation = |name: &str| metadata.annotations.as_ref()?.get(name).map(String::as_str);
        if metadata.deletion_timestamp.is_some() || annotation(MIRROR).is_some() {
            return Injection::Exempt;
        }
        let result = annotation(STATUS).unwrap_or_default();
        match (annotation(INBOUND_PORT), result.strip_prefix("injected")) {
            (Some(_), Some(note)) => {
                let uid = annotation(INJECTED_UID).and_then(|uid| uid.parse().ok()).unwrap_or(USER);
                let bypass =
                    note.strip_prefix(": ").map(short).or_else(|| uid_collision(uid.into(), spec, status));
                Injection::Injected { bypass }
            }
            (Some(_), None) => Injection::Exempt,
            (None, _) => Injection::Absent {
                requested: metadata.labels.as_ref().and_then(|labels| Some(labels.get(LABEL)? == "enabled")),
                reason: result.strip_prefix("not injected: ").map(short),
            },
        }
    }
}

/// Names a container that runs with the UID that the capture rules exempt. Only the kubelet knows a UID that comes from an image.
fn uid_collision(exempt: u64, spec: &PodSpec, status: &PodStatus) -> Option<String> {
    let init = status.init_container_statuses.as_deref().unwrap_or_default();
    if !init.iter().any(|container| container.name == RULES) {
        return None;
    }
    let of_pod = spec.security_context["runAsUser"].as_u64();
    let collides = |container: &&ContainerStatus| {
        let uid = container.user["linux"]["uid"].as_u64().or(of_pod);
        uid == Some(exempt) && container.name != RULES && container.name != PROXY
    };
    let name = &status.container_statuses.iter().flatten().chain(init).find(collides)?.name;
    Some(format!("container {name} runs as UID {exempt}, like the sidecar: set {PROXY_UID} to another UID"))
}
