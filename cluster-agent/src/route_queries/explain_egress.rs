//! Applies the EgressPolicies of this cluster's pods to one outside host, with the tables that their proxies get.
//!
//! The agent resolves no name, because a pod may get other answers. A verdict that depends on them is conditional.

use super::error::TrafficQueryError;
use sealane_agent_model::index::{ClusterIndex, KindKnowledge};
use sealane_api::egress::{EgressCheck, EgressOutcome, EgressReport, EgressRequest, OutsideTarget};
use sealane_route::access::PolicyMode;
use sealane_route::egress::{
    EgressDenial, EgressDestination, EgressPath, EgressTable, MatchedRule, is_host_local,
};
use sealane_route::redact::ConfigSharing;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of verdicts in an answer.
const MAX_CHECKS: usize = 200;

pub(super) struct EgressExplainer<'a> {
    pub(super) index: &'a ClusterIndex,
    pub(super) on_kubernetes: bool,
    pub(super) sharing: ConfigSharing,
}

impl EgressExplainer<'_> {
    pub(super) fn explain(
        &self,
        request: &EgressRequest,
        recent_callers: &[String],
    ) -> Result<EgressReport, TrafficQueryError> {
        if let OutsideTarget::Address(address) = request.destination
            && is_host_local(address.ip())
        {
            return Err(TrafficQueryError::HostLocal(address.ip()));
        }
        if self.is_in_cluster(&request.destination) {
            return Err(TrafficQueryError::NotOutside(request.destination.host()));
        }
        if self.index.egress_knowledge == KindKnowledge::Unknown {
            return Err(TrafficQueryError::UnknownEgressPolicies);
        }
        let (mut checks, unmeshed) = self.check_pods(request);
        if checks.is_empty() {
            return Err(TrafficQueryError::NoMeshedPod);
        }
        checks.sort_by_cached_key(|check| {
            let recent = recent_callers.iter().position(|caller| *caller == check.caller);
            (
                recent.map_or((usize::MAX, None), |at| (at, Some(check.verdict))),
                check.policies.is_empty(),
                Reverse(check.verdict),
            )
        });
        let more = checks.split_off(checks.len().min(MAX_CHECKS)).len();
        let notes = [
            (more > 0).then(|| format!("{more} more workloads are not shown: name one with --caller")),
            (unmeshed > 0).then(|| {
                format!(
                    "pods that a policy selects, but cannot restrict because they are not meshed: {unmeshed}"
                )
            }),
        ];
        let notes = notes.into_iter().flatten().chain(self.invalid_policy_notes(&checks)).collect();
        Ok(EgressReport { checks, notes })
    }

    /// An invalid policy refuses what its rules seem to allow.
    fn invalid_policy_notes(&self, checks: &[EgressCheck]) -> Vec<String> {
        let applied = BTreeSet::from_iter(checks.iter().flat_map(|check| &check.policies));
        let notes = self.index.egress_policies.iter().filter_map(|(key, policy)| {
            let error = policy.errors.first().filter(|_| applied.contains(&key.to_string()))?;
            let cause =
                if self.sharing == ConfigSharing::Details { format!(": {error}") } else { String::new() };
            Some(format!("EgressPolicy {key} is invalid, so it allows nothing{cause}"))
        });
        notes.collect()
    }

    /// One verdict for each workload and set of policies, and the number of selected pods that are not meshed.
    fn check_pods(&self, request: &EgressRequest) -> (Vec<EgressCheck>, usize) {
        let (mut verdicts, mut checks, mut unmeshed) = (BTreeMap::new(), BTreeMap::new(), 0);
        for (key, pod) in self.index.pods.iter() {
            let Some(account) = &pod.account else { continue };
            let (caller, name) = (format!("{}/{account}", key.namespace), key.to_string());
            let filters = [
                (&request.namespace, key.namespace.as_str()),
                (&request.caller, &*caller),
                (&request.pod, &*name),
            ];
            if filters.iter().any(|(wanted, own)| wanted.as_ref().is_some_and(|wanted| wanted != own)) {
                continue;
            }
            let selecting = self.index.egress_policies_of(&key.namespace, &pod.labels);
            if !self.index.is_meshed(key, pod, self.on_kubernetes) {
                unmeshed += usize::from(!selecting.is_empty());
                continue;
            }
            let policies = Vec::from_iter(selecting.iter().map(|(key, _)| key.to_string()));
            let check = checks.entry((caller.clone(), policies.clone())).or_insert_with(|| {
                // A table copies all hosts of its policies, so build each only once.
                let table = || self.index.egress_from(&key.namespace, &pod.labels);
                let (verdict, message) = verdicts
                    .entry(policies.clone())
                    .or_insert_with(|| predict(&table(), &request.destination, self.sharing))
                    .clone();
                EgressCheck { verdict, caller, message, policies, pods: 0, pod: name.clone() }
            });
            check.pods += 1;
            if pod.ready {
                check.pod = name;
            }
        }
        (checks.into_values().collect(), unmeshed)
    }

    fn is_in_cluster(&self, target: &OutsideTarget) -> bool {
        let labels = match target {
            OutsideTarget::Address(address) => return self.index.is_cluster_address(address.ip()),
            OutsideTarget::Name(name, _) => Vec::from_iter(name.as_str().split('.')),
        };
        let is_service = |labels: &[&str]| {
            self.index
                .services
                .keys()
                .any(|key| [key.name.as_str(), key.namespace.as_str()].starts_with(labels))
        };
        match labels.as_slice() {
            [.., "svc", "clusterset", "local"] => true,
            [_, _, "svc", ..] => is_service(&labels[..2]),
            _ => is_service(&labels),
        }
    }
}

/// The verdict for a client that resolves a name and sends it in TLS or HTTP, or that dials an address and sends no name.
fn predict(table: &EgressTable, target: &OutsideTarget, sharing: ConfigSharing) -> (EgressOutcome, String) {
    let (address, names) = match target {
        OutsideTarget::Name(name, _) => (None, std::slice::from_ref(name)),
        OutsideTarget::Address(address) => (Some(address.ip()), &[][..]),
    };
    let destination =
        EgressDestination { address, port: target.port(), claimed_name: names.first(), dns_names: names };
    let (decision, rules) = (table.decide(&destination), table.matching_rules(&destination));
    let path = match decision.path {
        Err(by) => {
            let is_conditional = dns_exception(by, target).is_some();
            let verdict = if is_conditional { EgressOutcome::Conditional } else { EgressOutcome::Refused };
            return (verdict, format!("{by} {}", missing_rule(by, target)));
        }
        Ok(EgressPath::Via(via)) if sharing == ConfigSharing::Details => {
            let clusters = Vec::from_iter(via.clusters.iter().map(ToString::to_string)).join(", then ");
            format!(", through the exit {} in {clusters}", via.service)
        }
        Ok(EgressPath::Via(via)) => format!(", through the exit {}", via.service),
        Ok(EgressPath::Resolved) => ", if the client names the host in TLS or HTTP".to_owned(),
        Ok(EgressPath::Dialled) => String::new(),
    };
    let allowed = (!rules.is_empty())
        .then(|| format!("allowed by {}{path}", Vec::from_iter(rules.iter().map(rule_name)).join(" and ")));
    let Some(by) = decision.audited else {
        return (EgressOutcome::Allowed, allowed.unwrap_or_else(|| "no EgressPolicy applies".to_owned()));
    };
    let audited = format!("{by} (Audit) {}", missing_rule(by, target));
    (EgressOutcome::Audited, Vec::from_iter([audited].into_iter().chain(allowed)).join("; "))
}

fn rule_name(rule: &MatchedRule<'_>) -> String {
    let mode = if rule.policy.mode == PolicyMode::Audit { " (Audit)" } else { "" };
    format!("EgressPolicy {} rules[{}]{mode}", rule.policy.name, rule.index)
}

/// Says that these policies have no rule for the target. If one has a UDP rule for it, also says that the verdict is for TCP.
fn missing_rule(denial: EgressDenial<'_>, target: &OutsideTarget) -> String {
    let unless = dns_exception(denial, target).unwrap_or_default();
    match udp_rule(denial, target) {
        Some(rule) => format!(
            "has no TCP rule for {target}{unless}; this verdict is for TCP, and {rule} lists the address and port for UDP"
        ),
        None => format!("has no rule for {target}{unless}"),
    }
}

/// The name of the first UDP rule of these policies that has the target's address and port.
fn udp_rule(denial: EgressDenial<'_>, target: &OutsideTarget) -> Option<String> {
    let OutsideTarget::Address(address) = target else { return None };
    denial.policies.iter().find_map(|policy| {
        let index = policy.rules.iter().position(|rule| {
            rule.is_udp()
                && rule.has_port(address.port())
                && rule.addresses.iter().any(|range| range.contains(address.ip()))
        })?;
        Some(format!("EgressPolicy {} rules[{index}]", policy.name))
    })
}

/// How a DNS answer could make these policies allow the target after all.
fn dns_exception(denial: EgressDenial<'_>, target: &OutsideTarget) -> Option<&'static str> {
    let mut rules = denial
        .policies
        .iter()
        .flat_map(|policy| &policy.rules)
        .filter(|rule| !rule.is_udp() && rule.has_port(target.port()));
    match target {
        OutsideTarget::Name(..) => rules
            .any(|rule| !rule.addresses.is_empty())
            .then_some(", unless the name resolves to one of its addresses"),
        OutsideTarget::Address(_) => rules
            .any(|rule| rule.is_tcp() && !rule.hosts.is_empty())
            .then_some(", unless one of its TCP hosts resolves to this address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::egress::{EgressPolicy, EgressProtocol, EgressRule, Via};
    use sealane_route::hostname::HostPattern;

    fn predicted(mode: PolicyMode, sharing: ConfigSharing, target: &str) -> String {
        let rule = |host: &str, port| EgressRule {
            hosts: vec![HostPattern::parse(host).unwrap()],
            ports: vec![port],
            ..EgressRule::default()
        };
        let clusters = ["west", "north"].map(|name| name.parse().unwrap()).to_vec();
        let rules = vec![
            rule("*.a.test", 443),
            EgressRule { protocol: Some(EgressProtocol::Tcp), ..rule("db.test", 5432) },
            EgressRule {
                addresses: vec!["192.0.2.0/24".parse().unwrap()],
                ports: vec![22],
                ..EgressRule::default()
            },
            EgressRule {
                via: Some(Via { service: "shop/bank".parse().unwrap(), clusters }),
                ..rule("bank.test", 443)
            },
            EgressRule {
                addresses: vec!["10.20.0.5/32".parse().unwrap()],
                ports: vec![123],
                protocol: Some(EgressProtocol::Udp),
                ..EgressRule::default()
            },
        ];
        let table = EgressTable::new(vec![EgressPolicy {
            name: "shop/web".to_owned(),
            mode,
            is_ceiling: false,
            strict: Vec::new(),
            rules,
        }]);
        let (verdict, message) = predict(&table, &target.parse().unwrap(), sharing);
        format!("{verdict:?}: {}", message.replace("EgressPolicy shop/web", "P"))
    }

    #[test]
    fn a_verdict_names_its_rule_or_what_it_depends_on() {
        for (target, expected) in [
            ("X.a.test.:443", "Allowed: allowed by P rules[0], if the client names the host in TLS or HTTP"),
            ("db.test:5432", "Allowed: allowed by P rules[1]"),
            ("192.0.2.1:22", "Allowed: allowed by P rules[2]"),
            (
                "bank.test:443",
                "Allowed: allowed by P rules[3], through the exit shop/bank in west, then north",
            ),
            ("x.a.test:80", "Refused: P has no rule for x.a.test:80"),
            ("192.0.2.1:443", "Refused: P has no rule for 192.0.2.1:443"),
            (
                "git.test:22",
                "Conditional: P has no rule for git.test:22, unless the name resolves to one of its addresses",
            ),
            (
                "192.0.2.1:5432",
                "Conditional: P has no rule for 192.0.2.1:5432, unless one of its TCP hosts resolves to this address",
            ),
        ] {
            assert_eq!(predicted(PolicyMode::Enforce, ConfigSharing::Details, target), expected);
        }
        assert!(
            predicted(PolicyMode::Enforce, ConfigSharing::NamesOnly, "bank.test:443").ends_with("shop/bank")
        );
    }

    #[test]
    fn a_verdict_says_that_it_is_for_tcp_if_a_udp_rule_has_the_target() {
        let of = |mode, target| predicted(mode, ConfigSharing::Details, target);
        let cause = "has no TCP rule for 10.20.0.5:123; this verdict is for TCP, and P rules[4] lists the address and port for UDP";
        assert_eq!(of(PolicyMode::Enforce, "10.20.0.5:123"), format!("Refused: P {cause}"));
        assert_eq!(of(PolicyMode::Audit, "10.20.0.5:123"), format!("Audited: P (Audit) {cause}"));
        for target in ["10.20.0.5:124", "10.20.0.6:123", "ntp.test:123"] {
            assert_eq!(of(PolicyMode::Enforce, target), format!("Refused: P has no rule for {target}"));
        }
    }

    #[test]
    fn an_audit_policy_refuses_nothing_and_uses_no_exit() {
        let audited = |target| predicted(PolicyMode::Audit, ConfigSharing::Details, target);
        assert_eq!(audited("b.test:443"), "Audited: P (Audit) has no rule for b.test:443");
        assert_eq!(audited("bank.test:443"), "Allowed: allowed by P rules[3] (Audit)");
    }
}
