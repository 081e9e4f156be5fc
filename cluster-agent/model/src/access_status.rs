//! Computes the reports and the conditions of each AccessPolicy. Pure.

mod authorizer;
mod callers;
mod enforcement;
mod gateway_hosts;
mod references;

pub use authorizer::check_authorizers;
pub use callers::{DeniedCallers, callers_refused, denied_callers};
pub(crate) use references::{check_rules, foreign_only_denies};

use crate::index::{ClusterIndex, IndexedPolicy, PolicyKey};
use crate::policy_status::PolicyStatus;
use crate::proxy_config::{OutdatedProxies, ProxyStatus, SharedProxyConfig};
use crate::token_keys::{KeySetStatuses, check_keys};
use sealane_agent_ingress::output::Translation;
use sealane_core::diagnostics::report::{ConditionType, ReportEffect, ReportReason};
use sealane_route::access::{AccessPolicy, PolicyMode, RuleOverlap};
use std::collections::{BTreeMap, BTreeSet};

/// What the connected proxies report about AccessPolicies.
#[derive(Debug, Default)]
pub struct ProxyAccessReports {
    /// The denied callers, by the policy's `namespace/name`.
    callers: BTreeMap<String, DeniedCallers>,
    /// The pods, as `namespace/name`, whose sidecars report that callers bypass them.
    uncaptured: BTreeSet<String>,
    outdated: OutdatedProxies,
}

impl ProxyAccessReports {
    /// Collects the reports of `proxies`.
    pub fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus> + Clone) -> Self {
        let uncaptured = proxies.clone().filter(|proxy| proxy.uncaptured.is_some());
        ProxyAccessReports {
            callers: denied_callers(proxies.clone()),
            uncaptured: uncaptured.filter_map(|proxy| proxy.pod.clone()).collect(),
            outdated: OutdatedProxies::of(proxies),
        }
    }
}

/// The status of every AccessPolicy. `config` and `gateways` are `None` while the agent starts.
#[must_use]
pub fn access_statuses(
    index: &ClusterIndex,
    proxies: &ProxyAccessReports,
    key_sets: &KeySetStatuses,
    config: Option<&SharedProxyConfig>,
    gateways: Option<&Translation>,
) -> BTreeMap<PolicyKey, PolicyStatus> {
    let mut all_gaps = enforcement::gaps(index, &proxies.uncaptured, &proxies.outdated);
    let (no_callers, service_ports) = (DeniedCallers::default(), index.denied_service_ports());
    let domains = references::caller_domains(config);
    let statuses = index.policies.iter().map(|(key, policy)| {
        let mut gaps = all_gaps.remove(key).unwrap_or_default();
        gaps.service_port = service_ports.iter().find(|found| found.policy == *key).cloned();
        let of_gateway = policy.target.gateway().map(|name| index.policies_of_gateway(&key.namespace, name));
        gaps.neighbours.extend(of_gateway.into_iter().flatten().map(|(key, _)| key.clone()));

        let mut status = PolicyStatus::new(format!("AccessPolicy {key}"), policy.generation);
        check_validity(&mut status, policy);
        status.check_scope(policy.has_federation_scope);
        check_rules(&mut status, policy, domains.as_ref());
        references::check_denies(&mut status);
        let of_rules = status.reports.len();
        match policy.target.has_pods() {
            true => enforcement::check_pods(&mut status, policy, &gaps),
            false => enforcement::check_gateway(&mut status, index, gateways, key, policy),
        }
        status.conditions.push(callers_refused(proxies.callers.get(&key.to_string()).unwrap_or(&no_callers)));
        if let Some(access) = policy.access.as_deref().filter(|access| access.has_http_rules()) {
            check_overlap(&mut status, index, access, &gaps.neighbours);
        }
        check_keys(&mut status, policy, key_sets);
        if let Some(access) = &policy.access {
            if let Some((route, gateways)) = policy.target.route(key).zip(gateways) {
                authorizer::check_grants(&mut status, (&route, access), index, gateways);
            }
            check_authorizers(&mut status, access, index, config);
        }
        if status.has_report_for(ConditionType::ResolvedRefs) {
            status.derive_resolved_refs("every cluster and identity can match a caller");
        }
        // A value that matches nobody also misleads an audit, so its report keeps its effect.
        if policy.mode() == Some(PolicyMode::Audit) {
            let with_target = status.reports[of_rules..]
                .iter_mut()
                .filter(|report| report.reason != ReportReason::NoGateway);
            with_target.for_each(|report| report.effect = ReportEffect::OnlyAudited);
        }
        (key.clone(), status)
    });
    statuses.collect()
}

fn check_validity(status: &mut PolicyStatus, policy: &IndexedPolicy) {
    if !policy.errors.is_empty() {
        let denies = policy.mode() == Some(PolicyMode::Enforce) && policy.may_deny();
        let effect =
            if denies { "refuses everybody, whatever other policies allow" } else { "admits nobody" };
        let message = format!("until this is corrected the policy {effect}: {}", policy.errors.join("; "));
        status.report("spec", ReportReason::Invalid, ReportEffect::PolicyInvalid, message);
    }
    status.derive_condition(ConditionType::Accepted, "the policy is valid");
}

/// Checks whether a broader rule admits a caller that the policy limits to some methods or paths, or admits the requests for which
/// the policy requires a token or an authorizer. `neighbours` are the policies that select one of its pods too.
fn check_overlap(
    status: &mut PolicyStatus,
    index: &ClusterIndex,
    policy: &AccessPolicy,
    neighbours: &BTreeSet<PolicyKey>,
) {
    let neighbours = neighbours.iter().filter_map(|key| index.policies.get(key)?.access.as_deref());
    let others = neighbours.filter(|other| other.name != policy.name);
    match policy.overlap([policy].into_iter().chain(others)) {
        RuleOverlap::None => {}
        RuleOverlap::Unknown => {
            let message = "the policies of its pods are too large to compare".to_owned();
            status.report("spec.rules", ReportReason::TooManyRules, ReportEffect::Unspecified, message);
        }
        RuleOverlap::Found { rule, other_policy, other_rule } => {
            let (admitted, verb) = match policy.rules[rule].checks_credentials() {
                true => ("the same requests with fewer token or authorizer checks", "check"),
                false => ("callers for all methods and paths", "limit"),
            };
            let message = format!(
                "spec.rules[{other_rule}] of {other_policy} admits {admitted}. \
                 spec.rules[{rule}] does not {verb} a caller that matches both"
            );
            status.report(
                "spec.rules",
                ReportReason::BroaderRule,
                ReportEffect::StricterRuleSkipped,
                message,
            );
        }
    }
    status
        .derive_condition(ConditionType::Shadowed, "no broader rule admits what its http rules would refuse");
}

#[cfg(test)]
mod end_user_tests;
#[cfg(test)]
mod reference_tests;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod worker_tests;
