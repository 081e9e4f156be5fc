//! Computes the reports and the conditions of each EgressPolicy. Pure.
//!
//! An invalid policy has no findings, because the source reports it with its file.

use crate::index::{ClusterIndex, IndexedEgressPolicy, PodInfo, PolicyKey, udp_fingerprint};
use crate::policy_status::{PolicyStatus, privileged_message, too_many_labels_message};
use crate::proxy_config::{ProxyStatus, SharedProxyConfig};
use crate::truncated_list::TruncatedList;
use sealane_core::diagnostics::report::{ConditionType, ReportEffect, ReportReason};
use sealane_core::labels::{EXCLUDE_CIDRS_ANNOTATION, EXCLUDE_PORTS_ANNOTATION};
use sealane_core::model::service::Protocol;
use sealane_core::name::{PodKey, ServiceKey};
use sealane_core::net::resolv_conf::DNS_PORT;
use sealane_proto::hello::FEATURE_EGRESS;
use sealane_route::access::PolicyMode;
use sealane_route::egress::{EgressRule, MAX_UDP_DESTINATIONS, StrictCheck, Via};
use std::cell::{LazyCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

/// Why a policy does not restrict all outside traffic of a pod that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EnforcementGap {
    PodsWithoutProxy,
    NotCaptured,
    OutdatedProxies,
    FieldsUnsupported,
    UdpNotRejected,
    UdpRulesOutdated,
    TooManyUdpRules,
    Overridden,
    ExcludedPorts,
    PrivilegedContainers,
    TooManyLabels,
}

impl EnforcementGap {
    fn reason(self) -> ReportReason {
        match self {
            Self::PodsWithoutProxy => ReportReason::PodsWithoutProxy,
            Self::NotCaptured => ReportReason::NotCaptured,
            Self::OutdatedProxies | Self::FieldsUnsupported => ReportReason::OutdatedProxies,
            Self::UdpNotRejected | Self::UdpRulesOutdated => ReportReason::UdpNotRejected,
            Self::TooManyUdpRules => ReportReason::TooManyUdpRules,
            Self::Overridden => ReportReason::Overridden,
            Self::ExcludedPorts => ReportReason::ExcludedPorts,
            Self::PrivilegedContainers => ReportReason::PrivilegedContainers,
            Self::TooManyLabels => ReportReason::TooManyLabels,
        }
    }

    fn describe(self, pods: &TruncatedList) -> String {
        match self {
            Self::PodsWithoutProxy => format!(
                "these pods are not meshed, or have no ready worker: {pods}. Mesh them, or restrict them with a NetworkPolicy"
            ),
            Self::NotCaptured => {
                format!(
                    "the outbound traffic of these pods bypasses their proxies: {pods}. The pods' Events say why"
                )
            }
            Self::OutdatedProxies => {
                format!("the proxies of these pods are too old: {pods}. Replace these proxies")
            }
            Self::FieldsUnsupported => format!(
                "the proxies of these pods ignore strict and UDP rules, and allow only the first port of a range: {pods}. Replace these proxies"
            ),
            Self::UdpNotRejected => format!(
                "these pods started before the policy was enforced, so only their TCP is restricted: {pods}. Replace them"
            ),
            Self::UdpRulesOutdated => format!(
                "these pods started before their UDP rules or strict: [PrivateUDP] changed, and keep the earlier ones: {pods}. Replace them"
            ),
            Self::TooManyUdpRules => format!(
                "the policies of these pods allow more than {MAX_UDP_DESTINATIONS} pairs of an address and a port for UDP, and the rest \
                 is rejected: {pods}. Use wider ranges"
            ),
            Self::ExcludedPorts => format!(
                "these pods reach some ports or addresses without their proxies, because the annotation {EXCLUDE_PORTS_ANNOTATION} or \
                 {EXCLUDE_CIDRS_ANNOTATION} of the pod or its namespace names them: {pods}"
            ),
            Self::PrivilegedContainers => privileged_message(pods),
            Self::TooManyLabels => too_many_labels_message(pods),
            Self::Overridden => {
                format!(
                    "these pods ignore it, because an Enforce policy of its namespace selects them: {pods}"
                )
            }
        }
    }
}

/// The pods, as `namespace/name`, whose connected proxies cannot enforce an EgressPolicy.
#[derive(Debug, Default)]
pub struct ProxyEgressGaps {
    by_pod: BTreeMap<String, EnforcementGap>,
    /// These concern only a policy with a port range, a UDP rule or `strict`.
    without_egress_v2: BTreeSet<String>,
}

impl ProxyEgressGaps {
    /// Finds them among `proxies`.
    pub fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> Self {
        let mut gaps = ProxyEgressGaps::default();
        for proxy in proxies {
            let Some(pod) = &proxy.pod else { continue };
            let outdated = proxy.lacks(FEATURE_EGRESS).then_some(EnforcementGap::OutdatedProxies);
            let gap = outdated.or(proxy.bypassed.is_some().then_some(EnforcementGap::NotCaptured));
            gaps.by_pod.extend(gap.map(|gap| (pod.clone(), gap)));
            gaps.without_egress_v2.extend(proxy.lacks_only_egress_v2().then(|| pod.clone()));
        }
        gaps
    }
}

type PodsByGap = BTreeMap<EnforcementGap, TruncatedList>;

/// The status of every EgressPolicy.
#[must_use]
pub fn egress_statuses(
    index: &ClusterIndex,
    proxies: &ProxyEgressGaps,
    config: &SharedProxyConfig,
) -> BTreeMap<PolicyKey, PolicyStatus> {
    let (mut statuses, udp_rules) = (BTreeMap::new(), RefCell::default());
    let udp_endpoints = LazyCell::new(|| index.outside_endpoints(Protocol::Udp));
    for (key, policy) in &index.egress_policies {
        let check = PolicyCheck { index, key, policy, udp_rules: &udp_rules };
        let mut status = PolicyStatus::new(format!("EgressPolicy {key}"), policy.generation);
        check.validity(&mut status);
        status.check_scope(policy.has_federation_scope);
        if policy.refuses_endpoints() {
            check.udp_endpoints(&mut status, &udp_endpoints);
        }
        check.enforcement(&mut status, check.gaps(proxies).as_ref());
        check.exits(&mut status, config);
        statuses.insert(key.clone(), status);
    }
    statuses
}

struct PolicyCheck<'a> {
    index: &'a ClusterIndex,
    key: &'a PolicyKey,
    policy: &'a IndexedEgressPolicy,
    /// A cache, because many pods have the same policies.
    udp_rules: &'a RefCell<BTreeMap<Vec<PolicyKey>, UdpRules>>,
}

/// What the capture rules of a pod need for the policies that select it.
#[derive(Clone, Copy)]
struct UdpRules {
    fingerprint: Option<NonZeroU64>,
    is_truncated: bool,
}

impl PolicyCheck<'_> {
    /// `None` if the policy selects no pod.
    fn gaps(&self, proxies: &ProxyEgressGaps) -> Option<PodsByGap> {
        let mut gaps = None;
        let needs_v2 = self.policy.needs_egress_v2();
        let pods = self.index.pods_in_scope(self.key);
        for (name, pod) in pods.filter(|(_, pod)| self.policy.selector.selects(&pod.labels)) {
            let gaps = gaps.get_or_insert_with(PodsByGap::new);
            let of_proxy = self.gap_of(name, pod, proxies);
            let of_spec =
                (of_proxy != Some(EnforcementGap::PodsWithoutProxy)).then(|| self.gaps_in_spec(name, pod));
            let of_fields = (needs_v2 && proxies.without_egress_v2.contains(&name.to_string()))
                .then_some(EnforcementGap::FieldsUnsupported);
            for gap in of_proxy.into_iter().chain(of_fields).chain(of_spec.into_iter().flatten()) {
                gaps.entry(gap).or_default().add(name);
            }
        }
        gaps
    }

    fn gap_of(&self, name: &PodKey, pod: &PodInfo, proxies: &ProxyEgressGaps) -> Option<EnforcementGap> {
        // Only a manifest cluster has announced pods.
        if !self.index.is_meshed(name, pod, self.index.announced_pods().is_empty()) {
            return Some(EnforcementGap::PodsWithoutProxy);
        }
        proxies.by_pod.get(&name.to_string()).copied().or_else(|| match self.policy.mode {
            PolicyMode::Enforce => self.udp_gap(name, pod),
            PolicyMode::Audit => {
                let mut others = self.index.egress_policies_of(&name.namespace, &pod.labels).into_iter();
                others
                    .any(|(key, other)| {
                        key.namespace == self.key.namespace && other.mode == PolicyMode::Enforce
                    })
                    .then_some(EnforcementGap::Overridden)
            }
        })
    }

    /// Compares the pod's UDP rules with its policies. Only a sidecar's rules can be outdated, because they never change.
    fn udp_gap(&self, name: &PodKey, pod: &PodInfo) -> Option<EnforcementGap> {
        let policies = self
            .index
            .egress_policies_of(&name.namespace, &pod.labels)
            .into_iter()
            .map(|(key, _)| key.clone());
        let UdpRules { fingerprint, is_truncated } =
            *self.udp_rules.borrow_mut().entry(policies.collect()).or_insert_with(|| {
                let (allowlist, is_truncated) = self.index.udp_allowlist_of(&name.namespace, &pod.labels);
                UdpRules { fingerprint: udp_fingerprint(&allowlist), is_truncated }
            });
        if pod.mesh.injected && !pod.mesh.rejects_udp {
            Some(EnforcementGap::UdpNotRejected)
        } else if pod.mesh.injected && pod.mesh.udp_fingerprint != fingerprint {
            Some(EnforcementGap::UdpRulesOutdated)
        } else {
            is_truncated.then_some(EnforcementGap::TooManyUdpRules)
        }
    }

    /// The ways around the policy that a meshed pod's own annotations, labels and containers open.
    fn gaps_in_spec(&self, name: &PodKey, pod: &PodInfo) -> impl Iterator<Item = EnforcementGap> + use<> {
        let excluded =
            |annotation| self.index.inherited_annotation(name, pod, annotation).split(',').map(str::trim);
        // No policy restricts DNS. Only the webhook and the node proxy read these annotations.
        let has_exclusions = (pod.mesh.injected || pod.mesh.node.is_announced())
            && (excluded(EXCLUDE_PORTS_ANNOTATION).any(|port| !["", "53"].contains(&port))
                || excluded(EXCLUDE_CIDRS_ANNOTATION).any(|range| !range.is_empty()));
        let widens = |(key, other): (&PolicyKey, &Arc<IndexedEgressPolicy>)| {
            key != self.key
                && key.namespace == self.key.namespace
                && other.mode == self.policy.mode
                && !other.selector.is_empty()
        };
        let is_widened = pod.labels.is_unknown()
            && self.index.egress_policies_of(&name.namespace, &pod.labels).into_iter().any(widens);
        let gaps = [
            (has_exclusions, EnforcementGap::ExcludedPorts),
            (pod.has_net_admin, EnforcementGap::PrivilegedContainers),
            (is_widened, EnforcementGap::TooManyLabels),
        ];
        gaps.into_iter().filter_map(|(is_open, gap)| is_open.then_some(gap))
    }

    /// The capture rules see only a datagram's cluster IP, so they cannot refuse an endpoint. No policy restricts DNS.
    fn udp_endpoints(
        &self,
        status: &mut PolicyStatus,
        endpoints: &BTreeMap<&ServiceKey, BTreeSet<SocketAddr>>,
    ) {
        let allowed = Vec::from_iter(self.policy.rules.iter().flat_map(EgressRule::udp_destinations));
        let is_forbidden =
            |to: &SocketAddr| to.port() != DNS_PORT && !allowed.iter().any(|it| it.contains(*to));
        let mut open = endpoints
            .iter()
            .filter(|(_, all)| all.iter().any(is_forbidden))
            .map(|(service, _)| service)
            .peekable();
        if open.peek().is_some() {
            let services = TruncatedList::from_iter(open);
            let message = format!(
                "these Services forward UDP to outside endpoints, which no proxy can refuse: {services}. Delete them, or allow their \
                 endpoints in a UDP rule of this policy"
            );
            status.report(
                "spec.strict",
                ReportReason::UdpServiceEndpoints,
                ReportEffect::NotEnforced,
                message,
            );
        }
    }

    fn validity(&self, status: &mut PolicyStatus) {
        if !self.policy.errors.is_empty() {
            let errors = self.policy.errors.join("; ");
            let message = format!("until this is corrected the policy allows nothing: {errors}");
            status.report("spec", ReportReason::Invalid, ReportEffect::PolicyInvalid, message);
        }
        status.derive_condition(ConditionType::Accepted, "the policy is valid");
    }

    fn enforcement(&self, status: &mut PolicyStatus, gaps: Option<&PodsByGap>) {
        let is_valid = self.policy.errors.is_empty();
        if gaps.is_none() {
            let mut report = |reason, message| {
                status.report("spec.podSelector", reason, ReportEffect::NoPodSelected, message);
            };
            report(ReportReason::NoPods, "it selects no pod that is there now".to_owned());
            if let Some(typo) = self.selector_typo().filter(|_| is_valid) {
                report(ReportReason::SelectorTypo, typo);
            }
        }
        if self.policy.mode == PolicyMode::Audit {
            let message = "spec.mode is Audit: other destinations are allowed and reported".to_owned();
            status.report("spec.mode", ReportReason::Audit, ReportEffect::OnlyAudited, message);
        }
        for (gap, pods) in gaps.into_iter().flatten() {
            status.report("spec", gap.reason(), ReportEffect::NotEnforced, gap.describe(pods));
            if is_valid && *gap == EnforcementGap::OutdatedProxies {
                status.report(
                    "spec",
                    ReportReason::EgressUnsupported,
                    ReportEffect::EgressUnrestricted,
                    pods.to_string(),
                );
            }
        }
        let lenient = StrictCheck::ALL.into_iter().filter(|check| !self.policy.strict.contains(check));
        let lenient = Vec::from_iter(lenient.map(StrictCheck::as_str)).join(" and ");
        let mut message = "it applies to all of its pods".to_owned();
        // Only a manifest cluster has announced pods. Its capture rules are the operator's, and the agent cannot read them.
        if !self.index.announced_pods().is_empty() {
            message.push_str(", as far as their machines' rules redirect TCP and reject UDP");
        }
        if !lenient.is_empty() {
            message.push_str(&format!(". It only reports {lenient}, which spec.strict does not list"));
        }
        status.derive_condition(ConditionType::Enforced, &message);
    }

    fn selector_typo(&self) -> Option<String> {
        let selector = &self.policy.selector;
        let label =
            self.index.pods_in_scope(self.key).find_map(|(_, pod)| selector.similar_label(&pod.labels))?;
        Some(format!("selects no pod with {selector}, but there are pods with {label}"))
    }

    /// Reports each exit that a named cluster does not export to this one, or that lacks a port of its rule.
    fn exits(&self, status: &mut PolicyStatus, config: &SharedProxyConfig) {
        let mut reported = BTreeSet::new();
        for (at, rule) in self.policy.rules.iter().enumerate() {
            let Some(Via { service, clusters }) = &rule.via else { continue };
            let import = config.outbound.get(service).map(|outbound| &outbound.import);
            let absent = Vec::from_iter(
                clusters.iter().filter(|it| import.is_none_or(|import| !import.clusters.contains(*it))),
            );
            let is_missing =
                |port: &&u16| import.is_some_and(|import| import.ports.iter().all(|it| it.port != **port));
            let (problem, fails) = match rule.ports.iter().find(is_missing) {
                Some(port) => (format!("has no port {port}"), true),
                None if absent.is_empty() => continue,
                None if import.is_none() && !self.index.namespaces.contains_key(&service.namespace) => {
                    (format!("is not imported: this cluster has no namespace {}", service.namespace), true)
                }
                None => (
                    format!("is not imported from {}", TruncatedList::from_iter(&absent)),
                    absent.len() == clusters.len(),
                ),
            };
            let (reason, effect) = match (fails, self.policy.mode) {
                (true, PolicyMode::Enforce) => (ReportReason::ExitNotFound, ReportEffect::ExitFails),
                (true, PolicyMode::Audit) => {
                    (ReportReason::UnneededExitNotFound, ReportEffect::ExitFailsWhenEnforced)
                }
                (false, _) => (ReportReason::UnneededExitNotFound, ReportEffect::OtherExitsOnly),
            };
            let message = format!("names the exit {service}, which {problem}");
            if reported.insert((reason, message.clone())) {
                status.report(&format!("spec.rules[{at}].via"), reason, effect, message);
            }
        }
        if self.policy.rules.iter().any(|rule| rule.via.is_some()) {
            status.derive_resolved_refs("every exit is imported from each of its clusters");
        }
    }
}

#[cfg(test)]
mod tests;
