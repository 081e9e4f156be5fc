//! The EgressPolicies of one pod, and their decisions.
//!
//! The policies form two layers: the ceiling, and those of the pod's namespace. Each layer that has a policy must allow a destination, by
//! any one rule. A layer with enforced policies ignores its audit policies. A matching rule with an exit wins over one without, and the
//! ceiling's exit wins over the namespace's.

mod strict;

pub use strict::{AddressVerdict, MAX_UDP_DESTINATIONS};

use super::destination::{EgressDestination, HostName};
use super::policy::{EgressPolicy, EgressRule, Via};
use crate::access::PolicyMode;
use crate::hostname::{HostMap, HostPattern};
use crate::port_range::PortRange;
use crate::spec::StrictCheck;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

/// How an allowed connection leaves the pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EgressPath<'a> {
    /// To the dialled address.
    Dialled,
    /// Only to an address of the claimed name. If that is not the dialled one, it needs a decision of its own.
    Resolved,
    /// Through an exit, and never directly.
    Via(&'a Via),
}

/// The policies of a layer, of which none allows a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EgressDenial<'a> {
    /// At least one policy.
    pub policies: &'a [EgressPolicy],
    /// The check that `strict` must list before they refuse the destination.
    pub missing_check: Option<StrictCheck>,
}

impl fmt::Display for EgressDenial<'_> {
    /// Names at most three policies, such as `EgressPolicy shop/cart, shop/all`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.policies.iter().take(3).map(|policy| policy.name.as_str()).collect();
        write!(f, "EgressPolicy {}", names.join(", "))?;
        if let more @ 1.. = self.policies.len() - names.len() {
            write!(f, " and {more} more")?;
        }
        self.missing_check.map_or(Ok(()), |check| write!(f, " with strict: [{}]", check.as_str()))
    }
}

/// What a pod's policies do with a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EgressDecision<'a> {
    /// The result of the enforced policies.
    pub path: Result<EgressPath<'a>, EgressDenial<'a>>,
    /// The audit policies that would refuse it.
    pub audited: Option<EgressDenial<'a>>,
}

/// The rule by which a layer allows a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MatchedRule<'a> {
    /// Its policy.
    pub policy: &'a EgressPolicy,
    /// Its index in `spec.rules`.
    pub index: usize,
    /// Its effect, if it is enforced.
    pub path: EgressPath<'a>,
}

/// The policies of one pod. The cost of a decision does not grow with the number of hosts.
#[derive(Debug, Clone, Default)]
pub struct EgressTable {
    /// The ceiling comes first.
    layers: Vec<Layer>,
}

impl EgressTable {
    /// Indexes the policies that select a pod.
    #[must_use]
    pub fn new(mut policies: Vec<EgressPolicy>) -> Self {
        policies.sort_by(|a, b| a.name.cmp(&b.name));
        let (ceiling, own) = policies.into_iter().partition(|policy| policy.is_ceiling);
        EgressTable { layers: [ceiling, own].into_iter().filter_map(Layer::new).collect() }
    }

    /// The policies that take effect.
    pub fn policies(&self) -> impl Iterator<Item = &EgressPolicy> {
        self.layers.iter().flat_map(|layer| &layer.policies)
    }

    /// Whether any destination can be refused.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.enforced().next().is_some()
    }

    /// Decides about a destination.
    #[must_use]
    pub fn decide(&self, destination: &EgressDestination<'_>) -> EgressDecision<'_> {
        let path = self.enforced().try_fold(EgressPath::Dialled, |path, layer| {
            Ok(match (path, layer.find(destination).ok_or(layer.denial())?.path) {
                (EgressPath::Via(_), _) | (_, EgressPath::Dialled) => path,
                (_, stricter) => stricter,
            })
        });
        let audited =
            self.layers.iter().find(|it| it.mode == PolicyMode::Audit && it.find(destination).is_none());
        EgressDecision { path, audited: audited.map(Layer::denial) }
    }

    /// The rule of each layer that allows a destination.
    #[must_use]
    pub fn matching_rules(&self, destination: &EgressDestination<'_>) -> Vec<MatchedRule<'_>> {
        self.layers.iter().filter_map(|layer| layer.find(destination)).collect()
    }

    /// Whether a claimed name could change the enforced decision, so that the proxy must wait for the client's first bytes.
    #[must_use]
    pub fn needs_name(&self, destination: &EgressDestination<'_>) -> bool {
        let port = destination.port;
        self.enforced().any(|layer| match layer.find(destination) {
            Some(found) => !found.policy.rules[found.index].is_tcp() && layer.exit_ports.contains(port),
            None => layer.name_ports.contains(port),
        })
    }

    /// Whether the `addresses` of each enforced layer allow an address. Only then may a name lead to a host-local or cluster address.
    #[must_use]
    pub fn allows_address(&self, to: SocketAddr) -> bool {
        self.address_denial(to).is_none()
    }

    /// The enforced policies whose `addresses` do not allow an address.
    #[must_use]
    pub fn address_denial(&self, to: SocketAddr) -> Option<EgressDenial<'_>> {
        self.decide(&EgressDestination::unnamed(to)).path.err()
    }

    /// Whether a name matches one of [`Self::tcp_hosts`].
    #[must_use]
    pub fn is_tcp_host(&self, name: &HostName, port: u16) -> bool {
        self.layers
            .iter()
            .any(|layer| layer.host_rules(name.as_str(), true).any(|at| layer.rule(at).has_port(port)))
    }

    /// Whether a layer has `protocol: TCP` rules for the port, and none of them lists one of these names.
    #[must_use]
    pub fn lacks_tcp_host(&self, names: &[HostName], port: u16) -> bool {
        self.layers.iter().any(|layer| {
            let has_port = |at: RuleIndex| layer.rule(at).has_port(port);
            layer.tcp_rules.iter().copied().any(has_port)
                && !names.iter().any(|name| layer.host_rules(name.as_str(), true).any(has_port))
        })
    }

    /// The hosts of the `protocol: TCP` rules for a port, in either mode.
    pub fn tcp_hosts(&self, port: u16) -> impl Iterator<Item = &HostPattern> {
        let rules = self.layers.iter().flat_map(|layer| layer.tcp_rules.iter().map(|at| layer.rule(*at)));
        rules.filter(move |rule| rule.has_port(port)).flat_map(|rule| &rule.hosts)
    }

    fn enforced(&self) -> impl Iterator<Item = &Layer> {
        self.layers.iter().filter(|layer| layer.mode == PolicyMode::Enforce)
    }
}

/// The position of a rule in a [`Layer`].
#[derive(Debug, Clone, Copy)]
struct RuleIndex {
    policy: usize,
    rule: usize,
}

/// The ports that several rules list.
#[derive(Debug, Clone, Default)]
struct RulePorts {
    single: BTreeSet<u16>,
    ranges: BTreeSet<PortRange>,
}

impl RulePorts {
    fn add(&mut self, rule: &EgressRule) {
        self.single.extend(&rule.ports);
        self.ranges.extend(&rule.port_ranges);
    }

    fn contains(&self, port: u16) -> bool {
        self.single.contains(&port) || self.ranges.iter().any(|range| range.contains(port))
    }
}

#[derive(Debug, Clone)]
struct Layer {
    mode: PolicyMode,
    policies: Vec<EgressPolicy>,
    by_host: HostMap<Vec<RuleIndex>>,
    address_rules: Vec<RuleIndex>,
    tcp_rules: Vec<RuleIndex>,
    /// The ports of the rules that match a claimed name.
    name_ports: RulePorts,
    /// The ports of those among them that have an exit.
    exit_ports: RulePorts,
}

impl Layer {
    fn new(mut policies: Vec<EgressPolicy>) -> Option<Self> {
        let mode = policies.iter().map(|policy| policy.mode).min()?;
        policies.retain(|policy| policy.mode == mode);
        let (mut by_host, mut address_rules, mut tcp_rules) =
            (HostMap::<Vec<_>>::default(), Vec::new(), Vec::new());
        let (mut name_ports, mut exit_ports) = (RulePorts::default(), RulePorts::default());
        for (policy, EgressPolicy { rules, .. }) in policies.iter().enumerate() {
            for (index, rule) in rules.iter().enumerate() {
                if rule.is_udp() {
                    continue;
                }
                let at = RuleIndex { policy, rule: index };
                for host in &rule.hosts {
                    by_host.or_default(host).push(at);
                }
                if !rule.addresses.is_empty() {
                    address_rules.push(at);
                }
                if rule.is_tcp() {
                    tcp_rules.push(at);
                } else if !rule.hosts.is_empty() {
                    name_ports.add(rule);
                    if rule.via.is_some() {
                        exit_ports.add(rule);
                    }
                }
            }
        }
        Some(Layer { mode, policies, by_host, address_rules, tcp_rules, name_ports, exit_ports })
    }

    fn rule(&self, at: RuleIndex) -> &EgressRule {
        &self.policies[at.policy].rules[at.rule]
    }

    fn denial(&self) -> EgressDenial<'_> {
        EgressDenial { policies: &self.policies, missing_check: None }
    }

    fn find(&self, to: &EgressDestination<'_>) -> Option<MatchedRule<'_>> {
        let by_dns = to.dns_names.iter().flat_map(|name| self.host_rules(name.as_str(), true));
        let by_address = self.address_rules.iter().copied().filter(|at| {
            to.address.is_some_and(|ip| self.rule(*at).addresses.iter().any(|range| range.contains(ip)))
        });
        let by_claim = to.claimed_name.into_iter().flat_map(|name| self.host_rules(name.as_str(), false));
        let verified = by_dns.chain(by_address).map(|at| (at, EgressPath::Dialled));
        let (at, direct) = verified
            .chain(by_claim.map(|at| (at, EgressPath::Resolved)))
            .filter(|(at, _)| self.rule(*at).has_port(to.port))
            .min_by_key(|(at, _)| self.rule(*at).via.is_none())?;
        let path = self.rule(at).via.as_ref().map_or(direct, EgressPath::Via);
        Some(MatchedRule { policy: &self.policies[at.policy], index: at.rule, path })
    }

    fn host_rules(&self, name: &str, is_tcp: bool) -> impl Iterator<Item = RuleIndex> {
        self.by_host.matching(name).flatten().copied().filter(move |at| self.rule(*at).is_tcp() == is_tcp)
    }
}

#[cfg(test)]
mod tests;
