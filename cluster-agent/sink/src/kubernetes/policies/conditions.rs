//! Computes the status conditions of each AccessPolicy. Pure.

use sealane_agent_model::desired::{Draft, shorten};
use sealane_agent_model::index::policy::{Mode, Mtls};
use sealane_agent_model::index::{Index, OPEN_PORTS, PastSidecar, Policy, PolicyKey};
use sealane_agent_model::proxy_config::{Judged, ProxyStatus};
use sealane_agent_model::truncated_list::Few;
use std::collections::{BTreeMap, BTreeSet};

/// The type of the condition that lists denied callers.
const REFUSED: &str = "CallersRefused";

/// The conditions of one policy, without transition times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    /// The observed generation.
    pub(super) generation: Option<i64>,
    pub(super) drafts: Vec<Draft>,
}

/// Callers that a policy denied, or would deny.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Callers {
    pub(super) refused: BTreeSet<String>,
    pub(super) passed: BTreeSet<String>,
}

/// The callers that proxies report, by the policy's `namespace/name`.
pub(super) fn callers<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> BTreeMap<String, Callers> {
    let mut all: BTreeMap<String, Callers> = BTreeMap::new();
    for Judged { policy, caller, passed, .. } in proxies.flat_map(|proxy| &proxy.judged) {
        let callers = all.entry(policy.clone()).or_default();
        let callers = if *passed { &mut callers.passed } else { &mut callers.refused };
        callers.insert(caller.clone());
    }
    all
}

/// The ways in which callers can bypass a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Gaps {
    /// Whether the policy selects any pod.
    selects: bool,
    /// Pods without a sidecar. Any client that reaches their addresses bypasses all proxies and gateways: local pods always
    /// can, and in a flat network so can those of other clusters.
    bare: Few,
    /// Pods whose mTLS mode is not strict, so plaintext callers reach the application's port.
    open: Few,
    /// Pods that should have inbound capture but do not, according to their sidecar or the webhook's annotation.
    uncaptured: Few,
    /// Pods with inbound capture that exclude some ports.
    excluded: Few,
}

/// The pods, as `namespace/name`, whose sidecars report that callers bypass them.
pub(super) fn uncaptured<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> BTreeSet<String> {
    proxies.filter(|proxy| proxy.uncaptured.is_some()).filter_map(|proxy| proxy.pod.clone()).collect()
}

/// The desired conditions of all policies.
pub(super) fn all(
    index: &Index,
    callers: &BTreeMap<String, Callers>,
    uncaptured: &BTreeSet<String>,
) -> BTreeMap<PolicyKey, Wanted> {
    let gaps = gaps(index, uncaptured);
    let nobody = Callers::default();
    let wanted = index.policies.iter().map(|(key, policy)| {
        let gaps = gaps.get(key).cloned().unwrap_or_default();
        let callers = callers.get(&policy.access.name).unwrap_or(&nobody);
        let drafts = vec![accepted(policy), enforced(policy, &gaps), refused(callers)];
        (key.clone(), Wanted { generation: policy.generation, drafts })
    });
    wanted.collect()
}

/// Finds the gaps of all policies in one scan of the pods.
fn gaps<'a>(index: &'a Index, uncaptured: &BTreeSet<String>) -> BTreeMap<&'a PolicyKey, Gaps> {
    let mut all: BTreeMap<&PolicyKey, Gaps> = BTreeMap::new();
    if index.policies.is_empty() {
        return all;
    }
    for (key, pod) in &index.pods {
        let is_uncaptured = !uncaptured.is_empty() && uncaptured.contains(&key.to_string());
        let is_strict = index.mtls_of(&key.namespace, pod).is_some_and(|(_, mtls)| mtls == Mtls::Strict);
        for (policy, _) in index.policies_of(&key.namespace, Some(pod)) {
            let gaps = all.entry(policy).or_default();
            gaps.selects = true;
            if pod.inbound_port.is_none() {
                gaps.bare.add(key);
            } else if !is_strict {
                gaps.open.add(key);
            } else if is_uncaptured || pod.past_sidecar == PastSidecar::Everything {
                gaps.uncaptured.add(key);
            } else if pod.past_sidecar == PastSidecar::SomePorts {
                gaps.excluded.add(key);
            }
        }
    }
    all
}

fn accepted(policy: &Policy) -> Draft {
    if policy.flaws.is_empty() {
        return Draft::new("Accepted", "True", "Accepted", "the policy is valid".to_owned());
    }
    let flaws = policy.flaws.join("; ");
    let message = format!("until this is corrected the policy admits nobody: {flaws}");
    Draft::new("Accepted", "False", "Invalid", shorten(message))
}

/// The `Enforced` condition: whether the policy applies to every caller of its pods.
fn enforced(policy: &Policy, gaps: &Gaps) -> Draft {
    let mut why = Vec::new();
    if policy.access.rules.is_empty() && policy.mtls.is_none() {
        why.push(("NoRules", "it has neither rules nor mtls, so it denies no caller".to_owned()));
    } else if !gaps.selects {
        why.push(("NoPods", "it selects no pod that is there now".to_owned()));
    }
    if policy.access.mode == Mode::Audit && !policy.access.rules.is_empty() {
        let message = "spec.mode is Audit: callers that match no rule are allowed and reported";
        why.push(("Audit", message.to_owned()));
    }
    if !gaps.bare.is_empty() {
        let message = format!(
            "these pods have no sidecar, so any client that reaches their addresses bypasses all proxies \
             and gateways: {}. Add a sidecar, or block callers with a NetworkPolicy",
            gaps.bare
        );
        why.push(("PodsWithoutProxy", message));
    }
    if !gaps.open.is_empty() {
        let message = format!(
            "plaintext callers bypass the sidecars of these pods: {}. Set spec.mtls to Strict",
            gaps.open
        );
        why.push(("Unencrypted", message));
    }
    if !gaps.uncaptured.is_empty() {
        let message = format!(
            "plaintext callers still bypass the sidecars of these pods: {}. The pods' Events say why; \
             replace pods that started before the policy",
            gaps.uncaptured
        );
        why.push(("NotCaptured", message));
    }
    if !gaps.excluded.is_empty() {
        let message = format!(
            "plaintext callers bypass the sidecars on some ports of these pods, because the annotation \
             {OPEN_PORTS} names them: {}",
            gaps.excluded
        );
        why.push(("ExcludedPorts", message));
    }
    if why.is_empty() {
        return Draft::new(
            "Enforced",
            "True",
            "Enforced",
            "it applies to every caller of its pods".to_owned(),
        );
    }
    let (reasons, messages): (Vec<&str>, Vec<String>) = why.into_iter().unzip();
    Draft::new("Enforced", "False", &reasons.join(","), messages.join("; "))
}

/// The condition that lists the callers that a policy denies.
pub(super) fn refused(callers: &Callers) -> Draft {
    let Callers { refused, passed } = callers;
    let tried = "allowed, because the policy is in audit mode";
    let told = [("Refused", "refused", refused), ("WouldRefuse", tried, passed)];
    let told: Vec<_> = told.into_iter().filter(|(.., callers)| !callers.is_empty()).collect();
    if told.is_empty() {
        let message = "no connected proxy reports a caller that the policy denies";
        return Draft::new(REFUSED, "False", "NoCallers", message.to_owned());
    }
    let reasons: Vec<&str> = told.iter().map(|(reason, ..)| *reason).collect();
    let mut said: Vec<String> = told
        .iter()
        .map(|(_, what, callers)| format!("{what}: {}", callers.iter().collect::<Few>()))
        .collect();
    let is_known = |caller: &String| caller.starts_with("spiffe://");
    let all = || refused.iter().chain(passed);
    if all().any(is_known) {
        said.push("to let a SPIFFE ID call, name it in spec.rules".to_owned());
    }
    if !all().all(is_known) {
        said.push("an address means a plaintext caller: give its pod a sidecar".to_owned());
    }
    Draft::new(REFUSED, "True", &reasons.join(","), shorten(said.join("; ")))
}

#[cfg(test)]
pub(super) mod tests;
