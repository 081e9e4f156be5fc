//! Decides which pods the node proxy serves.
//!
//! Invariant: a label alone never makes callers encrypt. The pod's condition does, which says that its worker has been ready.

use super::annotation_list;
use super::containers::ProbePort;
use super::{ClusterIndex, INBOUND_PORT, OPEN_PORTS, PodInfo, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::labels::{MIRROR_ANNOTATION, MeshMode};
use sealane_core::name::PodKey;
use sealane_core::net::ports::WORKER_PORTS;
use sealane_core::node_mode::{
    NODE_PROXY, REASON_INBOUND_CAPTURED, WAIT_CONTAINER, WORKER_ANNOTATION, WORKER_CONDITION,
    WORKER_REQUIRED, WORKER_WARNING_PREFIX,
};
use std::collections::{BTreeMap, BTreeSet};

/// Parts of the names of the RuntimeClasses that run a pod on a kernel of its own.
const SANDBOXED_RUNTIMES: [&str; 3] = ["gvisor", "runsc", "kata"];

/// Whether the node proxy's DaemonSet exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeProxyInstallation {
    /// It does not exist, or node mode is off.
    #[default]
    Absent,
    /// The API server has not answered yet. No pod joins or leaves.
    Unknown,
    /// It exists.
    Present,
}

/// A pod's condition [`WORKER_CONDITION`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerCondition {
    /// Whether the worker has been ready, so that callers encrypt.
    pub is_true: bool,
    /// Whether plaintext inbound connections are captured.
    pub captures_inbound: bool,
    /// The supervisor's error; empty if it has none.
    pub message: String,
}

/// Why the node proxy cannot serve a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoWorkerReason {
    /// The pod has no network namespace of its own.
    #[error("the pod uses the network of its node (hostNetwork)")]
    HostNetwork,
    /// The API server has only a mirror of the pod.
    #[error("the pod is a static pod")]
    StaticPod,
    /// A container declares one of [`WORKER_PORTS`].
    #[error("a container has one of the worker's ports: 15001, 15006, 15008 or 15020")]
    PortConflict,
    /// The node proxy needs Linux.
    #[error("the pod runs on Windows")]
    Windows,
    /// The pod's node has no supervisor.
    #[error("the pod runs on Fargate, which has no DaemonSets")]
    Fargate,
    /// The pod sets `hostUsers: false`.
    #[error("the pod has its own user namespace (hostUsers: false)")]
    UserNamespace,
    /// The pod runs in gVisor or Kata.
    #[error("the pod's RuntimeClass gives it a kernel of its own")]
    SandboxedRuntime,
    /// A pod keeps its sidecar.
    #[error("the pod has a sidecar that does not serve calls inside the cluster: replace the pod")]
    HasSidecar,
    /// The pod has no SPIFFE ID.
    #[error("the name of the pod's ServiceAccount is too long for an identity")]
    NoIdentity,
}

/// Why a pod has no working worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WorkerError<'a> {
    /// The pod cannot get one.
    #[error("{0}")]
    Unsupported(NoWorkerReason),
    /// The supervisor's message in the pod's condition.
    #[error("{0}")]
    Reported(&'a str),
}

/// What node mode needs to know of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodNodeState {
    /// The pod's annotations that begin with `sealane.dev/`.
    pub annotations: BTreeMap<String, String>,
    /// The ports of the pod's probes and lifecycle hooks, sorted.
    pub probe_ports: Box<[ProbePort]>,
    /// Why the node proxy cannot serve the pod.
    pub unsupported: Option<NoWorkerReason>,
    /// Whether the pod's first init container is [`WAIT_CONTAINER`].
    pub has_wait_container: bool,
    /// The pod's condition.
    pub condition: Option<Box<WorkerCondition>>,
}

/// The annotations of an object that begin with `sealane.dev/`.
pub(super) fn own_annotations(metadata: &ObjectMeta) -> BTreeMap<String, String> {
    let own = metadata.annotations.iter().flatten().filter(|(name, _)| name.starts_with("sealane.dev/"));
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl PodNodeState {
    /// Reduces a pod.
    #[must_use]
    pub fn of(metadata: &ObjectMeta, spec: &PodSpec, status: &PodStatus) -> Self {
        let condition =
            status.conditions.iter().flatten().find(|condition| condition.type_ == WORKER_CONDITION);
        let probe_ports: BTreeSet<ProbePort> =
            spec.containers.probe_ports().chain(spec.init_containers.probe_ports()).collect();
        PodNodeState {
            annotations: own_annotations(metadata),
            probe_ports: probe_ports.into_iter().collect(),
            unsupported: unsupported_reason(metadata, spec),
            has_wait_container: spec.init_containers.first_name() == Some(WAIT_CONTAINER),
            condition: condition.map(|condition| {
                Box::new(WorkerCondition {
                    is_true: condition.status == "True",
                    captures_inbound: condition.reason.as_deref() == Some(REASON_INBOUND_CAPTURED),
                    message: truncate_text(condition.message.as_deref().unwrap_or_default()),
                })
            }),
        }
    }

    /// Whether the pod's worker has been ready.
    #[must_use]
    pub fn is_announced(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.is_true)
    }

    /// Whether the pod has the annotation for which its init container waits.
    #[must_use]
    pub fn requires_worker(&self) -> bool {
        self.annotations.get(WORKER_ANNOTATION).is_some_and(|value| value == WORKER_REQUIRED)
    }

    /// Whether the pod has a sidecar, injected or not.
    #[must_use]
    pub fn has_sidecar(&self) -> bool {
        self.annotations.contains_key(INBOUND_PORT)
    }
}

fn unsupported_reason(metadata: &ObjectMeta, spec: &PodSpec) -> Option<NoWorkerReason> {
    let runtime = spec.runtime_class_name.as_str().unwrap_or_default();
    let is_mirror =
        metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(MIRROR_ANNOTATION));
    let reasons = [
        (spec.host_network == Some(true), NoWorkerReason::HostNetwork),
        (is_mirror, NoWorkerReason::StaticPod),
        (
            WORKER_PORTS
                .into_iter()
                .any(|port| spec.containers.declares_port(port) || spec.init_containers.declares_port(port)),
            NoWorkerReason::PortConflict,
        ),
        (spec.os["name"] == "windows", NoWorkerReason::Windows),
        (spec.scheduler_name == "fargate-scheduler", NoWorkerReason::Fargate),
        (spec.host_users == false, NoWorkerReason::UserNamespace),
        (SANDBOXED_RUNTIMES.iter().any(|name| runtime.contains(name)), NoWorkerReason::SandboxedRuntime),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

impl PodInfo {
    /// Why the pod cannot get a worker, whatever its labels say.
    #[must_use]
    pub fn no_worker_reason(&self) -> Option<NoWorkerReason> {
        let state = &self.mesh.node;
        state
            .has_sidecar()
            .then_some(NoWorkerReason::HasSidecar)
            .or(state.unsupported)
            .or(self.account.is_none().then_some(NoWorkerReason::NoIdentity))
    }

    /// What the pod loses because its node lacks a feature.
    #[must_use]
    pub fn worker_warning(&self) -> Option<&str> {
        self.mesh.node.condition.as_ref()?.message.strip_prefix(WORKER_WARNING_PREFIX)
    }

    /// Why the pod cannot get a worker, or why its worker fails.
    #[must_use]
    pub fn worker_error(&self) -> Option<WorkerError<'_>> {
        let reported = self.mesh.node.condition.as_ref().map(|condition| condition.message.as_str());
        let reported = reported
            .filter(|message| !message.is_empty() && self.worker_warning().is_none())
            .map(WorkerError::Reported);
        self.no_worker_reason().map(WorkerError::Unsupported).or(reported)
    }
}

impl ClusterIndex {
    /// Whether the labels ask the node proxy to serve a pod.
    #[must_use]
    pub fn requests_node_mode(&self, key: &PodKey, pod: &PodInfo) -> bool {
        self.mesh_mode(key, pod) == Ok(Some(MeshMode::Node)) && self.allows_node_mode(key)
    }

    /// The node proxy never serves the namespaces that it depends on to start.
    fn allows_node_mode(&self, key: &PodKey) -> bool {
        let namespace = key.namespace.as_str();
        !self.is_system(namespace) && !["kube-system", NODE_PROXY].contains(&namespace)
    }

    /// Whether the node proxy should serve a pod. A pod with a sidecar keeps that.
    #[must_use]
    pub fn is_enrolled(&self, key: &PodKey, pod: &PodInfo) -> bool {
        // Neither a typing error in the label nor the switch to sidecars may take a pod out of the mesh. It gets its sidecar only
        // when it is replaced.
        let is_in_node_mode = pod.mesh.node.is_announced() || pod.mesh.node.requires_worker();
        let is_kept = is_in_node_mode
            && self.allows_node_mode(key)
            && matches!(self.mesh_mode(key, pod), Ok(Some(MeshMode::Sidecar)) | Err(_));
        self.node_proxy != NodeProxyInstallation::Absent
            && (self.requests_node_mode(key, pod) || is_kept)
            && pod.no_worker_reason().is_none()
    }

    /// The application ports that callers dial directly. A sidecar's are fixed, and a worker's follow the annotations.
    #[must_use]
    pub fn excluded_inbound_ports(&self, key: &PodKey, pod: &PodInfo) -> Box<[u16]> {
        match pod.mesh.node.is_announced() {
            true => self.worker_excluded_ports(key, pod),
            false => pod.mesh.excluded_inbound_ports.clone(),
        }
    }

    /// The application ports that callers dial directly if the pod has a worker, sorted. An invalid annotation excludes none.
    #[must_use]
    pub fn worker_excluded_ports(&self, key: &PodKey, pod: &PodInfo) -> Box<[u16]> {
        let text = self.inherited_annotation(key, pod, OPEN_PORTS);
        let ports = annotation_list::parse(OPEN_PORTS, text, annotation_list::port).unwrap_or_default();
        ports.iter().map(|port| port.get()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// A pod's annotation `sealane.dev/…`, or else its namespace's; empty if neither has it.
    #[must_use]
    pub fn inherited_annotation<'a>(&'a self, key: &PodKey, pod: &'a PodInfo, name: &str) -> &'a str {
        let inherited = || self.namespaces.get(&key.namespace)?.annotations.get(name);
        pod.mesh.node.annotations.get(name).or_else(inherited).map_or("", String::as_str)
    }
}
