//! The selectors and the names of workloads and callers.

use sealane_api::observed_calls::{MtlsCaller, Workload};
use sealane_core::identity::SpiffeId;
use std::collections::BTreeMap;

/// The labels that name an application, and stay the same in its next version.
pub(crate) const NAME_LABELS: [&str; 4] = ["app.kubernetes.io/name", "app", "k8s-app", "name"];
/// The labels that tell the parts and the installations of an application apart.
const PART_LABELS: [&str; 3] = ["app.kubernetes.io/instance", "app.kubernetes.io/component", "component"];
/// The labels that differ between the versions or the replicas of a workload.
const VARYING_LABELS: [&str; 6] = [
    "app.kubernetes.io/version",
    "version",
    "helm.sh/chart",
    "chart",
    "apps.kubernetes.io/pod-index",
    "statefulset.kubernetes.io/pod-name",
];

fn name_label(workload: &Workload) -> Option<&'static str> {
    NAME_LABELS.into_iter().find(|key| workload.labels.contains_key(*key))
}

/// The labels that select all versions of a workload.
pub(crate) fn selector(workload: &Workload) -> BTreeMap<&str, &str> {
    let name = name_label(workload);
    let labels = workload.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let stable = labels.filter(|(key, _)| match name {
        Some(name) => *key == name || PART_LABELS.contains(key),
        None => !VARYING_LABELS.contains(key),
    });
    stable.collect()
}

pub(crate) fn application(workload: &Workload) -> &str {
    name_label(workload).and_then(|key| workload.labels.get(key)).unwrap_or(&workload.name)
}

/// `CLUSTER/NAMESPACE/SERVICEACCOUNT`, or the SPIFFE ID of a caller that is no workload of the federation.
pub(crate) fn caller_name(caller: &MtlsCaller) -> String {
    match (&caller.cluster, SpiffeId::parse(&caller.identity).ok().and_then(|id| id.caller())) {
        (Some(cluster), Some((namespace, account))) => format!("{cluster}/{namespace}/{account}"),
        _ => caller.identity.clone(),
    }
}
