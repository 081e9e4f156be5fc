//! Finds the pods in node mode that are not captured, or would not be after a reboot, for `sealane status`. Pure.

use sealane_agent_inject::ProxyOptions;
use sealane_agent_model::index::{ClusterIndex, NodeProxyInstallation, PodInfo, PodInjectionState};
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::diagnostics::summary::{ALL_PODS_SUFFIX, SidecarFault, SidecarFaultKind, truncate_text};
use sealane_core::name::{Namespace, PodKey};
use std::collections::BTreeMap;

const NOT_INSTALLED: &str = "the node proxy is not installed: run `sealane cluster add` with --node-proxy";

/// The pods that cannot get a worker, and for each namespace those without the init container or with a warning.
pub(crate) fn faults(index: &ClusterIndex) -> Vec<SidecarFault> {
    let fault = |pod: String, kind, reason: &str| SidecarFault {
        pod: truncate_text(&pod),
        kind,
        reason: truncate_text(reason),
    };
    let (mut faults, mut by_namespace) = (Vec::new(), BTreeMap::<&Namespace, TruncatedList>::new());
    let mut by_warning = BTreeMap::<(&Namespace, &str), TruncatedList>::new();
    let is_installed = index.node_proxy != NodeProxyInstallation::Absent;
    let is_ending = |pod: &PodInfo| pod.injection == PodInjectionState::Exempt;
    let needs_worker = |key, pod| index.requests_node_mode(key, pod) || index.is_enrolled(key, pod);
    for (key, pod) in
        index.pods.iter().filter(|(key, pod)| needs_worker(key, pod) && !is_ending(pod) && !pod.mesh.injected)
    {
        if is_installed
            && let Err(error) = ProxyOptions::parse(|name| index.inherited_annotation(key, pod, name))
        {
            faults.push(fault(key.to_string(), SidecarFaultKind::InvalidAnnotation, &error));
        }
        if let Some(warning) = pod.worker_warning().filter(|_| is_installed) {
            by_warning.entry((&key.namespace, warning)).or_default().add(&key.name);
        }
        match pod.worker_error().filter(|_| is_installed) {
            Some(reason) => {
                faults.push(fault(key.to_string(), SidecarFaultKind::WorkerMissing, &reason.to_string()))
            }
            None if is_installed && pod.mesh.node.has_wait_container => {}
            None => by_namespace.entry(&key.namespace).or_default().add(&key.name),
        }
    }
    faults.extend(by_namespace.into_iter().map(|(namespace, pods)| match is_installed {
        true => fault(
            format!("{namespace}{ALL_PODS_SUFFIX}"),
            SidecarFaultKind::StartsUncaptured,
            &pods.to_string(),
        ),
        false => {
            fault(format!("{namespace}{ALL_PODS_SUFFIX}"), SidecarFaultKind::WorkerMissing, NOT_INSTALLED)
        }
    }));
    faults.extend(by_warning.into_iter().map(|((namespace, warning), pods)| {
        fault(
            format!("{namespace}{ALL_PODS_SUFFIX}"),
            SidecarFaultKind::WorkerDegraded,
            &format!("{warning} ({pods})"),
        )
    }));
    faults
}

/// Whether a pod's worker should be connected to the agent. A pod whose supervisor names a cause is reported with that instead.
pub(crate) fn should_have_worker(index: &ClusterIndex, key: &PodKey, pod: &PodInfo) -> bool {
    index.is_enrolled(key, pod)
        && !pod.ips.is_empty()
        && pod.injection != PodInjectionState::Exempt
        && pod.worker_error().is_none()
}
