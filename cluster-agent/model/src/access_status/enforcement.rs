//! The condition `Enforced` of an AccessPolicy: the ways in which callers can bypass it.

use super::gateway_hosts::check_denied_hosts;
use crate::index::policy::{DeniedServicePort, PodMtlsMode, PolicyTarget};
use crate::index::{ClusterIndex, IndexedPolicy, OPEN_PORTS, PodInfo, PolicyKey, SidecarBypass, WorkerFault};
use crate::policy_status::{PolicyStatus, privileged_message, too_many_labels_message};
use crate::proxy_config::OutdatedProxies;
use crate::truncated_list::TruncatedList;
use sealane_agent_ingress::output::Translation;
use sealane_core::diagnostics::report::{ConditionType, ReportEffect, ReportReason};
use sealane_core::name::PodKey;
use sealane_route::access::{AccessPolicy, PolicyMode, PortSet};
use std::collections::{BTreeMap, BTreeSet};

const AUDIT_MESSAGE: &str =
    "spec.mode is Audit: callers that the rules would refuse are allowed and reported";

/// The ways in which callers can bypass a policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct EnforcementGaps<'a> {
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
    /// Pods that can remove their inbound capture.
    privileged: TruncatedList,
    /// Pods that declare a UDP port that the policy covers.
    with_udp: TruncatedList,
    /// Pods whose labels are unknown, so that other policies' allow rules apply too.
    too_many_labels: TruncatedList,
    /// Pods whose proxy is too old for the policy's rules.
    outdated: TruncatedList,
    /// The first deny rule that names a Service's port instead of the pod's.
    pub(super) service_port: Option<DeniedServicePort>,
    /// For a policy with `http` rules: the policies that select one of its pods too.
    pub(super) neighbours: BTreeSet<PolicyKey>,
}

impl EnforcementGaps<'_> {
    /// Adds the ways around a pod's proxy that remain when its ports are captured.
    fn check_pod_spec(&mut self, key: &PodKey, pod: &PodInfo, required: &PlaintextRequirement) {
        if pod.has_net_admin {
            self.privileged.add(key);
        }
        if pod.udp_ports.iter().any(|port| required.ports().contains(*port)) {
            self.with_udp.add(key);
        }
    }
}

fn has_allow_rules(policy: &IndexedPolicy) -> bool {
    policy.access.iter().flat_map(|access| &access.rules).any(|rule| !rule.is_deny())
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

/// Finds the ways to bypass each policy, in one scan of the pods.
pub(super) fn gaps<'a>(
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
            if pod.inbound_port.is_some() && !policy.is_noop() {
                gaps.check_pod_spec(key, pod, required);
            }
            let widens = |(other_key, other): &(&PolicyKey, &IndexedPolicy)| {
                other_key != policy_key && !other.selector.is_empty() && has_allow_rules(other)
            };
            if pod.labels.is_unknown() && has_allow_rules(policy) && policies.iter().any(widens) {
                gaps.too_many_labels.add(key);
            }
        }
    }
    all
}

/// Checks whether the policy applies to every caller of its pods.
pub(super) fn check_pods(status: &mut PolicyStatus, policy: &IndexedPolicy, gaps: &EnforcementGaps) {
    if policy.is_noop() {
        let message = "it has neither rules nor mtls, so it denies no caller".to_owned();
        status.report("spec.rules", ReportReason::NoRules, ReportEffect::NoCallerRestricted, message);
    } else if !gaps.selects_pods {
        let message = "it selects no pod that is there now".to_owned();
        status.report("spec.podSelector", ReportReason::NoPods, ReportEffect::NoPodProtected, message);
    }
    let is_audit = policy.mode() == Some(PolicyMode::Audit);
    if is_audit {
        report_audit(status);
    }
    if let Some(found) = &gaps.service_port {
        let effect = ReportEffect::DenyMissesService;
        status.report("spec.rules", ReportReason::DenyOnServicePort, effect, found.to_string());
    }
    for (reason, message) in bypasses(gaps) {
        status.report("spec", reason, ReportEffect::NotEnforced, message);
    }
    if !gaps.outdated.is_empty() {
        let effect =
            if is_audit { "do not report all that these rules would refuse" } else { "refuse every caller" };
        let message = format!(
            "the sidecars or gateways of these pods are too old for the rules of this policy, and {effect}: {}. \
             Replace these proxies",
            gaps.outdated
        );
        status.report("spec.rules", ReportReason::OutdatedProxies, ReportEffect::Unspecified, message);
    }
    let if_enforced = match PlaintextRequirement::of(policy).needs_strict {
        true => "it applies to every caller of its pods",
        false => "it applies to every caller on the ports of its deny, token and authorizer rules",
    };
    status.derive_condition(ConditionType::Enforced, if_enforced);
}

/// Checks a policy for a Gateway or an exit, whose clients cannot bypass its proxies.
pub(super) fn check_gateway(
    status: &mut PolicyStatus,
    index: &ClusterIndex,
    gateways: Option<&Translation>,
    key: &PolicyKey,
    policy: &IndexedPolicy,
) {
    match &policy.target {
        PolicyTarget::Exit(name)
            if policy.target.exit(&key.namespace).and_then(|exit| index.foreign.exit(&exit)).is_none() =>
        {
            let message = format!("{}/{name} is no valid ForeignService of the type External", key.namespace);
            status.report("spec.targetRef", ReportReason::NoExit, ReportEffect::NoCallerRestricted, message);
        }
        PolicyTarget::Gateway(name) if !index.routing.has_gateway(&key.namespace, name) => {
            let message = format!("Sealane serves no Gateway {}/{name}", key.namespace);
            status.report("spec.targetRef", ReportReason::NoGateway, ReportEffect::NoClientRefused, message);
        }
        target
            if let Some(route) = target.route(key)
                && gateways.is_some_and(|gateways| !gateways.routes.contains_key(&route)) =>
        {
            let message = format!("no Gateway of Sealane serves the {route}");
            status.report("spec.targetRef", ReportReason::NoGateway, ReportEffect::NoClientRefused, message);
        }
        _ if policy.mode() == Some(PolicyMode::Audit) => report_audit(status),
        _ => {}
    }
    if let Some(gateways) = gateways {
        check_denied_hosts(status, index, gateways, key, policy);
    }
    let if_enforced = match policy.target {
        PolicyTarget::Exit(_) => "it applies to every caller of its exit",
        PolicyTarget::Route { rule: None, .. } => "it applies to every request of its route",
        PolicyTarget::Route { rule: Some(ref rule), .. } => {
            match policy.target.route(key).and_then(|route| index.rule_position(&route, rule)) {
                Some(_) => "it applies to every request of its rule",
                None => {
                    "the route has no single valid rule with this sectionName, so it applies to the whole route"
                }
            }
        }
        _ => "it applies to every client of its Gateway",
    };
    status.derive_condition(ConditionType::Enforced, if_enforced);
}

fn report_audit(status: &mut PolicyStatus) {
    status.report("spec.mode", ReportReason::Audit, ReportEffect::OnlyAudited, AUDIT_MESSAGE.to_owned());
}

/// The ways in which callers reach a policy's pods without a proxy, each with its reason.
fn bypasses(gaps: &EnforcementGaps) -> Vec<(ReportReason, String)> {
    let mut why = Vec::new();
    if !gaps.without_sidecar.is_empty() {
        let message = format!(
            "these pods have no sidecar, so any client that reaches their addresses bypasses all proxies \
             and gateways: {}. Mesh them, or block callers with a NetworkPolicy",
            gaps.without_sidecar
        );
        why.push((ReportReason::PodsWithoutProxy, message));
    }
    if let Some((fault, pod)) = gaps.worker_fault {
        let message = format!(
            "these pods in node mode have no ready worker, so callers can bypass the policy: {}. For {pod}, {fault}",
            gaps.without_worker
        );
        why.push((ReportReason::WorkerNotReady, message));
    }
    if !gaps.not_strict.is_empty() {
        let message = format!(
            "plaintext callers bypass the proxies of these pods: {}. Set spec.mtls to Strict",
            gaps.not_strict
        );
        why.push((ReportReason::Unencrypted, message));
    }
    if !gaps.uncaptured.is_empty() {
        let message = format!(
            "plaintext callers still bypass the proxies of these pods: {}. The pods' Events say why; \
             replace pods that started before the policy",
            gaps.uncaptured
        );
        why.push((ReportReason::NotCaptured, message));
    }
    if !gaps.excluded.is_empty() {
        let message = format!(
            "plaintext callers bypass the proxies on some ports of these pods, because the annotation \
             {OPEN_PORTS} names them: {}",
            gaps.excluded
        );
        why.push((ReportReason::ExcludedPorts, message));
    }
    if !gaps.probed.is_empty() {
        let message = format!(
            "these pods in node mode have a probe or a hook on a port of the rules, so hostNetwork pods of their nodes bypass \
             the rules there: {}. Use a port that no rule covers, or exec",
            gaps.probed
        );
        why.push((ReportReason::ProbePorts, message));
    }
    if !gaps.starts_uncaptured.is_empty() {
        let message = format!(
            "these pods were enrolled while they ran, so after a reboot they start before their workers: {}. Replace them",
            gaps.starts_uncaptured
        );
        why.push((ReportReason::StartsUncaptured, message));
    }
    if !gaps.privileged.is_empty() {
        why.push((ReportReason::PrivilegedContainers, privileged_message(&gaps.privileged)));
    }
    if !gaps.with_udp.is_empty() {
        let message = format!(
            "these pods declare UDP ports, and proxies check only TCP: {}. Restrict these ports with a NetworkPolicy",
            gaps.with_udp
        );
        why.push((ReportReason::UdpPorts, message));
    }
    if !gaps.too_many_labels.is_empty() {
        why.push((ReportReason::TooManyLabels, too_many_labels_message(&gaps.too_many_labels)));
    }
    why
}
