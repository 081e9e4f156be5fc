//! Computes which pods each node serves, and which conditions their workers' states ask for. Pure.

use sealane_agent_inject::{EgressCapturePlan, ProxyOptions, UdpRejectPlan};
use sealane_agent_model::index::{ClusterIndex, PodInfo, PodInjectionState, PortSet, WorkerCondition};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::labels::WORKLOAD_API_VOLUME;
use sealane_core::name::PodKey;
use sealane_core::node_mode::{NODE_PROXY, WORKER_WARNING_PREFIX};
use sealane_proto::agent::v1::{EgressCapture, EnrolledPod, WorkerReport, WorkerSettings, WorkerState};
use sealane_proto::convert::field;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU16;

/// With the value `false`, a worker connects to its application from the pod's own address.
const ORIGINAL_SOURCE_ANNOTATION: &str = "sealane.dev/original-source";
/// The label by which the DaemonSet selects its pods, and its value.
pub(super) const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
const SUPERVISOR_COMPONENT: &str = "node-proxy";
/// A longer list of sandbox addresses is ignored, and its pod waits for the kubelet's status.
const MAX_SANDBOX_ADDRESSES: usize = 16;

/// One pod that a supervisor serves.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Assignment {
    pub(super) key: PodKey,
    /// The message for the supervisor, without the grant.
    pub(super) message: EnrolledPod,
    /// False for a pod that is leaving the mesh: its callers still encrypt.
    pub(super) is_enrolled: bool,
    pub(super) condition: Option<WorkerCondition>,
    /// Whether the pod has the annotation that is written with the condition.
    pub(super) is_annotated: bool,
}

/// The result of one scan of all pods.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct NodeAssignments {
    /// By the node's name.
    pub(super) nodes: BTreeMap<String, Vec<Assignment>>,
    /// The pods that are not enrolled, but still have the condition or the annotation, by UID.
    pub(super) to_release: BTreeMap<String, PodKey>,
    /// The terminating supervisors that their DaemonSet still selects, by UID.
    pub(super) to_detach: BTreeMap<String, PodKey>,
}

impl NodeAssignments {
    pub(super) fn of(index: &ClusterIndex) -> Self {
        let mut all = NodeAssignments::default();
        for (key, pod) in index.pods.iter() {
            let Some(uid) = &pod.uid else { continue };
            if key.namespace.as_str() == NODE_PROXY
                && pod.injection == PodInjectionState::Exempt
                && pod.labels.get(COMPONENT_LABEL) == Some(SUPERVISOR_COMPONENT)
            {
                all.to_detach.insert(uid.clone(), key.clone());
            }
            let (is_enrolled, state) = (index.is_enrolled(key, pod), &pod.mesh.node);
            if !is_enrolled && (state.condition.is_some() || state.requires_worker()) {
                all.to_release.insert(uid.clone(), key.clone());
            }
            let is_assigned = match pod.ips.is_empty() {
                // A pod that is being deleted loses its address, and gets no new one.
                true => is_enrolled && state.has_wait_container && pod.injection != PodInjectionState::Exempt,
                false => is_enrolled || state.is_announced(),
            };
            if let Some(node) = pod.node.as_ref().filter(|_| is_assigned) {
                let (message, condition) =
                    (message(index, key, pod, is_enrolled), state.condition.as_deref().cloned());
                all.nodes.entry(node.to_string()).or_default().push(Assignment {
                    key: key.clone(),
                    message,
                    is_enrolled,
                    condition,
                    is_annotated: state.requires_worker(),
                });
            }
        }
        all
    }
}

fn egress_capture(plan: EgressCapturePlan) -> EgressCapture {
    let Some(UdpRejectPlan { cluster_ranges, allowlist }) = plan.udp_reject else {
        return EgressCapture::default();
    };
    EgressCapture {
        reject_udp: true,
        cluster_ranges: cluster_ranges.iter().map(ToString::to_string).collect(),
        allowed_udp: allowlist.destinations.iter().map(ToString::to_string).collect(),
        reject_private_udp: allowlist.rejects_private,
    }
}

fn message(index: &ClusterIndex, key: &PodKey, pod: &PodInfo, is_enrolled: bool) -> EnrolledPod {
    let options = ProxyOptions::parse_valid(|name| index.inherited_annotation(key, pod, name)).ok();
    let inbound_ports =
        match options.as_ref().is_some_and(|options| !options.identity_header_ports.is_empty()) {
            true => PortSet::All,
            false => index
                .required_capture(&key.namespace, &pod.labels)
                .map_or(PortSet::EMPTY, |required| required.ports),
        };
    // The callers of a running pod must encrypt before their plaintext is refused. A pod that waits has no callers yet.
    let may_refuse = pod.mesh.node.is_announced() || pod.mesh.node.has_wait_container && !pod.ready;
    let numbers = |ports: &[NonZeroU16]| ports.iter().map(|port| port.get().into()).collect();
    let probes = &pod.mesh.node.probe_ports;
    let probe_ports = probes.chunk_by(|a, b| a.number == b.number);
    let plaintext_probe_ports = probe_ports.clone().filter(|same| same.iter().all(|probe| !probe.uses_tls));
    EnrolledPod {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid: pod.uid.clone().unwrap_or_default(),
        addresses: pod.ips.iter().copied().map(field::address_bytes).collect(),
        grant: String::new(),
        egress: EgressCapturePlan::of(index, (&key.namespace, &pod.labels), pod.node.as_deref(), &[])
            .map(egress_capture),
        settings: options.map(|options| WorkerSettings {
            proxy_flags: options.proxy_flags(),
            excluded_ports: numbers(&options.excluded_ports),
            excluded_ranges: options.excluded_ranges.iter().map(ToString::to_string).collect(),
            excluded_inbound_ports: numbers(&options.open_ports),
            is_original_source_disabled: index
                .inherited_annotation(key, pod, ORIGINAL_SOURCE_ANNOTATION)
                .trim()
                == "false",
            workload_api_volume: pod
                .mesh
                .node
                .annotations
                .get(WORKLOAD_API_VOLUME)
                .map_or("", |name| name.trim())
                .to_owned(),
        }),
        capture_inbound: is_enrolled && !inbound_ports.is_empty() && may_refuse,
        inbound_ports: inbound_ports.to_filter().into_iter().map(u32::from).collect(),
        probe_ports: probe_ports.map(|same| same[0].number.into()).collect(),
        plaintext_probe_ports: plaintext_probe_ports.map(|same| same[0].number.into()).collect(),
    }
}

impl Assignment {
    /// The addresses that the supervisor found in the pod; empty once the pod's status has an address.
    pub(super) fn sandbox_addresses(&self, report: &WorkerReport) -> Vec<IpAddr> {
        let reported = report.workers.get(&self.message.uid).map(|state| &state.sandbox_addresses);
        let usable =
            reported.filter(|all| self.message.addresses.is_empty() && all.len() <= MAX_SANDBOX_ADDRESSES);
        usable
            .into_iter()
            .flatten()
            .filter_map(|bytes| field::address(bytes, "sandbox_addresses").ok())
            .collect()
    }

    /// The condition that a worker's state asks for; `None` if the pod's is right. A true condition never becomes false.
    pub(super) fn next_condition(&self, state: &WorkerState) -> Option<WorkerCondition> {
        let current = self.condition.as_ref();
        let next = WorkerCondition {
            is_true: state.is_ready || current.is_some_and(|current| current.is_true),
            captures_inbound: state.captures_inbound,
            message: match state.error.is_empty() && !state.warning.is_empty() {
                true => truncate_text(&format!("{WORKER_WARNING_PREFIX}{}", state.warning)),
                false => truncate_text(&state.error),
            },
        };
        let is_starting = !state.is_ready && state.error.is_empty();
        (self.is_enrolled && !is_starting && (current != Some(&next) || !self.is_annotated)).then_some(next)
    }
}
