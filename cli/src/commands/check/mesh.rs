//! `sealane check --mesh NAMESPACE`: what the label `sealane.dev/mesh` would change. It only reads the cluster.

mod access;
mod differences;
mod network_policy;
mod node_proxy;
mod read;
mod snapshot;
#[cfg(test)]
mod tests;

use super::report::{CheckGroup, CheckResult};
use crate::k8s::KubeconfigArgs;
use anyhow::{Context, Result};
use sealane_agent::injection_preview::INBOUND_PORT;
use sealane_core::labels::MESH_LABEL;
use sealane_core::name::Namespace;
use sealane_core::node_mode::NODE_PROXY;
use snapshot::{ClusterSnapshot, Webhook, join};
use std::collections::{BTreeMap, BTreeSet};

const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The value of the mesh label that is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum CheckedMode {
    /// Each pod gets a sidecar.
    Sidecar,
    /// The node proxy serves the pods.
    Node,
}

/// Reads the cluster, and evaluates it.
pub(super) async fn groups(
    access: &KubeconfigArgs,
    namespace: Namespace,
    mode: Option<CheckedMode>,
) -> Result<Vec<CheckGroup>> {
    let client = access.client().await.context("--mesh needs a Kubernetes cluster")?;
    Ok(evaluate(&read::snapshot(&client, namespace, mode).await?))
}

fn evaluate(cluster: &ClusterSnapshot) -> Vec<CheckGroup> {
    let group = |name, mut checks: Vec<CheckResult>, passed: &str| {
        if checks.is_empty() {
            checks.push(CheckResult::passed(passed));
        }
        CheckGroup { name, checks }
    };
    let no_conflict =
        format!("no NetworkPolicy blocks port {INBOUND_PORT}, and no port rule would lose its effect");
    let mut groups = vec![CheckGroup { name: "webhook", checks: vec![check_webhook(cluster.webhook)] }];
    if cluster.mode == CheckedMode::Node {
        groups.push(CheckGroup { name: "node proxy", checks: node_proxy::check(cluster) });
    }
    groups.extend([
        group("pods", check_pods(cluster), "the namespace has no pods"),
        group(
            "access policies",
            access::check(cluster),
            "no AccessPolicy would refuse a workload of this cluster",
        ),
        group("network policies", network_policy::check(cluster), &no_conflict),
        group(
            "services",
            check_services(cluster).into_iter().collect(),
            "no TCP port lacks a declared protocol",
        ),
        group(
            "node drain",
            differences::check_drain(cluster).into_iter().collect(),
            "`kubectl drain` needs no further flag",
        ),
    ]);
    groups
}

fn check_webhook(webhook: Webhook) -> CheckResult {
    match webhook {
        Webhook::On => CheckResult::passed("the injection webhook is on"),
        Webhook::NotReady => CheckResult::failed(
            "the injection webhook has no CA bundle, so the API server cannot call it",
            "the agent writes the bundle: check that it runs, and read its log",
        ),
        Webhook::Off => CheckResult::failed(
            "the injection webhook is off, so the label has no effect",
            "upgrade the chart sealane-cluster with injection.enabled=true",
        ),
    }
}

fn check_pods(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    let (mut meshed, mut pending, mut uncaptured) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut enrolling = BTreeSet::new();
    let mut skipped: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for workload in cluster.own_workloads() {
        let name = workload.name.as_str();
        match &workload.proxy {
            Err(reason) => skipped.entry(reason.to_string()).or_default().insert(name),
            Ok(_) if cluster.failing_workers.values().any(|names| names.contains(name)) => continue,
            Ok(proxy) if !proxy.captures => uncaptured.insert(name),
            Ok(_) if workload.has_worker && !workload.pod.mesh.node.is_announced() => enrolling.insert(name),
            Ok(_) if workload.has_worker || workload.pod.mesh.injected => meshed.insert(name),
            Ok(_) => pending.insert(name),
        };
    }
    let mut checks = Vec::from_iter(cluster.failing_workers.iter().map(|(error, names)| {
        CheckResult::failed(
            format!("workers of {} fail: {error}", join(names)),
            format!("such pods do not start, lose their calls, or accept callers in spite of AccessPolicies. Read the logs in the namespace {NODE_PROXY}"),
        )
    }));
    for (state, names) in
        [("already", &meshed), ("without a restart", &enrolling), ("after a restart", &pending)]
    {
        checks.extend(
            (!names.is_empty()).then(|| CheckResult::passed(format!("meshed {state}: {}", join(names)))),
        );
    }
    if !pending.is_empty() {
        checks.push(CheckResult::note(
            "applications no longer see the caller's address: calls from meshed pods come from the called pod's own address",
            "replace allowlists of pod addresses with an AccessPolicy",
        ));
    }
    checks.extend(differences::check(cluster));
    checks.extend(cluster.degraded_workers.iter().map(|(warning, names)| {
        CheckResult::warning(
            format!("{warning}: {}", join(names)),
            "the log of the node's supervisor says what its kernel lacks",
        )
    }));
    if !uncaptured.is_empty() {
        checks.push(CheckResult::warning(
            format!(
                "a sidecar without traffic capture, so calls to local Services stay plaintext: {}",
                join(&uncaptured)
            ),
            "capture needs a node other than Fargate, and no annotation sealane.dev/capture=explicit",
        ));
    }
    checks.extend(skipped.into_iter().map(|(reason, names)| {
        let hint = format!("calls to and from these pods stay plaintext. Fix the cause, or keep them out with {MESH_LABEL}=disabled");
        CheckResult::warning(format!("not meshed, because {reason}: {}", join(names)), hint)
    }));
    let level = cluster.labels_of(&cluster.namespace).and_then(|labels| labels.get(POD_SECURITY_LABEL));
    checks.extend(level.filter(|level| *level != "privileged" && cluster.mode == CheckedMode::Sidecar).map(|level| {
        CheckResult::warning(
            format!("Pod Security level {level} forbids traffic capture, so calls to local Services would stay plaintext"),
            format!("capture needs NET_ADMIN in an init container: set {POD_SECURITY_LABEL}=privileged on the namespace, or use node mode"),
        )
    }));
    checks
}

fn check_services(cluster: &ClusterSnapshot) -> Option<CheckResult> {
    let services = cluster.index.services.iter().filter(|(key, _)| key.namespace == cluster.namespace);
    let ports = services.flat_map(|(key, service)| {
        service
            .facts
            .ports
            .iter()
            .filter(|port| port.is_undeclared())
            .map(move |port| format!("{}:{}", key.name, port.port))
    });
    let ports = join(ports);
    (!ports.is_empty()).then(|| {
        CheckResult::note(
            format!("these ports are not declared as HTTP, so they are balanced by connection: {ports}"),
            "for HTTP or gRPC, set the port's appProtocol to http or grpc",
        )
    })
}
