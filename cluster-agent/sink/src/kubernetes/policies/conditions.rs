//! Computes the status conditions of each AccessPolicy. Pure.

use sealane_agent_model::desired::{ConditionDraft, shorten};
use sealane_agent_model::index::policy::{DeniedServicePort, PodMtlsMode, PolicyTarget};
use sealane_agent_model::index::{
    ClusterIndex, IndexedPolicy, OPEN_PORTS, PodInfo, PolicyKey, SidecarBypass, WorkerFault,
};
use sealane_agent_model::proxy_config::{DenialDetail, DeniedCalls, OutdatedProxies, ProxyStatus};
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::name::PodKey;
use sealane_route::access::{AccessPolicy, PolicyMode, PortSet, RuleOverlap};
use std::collections::{BTreeMap, BTreeSet};

/// The type of the condition that lists denied callers.
const CALLERS_REFUSED_CONDITION: &str = "CallersRefused";
const AUDIT_MESSAGE: &str =
    "spec.mode is Audit: callers that the rules would refuse are allowed and reported";

/// The conditions of one policy, without transition times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DesiredPolicyStatus {
    /// The AccessPolicy's `metadata.generation` for which the conditions were computed.
    pub(super) generation: Option<i64>,
    pub(super) drafts: Vec<ConditionDraft>,
}

/// The callers that an AccessPolicy denied, and those that it would deny but let through in audit mode.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct DeniedCallers {
    pub(super) refused: BTreeMap<String, BTreeSet<DenialDetail>>,
    pub(super) audited: BTreeMap<String, BTreeSet<DenialDetail>>,
}

/// The callers that proxies report, by the policy's `namespace/name`.
pub(super) fn callers<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> BTreeMap<String, DeniedCallers> {
    let mut all: BTreeMap<String, DeniedCallers> = BTreeMap::new();
    for DeniedCalls { policy, caller, detail, passed, .. } in proxies.flat_map(|proxy| &proxy.judged) {
        let callers = all.entry(policy.clone()).or_default();
        let callers = if *passed { &mut callers.audited } else { &mut callers.refused };
        callers.entry(caller.clone()).or_default().insert(*detail);
    }
    all
}

/// The ways in which callers can bypass a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct EnforcementGaps<'a> {
    /// Whether the policy selects any pod.
    selects_pods: bool,
    /// Pods without a sidecar. Any client that reaches their addresses bypasses all proxies and gateways: local pods always
    /// can, and in a flat network so can those of other clusters.
    without_sidecar: TruncatedList,
    /// Pods in node mode that are not captured, because their worker is not ready.
    without_worker: TruncatedList,
    /// The most specific fault among these pods.
    worker_fault: Option<(WorkerFault<'a>, &'a PodKey)>,
    /// Pods whose mTLS mode is not strict, so plaintext callers reach the application's port.
    not_strict: TruncatedList,
    /// Pods that should have inbound capture but do not, according to their sidecar or the webhook's annotation.
    uncaptured: TruncatedList,
    /// Pods in node mode without the init container, which a reboot starts before their worker.
    starts_uncaptured: TruncatedList,
    /// Pods with inbound capture that exclude some of the policy's ports.
    excluded: TruncatedList,
    /// Pods in node mode with a probe on the port of a deny, a token or an authorizer. No rule applies to their node's network there.
    probed: TruncatedList,
    /// Pods whose proxy is too old for the policy's rules.
    outdated: TruncatedList,
    /// The first deny rule that names a Service's port instead of the pod's.
    service_port: Option<DeniedServicePort>,
    /// For a policy with `http` rules: the policies that select one of its pods too.
    neighbours: BTreeSet<PolicyKey>,
}

/// What a policy needs of its pods, so that no plaintext caller bypasses it.
struct PlaintextRequirement {
    /// The ports of its rules with a deny, a token or an authorizer.
    rule_ports: PortSet,
    /// Whether the capture of these ports is not enough.
    needs_strict: bool,
}

impl PlaintextRequirement {
    fn of(policy: &IndexedPolicy) -> Self {
        let access = policy.access.as_deref();
        PlaintextRequirement {
            rule_ports: access.map_or(PortSet::EMPTY, AccessPolicy::capture_ports),
            needs_strict: policy.mtls == Some(PodMtlsMode::Strict)
                || !access.is_some_and(AccessPolicy::covers_plaintext),
        }
    }

    /// The ports that must be captured.
    fn ports(&self) -> &PortSet {
        if self.needs_strict { &PortSet::All } else { &self.rule_ports }
    }

    fn has_excluded_port(&self, index: &ClusterIndex, key: &PodKey, pod: &PodInfo) -> bool {
        *self.ports() == PortSet::All && pod.bypass == SidecarBypass::SomePorts
            || index.excluded_inbound_ports(key, pod).iter().any(|port| self.ports().contains(*port))
    }
}

/// The pods, as `namespace/name`, whose sidecars report that callers bypass them.
pub(super) fn uncaptured<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> BTreeSet<String> {
    proxies.filter(|proxy| proxy.uncaptured.is_some()).filter_map(|proxy| proxy.pod.clone()).collect()
}

/// The desired conditions of all policies.
pub(super) fn desired_statuses(
    index: &ClusterIndex,
    callers: &BTreeMap<String, DeniedCallers>,
    uncaptured: &BTreeSet<String>,
    outdated: &OutdatedProxies,
) -> BTreeMap<PolicyKey, DesiredPolicyStatus> {
    let gaps = gaps(index, uncaptured, outdated);
    let no_callers = DeniedCallers::default();
    let service_ports = index.denied_service_ports();
    let wanted = index.policies.iter().map(|(key, policy)| {
        let mut gaps = gaps.get(key).cloned().unwrap_or_default();
        gaps.service_port = service_ports.iter().find(|found| found.policy == *key).cloned();
        let callers = callers.get(&key.to_string()).unwrap_or(&no_callers);
        let enforcement = match policy.target.has_pods() {
            true => enforced(policy, &gaps),
            false => enforced_at_gateway(index, key, policy),
        };
        let of_gateway = policy.target.gateway().map(|name| index.policies_of_gateway(&key.namespace, name));
        gaps.neighbours.extend(of_gateway.into_iter().flatten().map(|(key, _)| key.clone()));
        let mut drafts = vec![accepted(policy), enforcement, refused(callers)];
        let with_http_rules = policy.access.as_deref().filter(|access| access.has_http_rules());
        drafts.extend(with_http_rules.map(|access| shadowed(index, access, &gaps)));
        (key.clone(), DesiredPolicyStatus { generation: policy.generation, drafts })
    });
    wanted.collect()
}

/// Finds the ways to bypass each policy, in one scan of the pods.
fn gaps<'a>(
    index: &'a ClusterIndex,
    uncaptured: &BTreeSet<String>,
    outdated: &OutdatedProxies,
) -> BTreeMap<&'a PolicyKey, EnforcementGaps<'a>> {
    let mut all: BTreeMap<&PolicyKey, EnforcementGaps> = BTreeMap::new();
    if index.policies.is_empty() {
        return all;
    }
    let (mut policy_sets, mut requirements) = (BTreeSet::new(), BTreeMap::new());
    let worker_faults: BTreeMap<_, _> = index.worker_faults().map(|(key, _, fault)| (key, fault)).collect();
    for (key, pod) in index.pods.iter() {
        let is_uncaptured = !uncaptured.is_empty() && uncaptured.contains(&key.to_string());
        let is_strict =
            index.mtls_of(&key.namespace, pod).is_some_and(|(_, mtls)| mtls == PodMtlsMode::Strict);
        let policies = index.policies_of(&key.namespace, Some(pod));
        let is_new_set = policy_sets.insert(policies.iter().map(|(key, _)| *key).collect::<Vec<_>>());
        for (policy_key, policy) in &policies {
            let gaps = all.entry(policy_key).or_default();
            gaps.selects_pods = true;
            if is_new_set && policy.has_http_rules() {
                gaps.neighbours.extend(policies.iter().map(|(key, _)| PolicyKey::clone(key)));
            }
            if outdated.cannot_enforce(policy, key, pod.inbound_port.is_some()) {
                gaps.outdated.add(key);
            }
            let required =
                requirements.entry(*policy_key).or_insert_with(|| PlaintextRequirement::of(policy));
            let node = &pod.mesh.node;
            if let Some(fault) = worker_faults.get(key)
                && (pod.inbound_port.is_none() || !pod.captures_inbound(required.ports()))
            {
                gaps.without_worker.add(key);
                gaps.worker_fault = gaps.worker_fault.into_iter().chain([(*fault, key)]).min();
            } else if pod.inbound_port.is_none() {
                gaps.without_sidecar.add(key);
            } else if required.needs_strict && !is_strict {
                gaps.not_strict.add(key);
            } else if is_uncaptured || pod.host_network || !pod.captures_inbound(required.ports()) {
                gaps.uncaptured.add(key);
            } else if node.is_announced() && !node.has_wait_container {
                gaps.starts_uncaptured.add(key);
            } else if required.has_excluded_port(index, key, pod) {
                gaps.excluded.add(key);
            } else if node.is_announced()
                && node.probe_ports.iter().any(|probe| required.rule_ports.contains(probe.number))
            {
                gaps.probed.add(key);
            }
        }
    }
    all
}

fn accepted(policy: &IndexedPolicy) -> ConditionDraft {
    if policy.errors.is_empty() {
        return ConditionDraft::new("Accepted", "True", "Accepted", "the policy is valid".to_owned());
    }
    let field_errors = policy.errors.join("; ");
    let enforced = policy.access.iter().filter(|access| access.mode == PolicyMode::Enforce);
    let denies = enforced.flat_map(|access| &access.rules).any(|rule| rule.is_deny());
    let effect = if denies { "refuses everybody, whatever other policies allow" } else { "admits nobody" };
    let message = format!("until this is corrected the policy {effect}: {field_errors}");
    ConditionDraft::new("Accepted", "False", "Invalid", shorten(message))
}

/// The `Enforced` condition: whether the policy applies to every caller of its pods.
fn enforced(policy: &IndexedPolicy, gaps: &EnforcementGaps) -> ConditionDraft {
    let mut why = Vec::new();
    if policy.is_noop() {
        why.push(("NoRules", "it has neither rules nor mtls, so it denies no caller".to_owned()));
    } else if !gaps.selects_pods {
        why.push(("NoPods", "it selects no pod that is there now".to_owned()));
    }
    let is_audit = policy.mode() == Some(PolicyMode::Audit);
    if is_audit {
        why.push(("Audit", AUDIT_MESSAGE.to_owned()));
    }
    why.extend(gaps.service_port.as_ref().map(|found| ("DenyOnServicePort", found.to_string())));
    why.extend(bypasses(gaps));
    if !gaps.outdated.is_empty() {
        let effect =
            if is_audit { "do not report all that these rules would refuse" } else { "refuse every caller" };
        let message = format!(
            "the sidecars or gateways of these pods are too old for the rules of this policy, and {effect}: {}. \
             Replace these proxies",
            gaps.outdated
        );
        why.push(("OutdatedProxies", message));
    }
    if why.is_empty() {
        let message = match PlaintextRequirement::of(policy).needs_strict {
            true => "it applies to every caller of its pods",
            false => "it applies to every caller on the ports of its deny, token and authorizer rules",
        };
        return ConditionDraft::new("Enforced", "True", "Enforced", message.to_owned());
    }
    let (reasons, messages): (Vec<&str>, Vec<String>) = why.into_iter().unzip();
    ConditionDraft::new("Enforced", "False", &reasons.join(","), messages.join("; "))
}

/// The `Enforced` condition of a policy for a Gateway or an exit, whose clients cannot bypass its proxies.
fn enforced_at_gateway(index: &ClusterIndex, key: &PolicyKey, policy: &IndexedPolicy) -> ConditionDraft {
    let (status, reason, message) = match &policy.target {
        PolicyTarget::Exit(name)
            if policy.target.exit(&key.namespace).and_then(|exit| index.foreign.exit(&exit)).is_none() =>
        {
            (
                "False",
                "NoExit",
                format!("{}/{name} is no valid ForeignService of the type External", key.namespace),
            )
        }
        PolicyTarget::Gateway(name) if !index.routing.has_gateway(&key.namespace, name) => {
            ("False", "NoGateway", format!("Sealane serves no Gateway {}/{name}", key.namespace))
        }
        _ if policy.mode() == Some(PolicyMode::Audit) => ("False", "Audit", AUDIT_MESSAGE.to_owned()),
        PolicyTarget::Exit(_) => ("True", "Enforced", "it applies to every caller of its exit".to_owned()),
        _ => ("True", "Enforced", "it applies to every client of its Gateway".to_owned()),
    };
    ConditionDraft::new("Enforced", status, reason, message)
}

/// The ways in which callers reach a policy's pods without a proxy, each with its reason.
fn bypasses(gaps: &EnforcementGaps) -> Vec<(&'static str, String)> {
    let mut why = Vec::new();
    if !gaps.without_sidecar.is_empty() {
        let message = format!(
            "these pods have no sidecar, so any client that reaches their addresses bypasses all proxies \
             and gateways: {}. Mesh them, or block callers with a NetworkPolicy",
            gaps.without_sidecar
        );
        why.push(("PodsWithoutProxy", message));
    }
    if let Some((fault, pod)) = gaps.worker_fault {
        let message = format!(
            "these pods in node mode have no ready worker, so callers can bypass the policy: {}. For {pod}, {fault}",
            gaps.without_worker
        );
        why.push(("WorkerNotReady", message));
    }
    if !gaps.not_strict.is_empty() {
        let message = format!(
            "plaintext callers bypass the proxies of these pods: {}. Set spec.mtls to Strict",
            gaps.not_strict
        );
        why.push(("Unencrypted", message));
    }
    if !gaps.uncaptured.is_empty() {
        let message = format!(
            "plaintext callers still bypass the proxies of these pods: {}. The pods' Events say why; \
             replace pods that started before the policy",
            gaps.uncaptured
        );
        why.push(("NotCaptured", message));
    }
    if !gaps.excluded.is_empty() {
        let message = format!(
            "plaintext callers bypass the proxies on some ports of these pods, because the annotation \
             {OPEN_PORTS} names them: {}",
            gaps.excluded
        );
        why.push(("ExcludedPorts", message));
    }
    if !gaps.probed.is_empty() {
        let message = format!(
            "these pods in node mode have a probe or a hook on a port of the rules, so hostNetwork pods of their nodes bypass \
             the rules there: {}. Use a port that no rule covers, or exec",
            gaps.probed
        );
        why.push(("ProbePorts", message));
    }
    if !gaps.starts_uncaptured.is_empty() {
        let message = format!(
            "these pods were enrolled while they ran, so after a reboot they start before their workers: {}. Replace them",
            gaps.starts_uncaptured
        );
        why.push(("StartsUncaptured", message));
    }
    why
}

/// The `Shadowed` condition: whether a broader rule admits a caller that the policy limits to some methods or paths, or
/// admits the requests for which the policy requires a token or an authorizer.
fn shadowed(index: &ClusterIndex, policy: &AccessPolicy, gaps: &EnforcementGaps) -> ConditionDraft {
    let neighbours = gaps.neighbours.iter().filter_map(|key| index.policies.get(key)?.access.as_deref());
    let others = neighbours.filter(|other| other.name != policy.name);
    let (status, reason, message) = match policy.overlap([policy].into_iter().chain(others)) {
        RuleOverlap::None => {
            ("False", "NoBroaderRule", "no broader rule admits what its http rules would refuse".to_owned())
        }
        RuleOverlap::Unknown => {
            ("Unknown", "TooManyRules", "the policies of its pods are too large to compare".to_owned())
        }
        RuleOverlap::Found { rule, other_policy, other_rule } if policy.rules[rule].checks_credentials() => {
            let message = format!(
                "spec.rules[{other_rule}] of {other_policy} admits the same requests with fewer token or authorizer checks. \
                 spec.rules[{rule}] does not check a caller that matches both"
            );
            ("True", "BroaderRule", message)
        }
        RuleOverlap::Found { rule, other_policy, other_rule } => {
            let message = format!(
                "spec.rules[{other_rule}] of {other_policy} admits callers for all methods and paths. \
                 spec.rules[{rule}] does not limit a caller that matches both"
            );
            ("True", "BroaderRule", message)
        }
    };
    ConditionDraft::new("Shadowed", status, reason, message)
}

/// The condition that lists the callers that a policy denies.
pub(super) fn refused(callers: &DeniedCallers) -> ConditionDraft {
    let DeniedCallers { refused, audited } = callers;
    let audited_label = "allowed, because the policy is in audit mode";
    let groups = [("Refused", "refused", refused), ("WouldRefuse", audited_label, audited)];
    let groups: Vec<_> = groups.into_iter().filter(|(.., callers)| !callers.is_empty()).collect();
    if groups.is_empty() {
        let message = "no connected proxy reports a caller that the policy denies";
        return ConditionDraft::new(CALLERS_REFUSED_CONDITION, "False", "NoCallers", message.to_owned());
    }
    let reasons: Vec<&str> = groups.iter().map(|(reason, ..)| *reason).collect();
    let describe = |(caller, details): (&String, &BTreeSet<DenialDetail>)| {
        let causes: TruncatedList = details.iter().filter(|detail| !detail.is_unmatched()).collect();
        if causes.is_empty() { caller.clone() } else { format!("{caller} ({causes})") }
    };
    let mut parts: Vec<String> = groups
        .iter()
        .map(|(_, what, callers)| {
            format!("{what}: {}", callers.iter().map(describe).collect::<TruncatedList>())
        })
        .collect();
    let all = || {
        refused.iter().chain(audited).flat_map(|(caller, details)| {
            details.iter().map(|detail| (caller.starts_with("spiffe://"), *detail))
        })
    };
    let advice: BTreeSet<_> = all().filter_map(|(_, detail)| detail.advice()).collect();
    parts.extend(advice.into_iter().map(str::to_owned));
    if all().any(|(has_identity, detail)| has_identity && detail.is_unmatched()) {
        parts.push("to let a SPIFFE ID call, name it in spec.rules".to_owned());
    }
    if all().any(|(has_identity, detail)| !has_identity && detail.depends_on_identity()) {
        parts.push(
            "an address means a plaintext caller: give its pod the label sealane.dev/mesh=sidecar or node"
                .to_owned(),
        );
    }
    ConditionDraft::new(CALLERS_REFUSED_CONDITION, "True", &reasons.join(","), shorten(parts.join("; ")))
}

#[cfg(test)]
mod end_user_tests;
#[cfg(test)]
pub(super) mod tests;
#[cfg(test)]
mod worker_tests;
