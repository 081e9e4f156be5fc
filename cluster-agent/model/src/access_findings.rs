//! The findings about AccessPolicies, from their rules and the reports in their status. Pure.
//!
//! Invalid policies are not among them, because the source reports those with their files.

use crate::index::{ClusterIndex, IndexedPolicy, PolicyKey};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::name::ServiceKey;
use sealane_route::access::AccessRule;

/// The maximum number of services for which one finding is repeated.
const MAX_SERVICES_PER_FINDING: usize = 5;

fn report(
    key: &PolicyKey,
    field: &str,
    reason: ReportReason,
    effect: ReportEffect,
    message: String,
) -> ObjectReport {
    ObjectReport::new(&format!("AccessPolicy {key}"), field, reason, effect, message)
}

/// All findings about a policy that has these reports. `is_cluster` says whether the agent knows a cluster of that name.
pub fn access_findings(
    index: &ClusterIndex,
    key: &PolicyKey,
    reports: &[ObjectReport],
    is_cluster: impl Fn(&str) -> bool,
) -> Vec<ConfigFinding> {
    let Some(policy) = index.policies.get(key).filter(|policy| policy.errors.is_empty()) else {
        return Vec::new();
    };
    if !policy.selector.is_empty() && reports.iter().any(|report| report.reason == ReportReason::NoPods) {
        return Vec::from_iter(without_pods(index, key, policy));
    }
    let mut findings = rule_findings(key, policy);
    findings.retain(|finding| !finding.kind.needs_confirmation() || !is_cluster(&finding.name));
    findings.extend(reports.iter().filter_map(ObjectReport::finding));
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
    let mut reports = Vec::new();
    for (at, rule) in policy.access.iter().flat_map(|access| &access.rules).enumerate() {
        let field = format!("spec.rules[{at}]");
        let mut add_clusters = |part: &AccessRule, effect| {
            for name in &part.clusters {
                let message = format!("names the cluster {name}, which is not in the federation");
                let report = report(key, &field, ReportReason::UnknownCluster, effect, message);
                reports.push(ObjectReport { name: Some(name.clone()), ..report });
            }
        };
        add_clusters(
            rule,
            if rule.is_deny() { ReportEffect::DeniesNobody } else { ReportEffect::AdmitsNobody },
        );
        rule.exceptions().iter().for_each(|exception| add_clusters(exception, ReportEffect::ExemptsNobody));
        for claim in rule.tokens().flat_map(|token| token.scope_claims_with_spaces()) {
            let message = format!(
                "lists a value with a space for the claim {claim}, where each value must be one scope"
            );
            reports.push(report(
                key,
                &field,
                ReportReason::ScopeWithSpace,
                ReportEffect::ScopeNeverMatches,
                message,
            ));
        }
    }
    reports.iter().filter_map(ObjectReport::finding).collect()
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
    let finding = |reason, message| {
        report(key, "spec.podSelector", reason, ReportEffect::NoPodProtected, message).finding()
    };
    for (name, pod) in index.pods_in_scope(key) {
        if let Some(label) = policy.selector.similar_label(&pod.labels) {
            let service = index.services_of_pod(name, pod).next().cloned();
            return Some(ConfigFinding {
                service,
                ..finding(ReportReason::SelectorTypo, format!("{cause}, but there are pods with {label}"))?
            });
        }
    }
    let is_unused = idle.is_empty() && index.pods_in_scope(key).next().is_some();
    finding(ReportReason::SelectorUnused, cause).filter(|_| is_unused)
}
