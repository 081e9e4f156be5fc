//! The status conditions of EgressPolicies, and the findings about them. Pure.
//!
//! An invalid policy has no findings, because the source reports it with its file.

use crate::condition::{ConditionDraft, shorten};
use crate::index::{ClusterIndex, IndexedEgressPolicy, PodInfo, PolicyKey};
use crate::proxy_config::{ProxyStatus, SharedProxyConfig};
use crate::truncated_list::TruncatedList;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::name::PodKey;
use sealane_proto::hello::FEATURE_EGRESS;
use sealane_route::access::PolicyMode;
use sealane_route::egress::Via;
use std::collections::{BTreeMap, BTreeSet};

/// Why a policy does not restrict all outside traffic of a pod that it selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EnforcementGap {
    PodsWithoutProxy,
    NotCaptured,
    OutdatedProxies,
    UdpNotRejected,
    Overridden,
}

impl EnforcementGap {
    fn reason(self) -> &'static str {
        match self {
            Self::PodsWithoutProxy => "PodsWithoutProxy",
            Self::NotCaptured => "NotCaptured",
            Self::OutdatedProxies => "OutdatedProxies",
            Self::UdpNotRejected => "UdpNotRejected",
            Self::Overridden => "Overridden",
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
            Self::UdpNotRejected => format!(
                "these pods started before the policy was enforced, so only their TCP is restricted: {pods}. Replace them"
            ),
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
pub struct ProxyEgressGaps(BTreeMap<String, EnforcementGap>);

impl ProxyEgressGaps {
    /// Finds them among `proxies`.
    pub fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> Self {
        let gap = |proxy: &ProxyStatus| {
            let outdated = proxy.lacks(FEATURE_EGRESS).then_some(EnforcementGap::OutdatedProxies);
            let gap = outdated.or(proxy.bypassed.is_some().then_some(EnforcementGap::NotCaptured))?;
            Some((proxy.pod.clone()?, gap))
        };
        ProxyEgressGaps(proxies.filter_map(gap).collect())
    }
}

/// What the agent reports about one EgressPolicy.
#[derive(Debug)]
pub struct EgressPolicyStatus {
    /// The generation that the conditions describe.
    pub generation: Option<i64>,
    /// `Accepted`, `Enforced`, and for a policy with `via` also `ResolvedRefs`.
    pub conditions: Vec<ConditionDraft>,
    /// What `sealane status` reports.
    pub findings: Vec<ConfigFinding>,
}

type PodsByGap = BTreeMap<EnforcementGap, TruncatedList>;

/// The status of every EgressPolicy.
#[must_use]
pub fn egress_statuses(
    index: &ClusterIndex,
    proxies: &ProxyEgressGaps,
    config: &SharedProxyConfig,
) -> BTreeMap<PolicyKey, EgressPolicyStatus> {
    let mut statuses = BTreeMap::new();
    for (key, policy) in &index.egress_policies {
        let check = PolicyCheck { index, key, policy };
        let (gaps, mut findings) = (check.gaps(proxies), check.exit_findings(config));
        let mut conditions = vec![check.accepted(), check.enforced(gaps.as_ref())];
        conditions
            .extend(policy.rules.iter().any(|rule| rule.via.is_some()).then(|| resolved_refs(&findings)));
        if policy.errors.is_empty() {
            findings.extend(gaps.map_or_else(|| check.selector_typo(), |gaps| check.outdated_proxies(&gaps)));
        }
        statuses
            .insert(key.clone(), EgressPolicyStatus { generation: policy.generation, conditions, findings });
    }
    statuses
}

struct PolicyCheck<'a> {
    index: &'a ClusterIndex,
    key: &'a PolicyKey,
    policy: &'a IndexedEgressPolicy,
}

impl PolicyCheck<'_> {
    /// `None` if the policy selects no pod.
    fn gaps(&self, proxies: &ProxyEgressGaps) -> Option<PodsByGap> {
        let mut gaps = None;
        let pods = self.index.pods_in_scope(self.key);
        for (name, pod) in pods.filter(|(_, pod)| self.policy.selector.selects(&pod.labels)) {
            let gaps = gaps.get_or_insert_with(PodsByGap::new);
            if let Some(gap) = self.gap_of(name, pod, proxies) {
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
        proxies.0.get(&name.to_string()).copied().or_else(|| match self.policy.mode {
            PolicyMode::Enforce => {
                (pod.mesh.injected && !pod.mesh.rejects_udp).then_some(EnforcementGap::UdpNotRejected)
            }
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

    fn accepted(&self) -> ConditionDraft {
        if self.policy.errors.is_empty() {
            return ConditionDraft::new("Accepted", "True", "Accepted", "the policy is valid".to_owned());
        }
        let message =
            format!("until this is corrected the policy allows nothing: {}", self.policy.errors.join("; "));
        ConditionDraft::new("Accepted", "False", "Invalid", shorten(message))
    }

    fn enforced(&self, gaps: Option<&PodsByGap>) -> ConditionDraft {
        let mut why = Vec::new();
        if gaps.is_none() {
            why.push(("NoPods", "it selects no pod that is there now".to_owned()));
        }
        if self.policy.mode == PolicyMode::Audit {
            why.push(("Audit", "spec.mode is Audit: other destinations are allowed and reported".to_owned()));
        }
        why.extend(gaps.into_iter().flatten().map(|(gap, pods)| (gap.reason(), gap.describe(pods))));
        if why.is_empty() {
            return ConditionDraft::new(
                "Enforced",
                "True",
                "Enforced",
                "it applies to all of its pods".to_owned(),
            );
        }
        let (reasons, messages): (Vec<&str>, Vec<String>) = why.into_iter().unzip();
        ConditionDraft::new("Enforced", "False", &reasons.join(","), shorten(messages.join("; ")))
    }

    fn finding(&self, kind: FindingKind, field: &str, cause: &str, effect: &str) -> ConfigFinding {
        ConfigFinding::new(kind, &format!("EgressPolicy {}", self.key), field, cause, effect)
    }

    fn outdated_proxies(&self, gaps: &PodsByGap) -> Option<ConfigFinding> {
        let cause = format!("needs newer proxies in {}", gaps.get(&EnforcementGap::OutdatedProxies)?);
        Some(self.finding(FindingKind::Outdated, "spec", &cause, "these pods can connect to any destination"))
    }

    fn selector_typo(&self) -> Option<ConfigFinding> {
        let selector = &self.policy.selector;
        let label =
            self.index.pods_in_scope(self.key).find_map(|(_, pod)| selector.similar_label(&pod.labels))?;
        let cause = format!("selects no pod with {selector}, but there are pods with {label}");
        Some(self.finding(FindingKind::NoEffect, "spec.podSelector", &cause, "the policy applies to no pod"))
    }

    /// One finding for each exit that a named cluster does not export to this one, or that lacks a port of its rule.
    fn exit_findings(&self, config: &SharedProxyConfig) -> Vec<ConfigFinding> {
        let (mut findings, mut causes) = (Vec::new(), BTreeSet::new());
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
            let (kind, effect) = match (fails, self.policy.mode) {
                (true, PolicyMode::Enforce) => {
                    (FindingKind::MissingBackend, "connections that need this exit fail")
                }
                (true, PolicyMode::Audit) => {
                    (FindingKind::NoEffect, "connections will fail when the policy is enforced")
                }
                (false, _) => {
                    (FindingKind::NoEffect, "connections can use only the other clusters of the rule")
                }
            };
            let cause = format!("names the exit {service}, which {problem}");
            if causes.insert((kind, cause.clone())) {
                findings.push(self.finding(kind, &format!("spec.rules[{at}].via"), &cause, effect));
            }
        }
        findings
    }
}

fn resolved_refs(exit_findings: &[ConfigFinding]) -> ConditionDraft {
    let (status, reason, message) = match exit_findings.iter().min() {
        None => ("True", "ResolvedRefs", "every exit is imported from each of its clusters".to_owned()),
        Some(worst) => {
            ("False", "ExitNotFound", format!("{} {}; {}", worst.field, worst.cause, worst.effect))
        }
    };
    ConditionDraft::new("ResolvedRefs", status, reason, message)
}
