//! Finds the callers that AccessPolicies would refuse once a namespace is meshed. Pure.

use super::snapshot::{ClusterSnapshot, join};
use crate::commands::check::report::CheckResult;
use sealane_agent_model::index::policy::PodMtlsMode;
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::identity::SpiffeId;
use sealane_core::node_mode::NODE_PROXY;
use sealane_route::access::{AccessDecision, CallerIdentity, Denial, PolicyMode};
use std::collections::{BTreeMap, BTreeSet};

/// The port to evaluate for a pod without known ports. Only a rule without `ports` matches it.
const UNKNOWN_PORT: u16 = 0;

pub(super) fn check(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    [refused_meshed_callers(cluster), refused_plaintext_callers(cluster)].concat()
}

fn refused_meshed_callers(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    // The refused callers, by called workload, policies and ports.
    let mut refused: BTreeMap<(&str, String, Vec<u16>), BTreeSet<&str>> = BTreeMap::new();
    for (called, callers) in cluster.meshed_calls() {
        let access = cluster.index.access_to(&called.namespace, Some(&called.pod));
        if access.mode() != Some(PolicyMode::Enforce) {
            continue;
        }
        let (name, domain) = match &cluster.identity {
            Ok(identity) => identity,
            Err(reason) => {
                let found =
                    format!("cannot evaluate AccessPolicies without the cluster's identity: {reason}");
                return vec![CheckResult::failed(found, "the agent publishes it: check that the agent runs")];
            }
        };
        let ports = called.ports.keys().copied().chain(called.ports.is_empty().then_some(UNKNOWN_PORT));
        let ports: Vec<u16> = ports.filter(|port| called.is_meshed_port(*port)).collect();
        for caller in callers {
            let Some(account) = &caller.pod.account else { continue };
            let identity = CallerIdentity::new(&SpiffeId::workload(domain, &caller.namespace, account), name);
            let denial = |port: &u16| match access.decide(&identity, *port) {
                AccessDecision::Denied(denials) => Some((*port, Denial::join(&denials))),
                AccessDecision::Allowed | AccessDecision::Audited(_) => None,
            };
            let (ports, names): (Vec<u16>, Vec<String>) = ports.iter().filter_map(denial).unzip();
            if let Some(names) = names.first() {
                refused.entry((&called.name, names.clone(), ports)).or_default().insert(&caller.name);
            }
        }
    }
    let checks = refused.into_iter().map(|((called, policies, ports), callers)| {
        let at = if ports == [UNKNOWN_PORT] { String::new() } else { format!(" on port {}", join(ports)) };
        CheckResult::warning(
            format!("AccessPolicy {policies} would refuse calls to {called}{at} from: {}", join(callers)),
            "add a rule for each workload that makes such calls. To find them, set mode: Audit first",
        )
    });
    checks.collect()
}

fn refused_plaintext_callers(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    let mut strict: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for called in cluster.own_workloads().filter(|called| called.calls_through_mesh()) {
        if let Some((policy, PodMtlsMode::Strict)) = cluster.index.mtls_of(&called.namespace, &called.pod) {
            strict.entry(policy).or_default().insert(&called.name);
        }
    }
    // The namespace's own workloads come first, because they are the likeliest callers.
    let is_sealane = |namespace: &str| namespace == NODE_PROXY || cluster.index.is_system(namespace);
    let plaintext = cluster
        .workloads()
        .filter(|caller| !caller.calls_through_mesh() && !is_sealane(caller.namespace.as_str()));
    let plaintext: BTreeSet<_> =
        plaintext.map(|caller| (caller.namespace != cluster.namespace, &caller.name)).collect();
    let callers: TruncatedList = plaintext.into_iter().map(|(_, name)| name).collect();
    let checks = strict.into_iter().filter(|_| !callers.is_empty()).map(|(policy, called)| {
        CheckResult::warning(
            format!(
                "mtls: Strict in AccessPolicy {policy} would refuse plaintext calls to {} from: {callers}",
                join(called)
            ),
            "mesh the workloads that make such calls. To find them, set mtls: Audit first",
        )
    });
    checks.collect()
}
