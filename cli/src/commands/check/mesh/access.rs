//! Finds the callers that AccessPolicies would refuse once a namespace is meshed. Pure.

use super::snapshot::{ClusterSnapshot, join};
use crate::commands::check::report::CheckResult;
use sealane_agent_model::index::policy::PodMtlsMode;
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::identity::SpiffeId;
use sealane_core::node_mode::NODE_PROXY;
use sealane_route::access::{AccessDecision, CallerIdentity, Denial, DenialCause, PolicyMode};
use std::collections::{BTreeMap, BTreeSet};

/// The port to evaluate for a pod without known ports. Only a rule without `ports` matches it.
const UNKNOWN_PORT: u16 = 0;

pub(super) fn check(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    [refused_meshed_callers(cluster), refused_plaintext_callers(cluster)].concat()
}

fn refused_meshed_callers(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    // The refused callers, by called workload, denials and ports.
    let mut refused: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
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
            let mut denied_ports: BTreeMap<Vec<Denial>, Vec<u16>> = BTreeMap::new();
            for &port in &ports {
                if let AccessDecision::Denied(denials) = access.decide(&identity, port) {
                    denied_ports.entry(denials).or_default().push(port);
                }
            }
            for (denials, ports) in denied_ports {
                refused.entry((&called.name, denials, ports)).or_default().insert(&caller.name);
            }
        }
    }
    let checks = refused.into_iter().map(|((called, denials, ports), callers)| {
        let policies = Denial::join(&denials);
        let at = if ports == [UNKNOWN_PORT] { String::new() } else { format!(" on port {}", join(ports)) };
        CheckResult::warning(
            format!("AccessPolicy {policies} would refuse calls to {called}{at} from: {}", join(callers)),
            advice(&denials),
        )
    });
    checks.collect()
}

fn advice(denials: &[Denial]) -> &'static str {
    let has = |cause: DenialCause| denials.iter().any(|denial| denial.cause == cause);
    if has(DenialCause::InvalidPolicy) {
        "correct the policy: it is invalid, so it refuses every caller"
    } else if has(DenialCause::DenyRule) {
        "if these workloads need access, narrow the deny rule or give it an exception. No allow rule overrides it"
    } else {
        "add a rule for each workload that makes such calls. To find them, set mode: Audit first"
    }
}

fn refused_plaintext_callers(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    // The called workloads, by the setting that refuses their callers, and the field that audits it.
    let mut refusing: BTreeMap<(String, &str), BTreeSet<&str>> = BTreeMap::new();
    for called in cluster.own_workloads().filter(|called| called.calls_through_mesh()) {
        if let Some((policy, PodMtlsMode::Strict)) = cluster.index.mtls_of(&called.namespace, &called.pod) {
            let setting = format!("mtls: Strict in AccessPolicy {policy}");
            refusing.entry((setting, "mtls")).or_default().insert(&called.name);
            continue;
        }
        // A caller without an identity matches every denied identity.
        let access = cluster.index.access_to(&called.namespace, Some(&called.pod));
        let ports = called.ports.keys().copied().chain(called.ports.is_empty().then_some(UNKNOWN_PORT));
        for port in ports.filter(|port| called.is_meshed_port(*port)) {
            if let AccessDecision::Denied(denials) = access.decide_plaintext(port) {
                let setting = format!("AccessPolicy {}", Denial::join(&denials));
                refusing.entry((setting, "mode")).or_default().insert(&called.name);
            }
        }
    }
    // The namespace's own workloads come first, because they are the likeliest callers.
    let is_sealane = |namespace: &str| namespace == NODE_PROXY || cluster.index.is_system(namespace);
    let plaintext = cluster
        .workloads()
        .filter(|caller| !caller.calls_with_mtls() && !is_sealane(caller.namespace.as_str()));
    let plaintext: BTreeSet<_> =
        plaintext.map(|caller| (caller.namespace != cluster.namespace, &caller.name)).collect();
    let callers: TruncatedList = plaintext.into_iter().map(|(_, name)| name).collect();
    let checks = refusing.into_iter().filter(|_| !callers.is_empty()).map(|((setting, field), called)| {
        CheckResult::warning(
            format!("{setting} would refuse plaintext calls to {} from: {callers}", join(called)),
            format!("mesh the workloads that make such calls. To find them, set {field}: Audit first"),
        )
    });
    checks.collect()
}
