//! The findings about AccessPolicies, from their rules and their status conditions. Pure.
//!
//! Invalid policies are not among them, because the source reports those with their files.

use crate::authorizer_status::AUTHORIZER_READY;
use crate::condition::ConditionDraft;
use crate::index::{ClusterIndex, IndexedPolicy, PolicyKey};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::name::ServiceKey;
use sealane_route::access::{AccessRule, PolicyMode};

/// The maximum number of services for which one finding is repeated.
const MAX_SERVICES_PER_FINDING: usize = 5;

fn finding(key: &PolicyKey, kind: FindingKind, field: &str, cause: &str, effect: &str) -> ConfigFinding {
    ConfigFinding::new(kind, &format!("AccessPolicy {key}"), field, cause, effect)
}

/// All findings about a policy that has these conditions. `is_cluster` says whether the agent knows a cluster of that name.
pub fn access_findings(
    index: &ClusterIndex,
    key: &PolicyKey,
    conditions: &[ConditionDraft],
    is_cluster: impl Fn(&str) -> bool,
) -> Vec<ConfigFinding> {
    let Some(policy) = index.policies.get(key).filter(|policy| policy.errors.is_empty()) else {
        return Vec::new();
    };
    if !policy.selector.is_empty() && conditions.iter().any(|condition| has_reason(condition, "NoPods")) {
        return Vec::from_iter(without_pods(index, key, policy));
    }
    let mut findings = rule_findings(key, policy);
    findings.retain(|finding| !finding.kind.needs_confirmation() || !is_cluster(&finding.name));
    findings.extend(conditions.iter().filter_map(|condition| of_condition(key, policy, condition)));
    let services = if findings.is_empty() { Default::default() } else { index.services_selected_by(key) };
    if services.is_empty() {
        return findings;
    }
    let for_service = |service: ServiceKey| {
        findings
            .iter()
            .map(move |finding| ConfigFinding { service: Some(service.clone()), ..finding.clone() })
    };
    services.into_iter().take(MAX_SERVICES_PER_FINDING).flat_map(for_service).collect()
}

/// The findings that need only the policy. Every cluster that it names gives one that needs confirmation.
#[must_use]
pub fn rule_findings(key: &PolicyKey, policy: &IndexedPolicy) -> Vec<ConfigFinding> {
    let mut findings = Vec::new();
    for (at, rule) in policy.access.iter().flat_map(|access| &access.rules).enumerate() {
        let field = format!("spec.rules[{at}]");
        let mut add_clusters = |part: &AccessRule, verb: &str| {
            for name in &part.clusters {
                let cause = format!("names the cluster {name}, which is not in the federation");
                let effect = format!("{field} {verb} no caller by this name");
                findings
                    .push(finding(key, FindingKind::UnknownCluster, &field, &cause, &effect).with_name(name));
            }
        };
        add_clusters(rule, if rule.is_deny() { "denies" } else { "admits" });
        rule.exceptions().iter().for_each(|exception| add_clusters(exception, "exempts"));
        for claim in rule.tokens().flat_map(|token| token.scope_claims_with_spaces()) {
            let cause = format!(
                "lists a value with a space for the claim {claim}, where each value must be one scope"
            );
            let effect = "a token's scopes are compared one by one, so this value matches none";
            findings.push(finding(key, FindingKind::NoEffect, &field, &cause, effect));
        }
    }
    findings
}

fn has_reason(condition: &ConditionDraft, reason: &str) -> bool {
    condition.reason.split(',').any(|own| own == reason)
}

fn of_condition(
    key: &PolicyKey,
    policy: &IndexedPolicy,
    condition: &ConditionDraft,
) -> Option<ConfigFinding> {
    use FindingKind::{AuthorizerUnavailable, KeysUnavailable, NoEffect, Unused};
    let (kind, cause, effect) = match (condition.kind, condition.status) {
        ("KeysReady", "False") => {
            (KeysUnavailable, "cannot check tokens", "requests with a token of this issuer get 503")
        }
        ("KeysReady", _) if has_reason(condition, "Stale") => (
            KeysUnavailable,
            "uses old keys",
            "requests with a token of this issuer will get 503 when the keys expire",
        ),
        (AUTHORIZER_READY, "False") => (
            AuthorizerUnavailable,
            "cannot ask its authorizer",
            "the requests that need this authorizer are refused",
        ),
        ("Enforced", _) if has_reason(condition, "DenyOnServicePort") => {
            (NoEffect, "names the wrong port", "the deny rule does not stop callers of that Service")
        }
        ("Enforced", _) if has_reason(condition, "NoGateway") => {
            let cause = format!("has no target: {}", condition.message);
            return Some(finding(key, NoEffect, "spec.targetRef", &cause, "the policy refuses no client"));
        }
        ("Enforced", _) if has_reason(condition, "NoRules") => (Unused, "is empty", "it restricts no caller"),
        ("Shadowed", "True") => {
            (Unused, "overlaps a broader rule", "callers that match both rules skip the stricter one")
        }
        _ => return None,
    };
    let is_audit = policy.mode() == Some(PolicyMode::Audit);
    let effect = if is_audit { "nothing is refused while the policy is in audit mode" } else { effect };
    Some(finding(key, kind, "spec.rules", &format!("{cause}: {}", condition.message), effect))
}

/// The finding for a selector that matches no pod; `None` if its workload may be scaled to zero.
fn without_pods(index: &ClusterIndex, key: &PolicyKey, policy: &IndexedPolicy) -> Option<ConfigFinding> {
    let is_idle =
        |service: &&ServiceKey| index.slices_of(service).all(|(_, slice)| slice.endpoints.is_empty());
    let idle: Vec<&ServiceKey> = index.services_in_scope(key).filter(is_idle).collect();
    if idle.iter().any(|service| policy.selector.has_value(service.name.as_str())) {
        return None;
    }
    let cause = format!("selects no pod with {}", policy.selector);
    let report = |kind, cause: &str| {
        finding(key, kind, "spec.podSelector", cause, "the policy neither protects a pod nor admits a caller")
    };
    for (name, pod) in index.pods_in_scope(key) {
        if let Some(label) = policy.selector.similar_label(&pod.labels) {
            let service = index.services_of_pod(name, pod).next().cloned();
            return Some(ConfigFinding {
                service,
                ..report(FindingKind::NoEffect, &format!("{cause}, but there are pods with {label}"))
            });
        }
    }
    (idle.is_empty() && index.pods_in_scope(key).next().is_some())
        .then(|| report(FindingKind::Unused, &cause))
}
