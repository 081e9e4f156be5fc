//! Checks whether the node proxy runs on the nodes of a namespace's pods. Pure.

use super::snapshot::{ClusterSnapshot, join};
use crate::commands::check::report::CheckResult;
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::node_mode::{NODE_PROXY, WAIT_CONTAINER};

pub(super) fn check(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    if cluster.supervised_nodes.is_empty() {
        return vec![CheckResult::failed(
            "no node runs the node proxy, so the label has no effect",
            format!(
                "run `sealane cluster add` with --node-proxy. If you did, read the Events of the namespace {NODE_PROXY}. On a \
                 platform that forbids privileged DaemonSets, such as GKE Autopilot, use sidecars"
            ),
        )];
    }
    let unserved: TruncatedList = cluster.worker_nodes.difference(&cluster.supervised_nodes).collect();
    let mut checks = vec![match unserved.is_empty() {
        true => CheckResult::passed("the node proxy is ready on the nodes of all pods"),
        false => CheckResult::failed(
            format!("the node proxy is not ready on these nodes, so new pods cannot start there: {unserved}"),
            format!(
                "check the chart value nodeProxy.nodeSelector, and the pods of the namespace {NODE_PROXY}"
            ),
        ),
    }];
    checks.extend((!cluster.has_agent).then(|| {
        CheckResult::failed("no agent is ready, so no pod joins or leaves", "`sealane status` shows why")
    }));
    checks.extend(cluster.invalid_annotations.iter().map(|(error, names)| {
        CheckResult::warning(
            format!("an invalid annotation counts as not set: {error}: {}", join(names)),
            "correct or remove it",
        )
    }));
    let older: TruncatedList = cluster.without_wait_container.iter().collect();
    checks.extend((!older.is_empty()).then(|| {
        CheckResult::note(
            format!("these pods lack the init container {WAIT_CONTAINER}, so a reboot starts them uncaptured: {older}"),
            "replace them at any time after you have set the label",
        )
    }));
    checks
}
