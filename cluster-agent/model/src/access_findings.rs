//! The findings about AccessPolicies, from the reports in their status, or without a cluster from their rules. Pure.
//!
//! Invalid policies are not among them, because the source reports those with their files.

use crate::access_status::{check_rules, foreign_only_denies};
use crate::index::{ClusterIndex, IndexedEgressPolicy, IndexedPolicy, PolicyKey};
use crate::policy_status::PolicyStatus;
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::model::foreign::pattern_domain;
use sealane_core::name::{ServiceKey, TrustDomain};

/// The maximum number of services for which one finding is repeated.
const MAX_SERVICES_PER_FINDING: usize = 5;
/// The default trust domain of Istio. No cluster has it unless it was chosen.
const ISTIO_TRUST_DOMAIN: &str = "cluster.local";

fn report(
    key: &PolicyKey,
    field: &str,
    reason: ReportReason,
    effect: ReportEffect,
    message: String,
) -> ObjectReport {
    ObjectReport::new(&format!("AccessPolicy {key}"), field, reason, effect, message)
}

/// All findings about a policy that has these reports.
pub fn access_findings(
    index: &ClusterIndex,
    key: &PolicyKey,
    reports: &[ObjectReport],
) -> Vec<ConfigFinding> {
    let Some(policy) = index.policies.get(key).filter(|policy| policy.errors.is_empty()) else {
        return Vec::new();
    };
    if !policy.selector.is_empty() && reports.iter().any(|report| report.reason == ReportReason::NoPods) {
        let of_scope = reports.iter().filter(|report| report.reason == ReportReason::NotFederated);
        return without_pods(index, key, policy)
            .into_iter()
            .chain(of_scope.filter_map(ObjectReport::finding))
            .collect();
    }
    let findings = Vec::from_iter(reports.iter().filter_map(ObjectReport::finding));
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

/// The findings that need only the policy, and for which `sealane validate` fails.
#[must_use]
pub fn rule_findings(key: &PolicyKey, policy: &IndexedPolicy) -> Vec<ConfigFinding> {
    rule_reports(key, policy)
        .iter()
        .filter(|report| is_error(report))
        .filter_map(ObjectReport::finding)
        .collect()
}

/// The other findings that need only the policy. `is_foreign` says whether a known ForeignMesh has a trust domain.
pub fn rule_warnings(
    key: &PolicyKey,
    policy: &IndexedPolicy,
    is_foreign: impl Fn(&TrustDomain) -> bool,
) -> Vec<ConfigFinding> {
    let mut reports = rule_reports(key, policy);
    reports.retain(|report| !is_error(report));
    for (at, rule) in policy.access.iter().flat_map(|access| &access.rules).enumerate() {
        let patterns = rule.exceptions().iter().chain([rule]).flat_map(|part| &part.identities);
        let mut domains = patterns.filter_map(|pattern| pattern_domain(pattern));
        if domains.any(|domain| domain.as_str() == ISTIO_TRUST_DOMAIN && !is_foreign(&domain)) {
            let message = format!(
                "names Istio's trust domain {ISTIO_TRUST_DOMAIN}, but each cluster has its own: begin with */ns/ to match all clusters"
            );
            let field = format!("spec.rules[{at}]");
            reports.push(report(
                key,
                &field,
                ReportReason::UnknownTrustDomain,
                ReportEffect::NeedsTrustDomain,
                message,
            ));
        }
    }
    let foreign_only = foreign_only_denies(policy).filter_map(|(field, message)| {
        let report =
            report(key, &field, ReportReason::ImpossibleIdentity, ReportEffect::DeniesNobody, message);
        let effect = format!("{field} denies no workload of a cluster by this name");
        Some(ConfigFinding { effect, ..report.finding()? })
    });
    reports.iter().filter_map(ObjectReport::finding).chain(foreign_only).collect()
}

/// The findings about an EgressPolicy that need only the policy.
#[must_use]
pub fn egress_warnings(key: &PolicyKey, policy: &IndexedEgressPolicy) -> Vec<ConfigFinding> {
    let mut status = PolicyStatus::new(format!("EgressPolicy {key}"), policy.generation);
    status.check_scope(policy.has_federation_scope);
    status.findings().collect()
}

fn rule_reports(key: &PolicyKey, policy: &IndexedPolicy) -> Vec<ObjectReport> {
    let mut status = PolicyStatus::new(format!("AccessPolicy {key}"), policy.generation);
    status.check_scope(policy.has_federation_scope);
    check_rules(&mut status, policy, None);
    status.reports
}

/// An impossible identity is an error only in a deny rule, where it lets callers pass.
fn is_error(report: &ObjectReport) -> bool {
    matches!(
        (report.reason, report.effect),
        (ReportReason::ScopeWithSpace, _) | (ReportReason::ImpossibleIdentity, ReportEffect::DeniesNobody)
    )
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access_status::{ProxyAccessReports, access_statuses};
    use crate::index::{IndexChange, IndexedObject};
    use serde_json::json;

    #[test]
    fn federation_scope_on_a_policy_points_to_the_requirement() {
        for (scope, expected) in [("federation", 1), ("cluster", 0)] {
            let metadata =
                json!({ "namespace": "shop", "name": "cart", "annotations": { "sealane.dev/scope": scope } });
            let spec = json!({ "podSelector": { "matchLabels": { "app": "cart" } }, "rules": [{ "clusters": ["west"] }] });
            let object = || serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
            let (key, access) = IndexedPolicy::reduce(object(), &mut Vec::new()).unwrap();
            let (_, egress) = IndexedEgressPolicy::reduce(object(), &mut Vec::new()).unwrap();
            let mut index = ClusterIndex::default();
            index.apply(IndexChange::Put(IndexedObject::Policy(key.clone(), access.clone())));
            let statuses =
                access_statuses(&index, &ProxyAccessReports::default(), &Default::default(), None, None);
            for findings in [
                rule_warnings(&key, &access, |_| false),
                egress_warnings(&key, &egress),
                access_findings(&index, &key, &statuses[&key].reports),
            ] {
                let pointing =
                    findings.iter().filter(|finding| finding.cause.contains("sealane.dev/require-policy"));
                assert_eq!(pointing.count(), expected, "{findings:?}");
            }
            assert!(rule_findings(&key, &access).is_empty(), "it is no error");
        }
    }
}
