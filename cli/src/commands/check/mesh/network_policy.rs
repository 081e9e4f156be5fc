//! Finds the NetworkPolicies that would block the sidecars' ports, and those whose port rules would lose their effect. Pure.
//!
//! Calls between meshed pods all use the sidecar's inbound port, whatever the application's port is.

use super::snapshot::{ClusterSnapshot, Workload, is_tcp, join};
use crate::commands::check::report::CheckResult;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sealane_agent::injection_preview::INBOUND_PORT;
use sealane_agent_model::index::policy::{PodLabels, PodSelector};
use sealane_core::net::cidr::Cidr;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The port on which sidecars reach the agent.
const AGENT_PORT: u16 = 7450;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    fn as_str(self) -> &'static str {
        match self {
            Direction::Ingress => "Ingress",
            Direction::Egress => "Egress",
        }
    }
}

/// One direction of a NetworkPolicy.
struct Policy<'a> {
    namespace: &'a str,
    name: &'a str,
    direction: Direction,
    selector: PodSelector,
    rules: Vec<Rule<'a>>,
}

/// An empty list matches everything.
struct Rule<'a> {
    peers: Vec<Peer<'a>>,
    ports: &'a [NetworkPolicyPort],
}

struct Peer<'a> {
    block: Option<&'a IPBlock>,
    /// `None` means the policy's own namespace.
    namespaces: Option<PodSelector>,
    pods: PodSelector,
}

/// The policies that apply to one end of a call, and the port lists of their rules that match the other end.
struct Filter<'a> {
    direction: Direction,
    policies: Vec<&'a Policy<'a>>,
    ports: Vec<&'a [NetworkPolicyPort]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    BlocksAgent,
    BlocksSidecar,
    PortRulesLapse,
}

/// The callers and destinations that each effect of a set of policies concerns.
type Findings<'a> = BTreeMap<(Effect, Direction, String), (BTreeSet<&'a str>, BTreeSet<String>)>;

pub(super) fn check(cluster: &ClusterSnapshot) -> Vec<CheckResult> {
    let policies: Vec<Policy<'_>> = cluster.network_policies.iter().flat_map(Policy::parse).collect();
    let filters = |caller: &Workload, called: &Workload| {
        [(Direction::Ingress, called, caller), (Direction::Egress, caller, called)]
            .map(|(direction, subject, peer)| Filter::new(cluster, &policies, direction, subject, peer))
    };
    let mut findings = Findings::new();
    for (called, callers) in cluster.meshed_calls() {
        for caller in callers {
            check_call(&filters(caller, called), caller, called, &mut findings);
        }
    }
    for agent in cluster.workloads().filter(|workload| cluster.is_agent(workload)) {
        for caller in cluster.own_workloads().filter(|caller| caller.proxy.is_ok()) {
            for filter in filters(caller, agent).iter().filter(|filter| !filter.allows(agent, AGENT_PORT)) {
                filter.record(Effect::BlocksAgent, caller, agent.name.clone(), &mut findings);
            }
        }
    }
    let checks = findings.into_iter().map(|((effect, direction, policies), (callers, called))| {
        let subject = format!("NetworkPolicy {policies} ({})", direction.as_str());
        describe(effect, &subject, &format!("from {} to {}", join(callers), join(called)))
    });
    checks.collect()
}

fn check_call<'a>(
    filters: &[Filter<'_>; 2],
    caller: &'a Workload,
    called: &Workload,
    findings: &mut Findings<'a>,
) {
    let mut ports: BTreeSet<u16> = called.ports.keys().copied().collect();
    if ports.is_empty() {
        // A pod need not declare its ports. Assume those that its ingress rules name.
        ports.extend(filters[0].ports.iter().copied().flatten().filter_map(|rule| match rule.port {
            Some(IntOrString::Int(port)) => u16::try_from(port).ok(),
            _ => None,
        }));
    }
    ports.retain(|port| called.is_meshed_port(*port));
    let is_open = |port: u16| filters.iter().all(|filter| filter.allows(called, port));
    if !is_open(INBOUND_PORT) && !ports.iter().any(|port| is_open(*port)) {
        // The call is blocked with and without the mesh.
        return;
    }
    for filter in filters {
        if !filter.allows(called, INBOUND_PORT) {
            filter.record(Effect::BlocksSidecar, caller, called.name.clone(), findings);
        }
        for port in ports.iter().filter(|port| !filter.allows(called, **port)) {
            filter.record(Effect::PortRulesLapse, caller, format!("{}:{port}", called.name), findings);
        }
    }
}

fn describe(effect: Effect, subject: &str, calls: &str) -> CheckResult {
    match effect {
        Effect::BlocksAgent => CheckResult::failed(
            format!("{subject} would block the agent's port {AGENT_PORT} {calls}"),
            format!("allow TCP port {AGENT_PORT} to the agents, or the meshed pods do not start"),
        ),
        Effect::BlocksSidecar => CheckResult::failed(
            format!("{subject} would block port {INBOUND_PORT} {calls}"),
            format!(
                "add TCP port {INBOUND_PORT} to the rules that allow these calls: meshed pods use it for every call"
            ),
        ),
        Effect::PortRulesLapse => CheckResult::warning(
            format!(
                "the port rules of {subject} would lose their effect: port {INBOUND_PORT} also carries calls {calls}"
            ),
            "restrict these ports with the ports of an AccessPolicy",
        ),
    }
}

impl<'a> Policy<'a> {
    /// Splits a NetworkPolicy by its `policyTypes`, which the API server always fills in.
    fn parse(object: &'a NetworkPolicy) -> Vec<Self> {
        let Some(spec) = &object.spec else { return Vec::new() };
        let ingress =
            spec.ingress.iter().flatten().map(|r| Rule::parse(r.from.as_deref(), r.ports.as_deref()));
        let egress = spec.egress.iter().flatten().map(|r| Rule::parse(r.to.as_deref(), r.ports.as_deref()));
        let both: [(_, Vec<_>); 2] =
            [(Direction::Ingress, ingress.collect()), (Direction::Egress, egress.collect())];
        let applies =
            |direction: Direction| spec.policy_types.iter().flatten().any(|t| t == direction.as_str());
        let policies =
            both.into_iter().filter(|(direction, _)| applies(*direction)).map(|(direction, rules)| Policy {
                namespace: object.metadata.namespace.as_deref().unwrap_or_default(),
                name: object.metadata.name.as_deref().unwrap_or_default(),
                direction,
                selector: selector(spec.pod_selector.as_ref()),
                rules,
            });
        policies.collect()
    }
}

impl<'a> Rule<'a> {
    fn parse(peers: Option<&'a [NetworkPolicyPeer]>, ports: Option<&'a [NetworkPolicyPort]>) -> Self {
        let peer = |peer: &'a NetworkPolicyPeer| Peer {
            block: peer.ip_block.as_ref(),
            namespaces: peer.namespace_selector.as_ref().map(|labels| selector(Some(labels))),
            pods: selector(peer.pod_selector.as_ref()),
        };
        Rule { peers: peers.unwrap_or_default().iter().map(peer).collect(), ports: ports.unwrap_or_default() }
    }
}

/// Converts a selector that the API server has validated. A missing one selects everything.
fn selector(labels: Option<&LabelSelector>) -> PodSelector {
    serde_json::from_value(json!(labels)).unwrap_or_default()
}

impl Peer<'_> {
    fn matches(&self, policy: &Policy<'_>, workload: &Workload, namespace: Option<&PodLabels>) -> bool {
        if let Some(block) = self.block {
            let contains =
                |range: &str, ip: IpAddr| range.parse::<Cidr>().is_ok_and(|range| range.contains(ip));
            return workload.pod.ips.iter().any(|ip| {
                contains(&block.cidr, *ip) && !block.except.iter().flatten().any(|range| contains(range, *ip))
            });
        }
        let in_namespace = match &self.namespaces {
            None => workload.namespace.as_str() == policy.namespace,
            Some(selector) => namespace.is_some_and(|labels| selector.selects(labels)),
        };
        in_namespace && self.pods.selects(&workload.pod.labels)
    }
}

impl<'a> Filter<'a> {
    fn new(
        cluster: &ClusterSnapshot,
        all: &'a [Policy<'a>],
        direction: Direction,
        subject: &Workload,
        peer: &Workload,
    ) -> Self {
        let applies = |policy: &&Policy<'_>| {
            (policy.direction, policy.namespace) == (direction, subject.namespace.as_str())
                && policy.selector.selects(&subject.pod.labels)
        };
        let policies: Vec<_> = all.iter().filter(applies).collect();
        let (namespace, mut ports) = (cluster.labels_of(&peer.namespace), Vec::new());
        for policy in &policies {
            let rules = policy.rules.iter().filter(|rule| {
                rule.peers.is_empty() || rule.peers.iter().any(|one| one.matches(policy, peer, namespace))
            });
            ports.extend(rules.map(|rule| rule.ports));
        }
        Filter { direction, policies, ports }
    }

    fn allows(&self, called: &Workload, port: u16) -> bool {
        let matches = |rule: &NetworkPolicyPort| {
            is_tcp(rule.protocol.as_deref())
                && match &rule.port {
                    None => true,
                    Some(IntOrString::Int(first)) => {
                        (*first..=rule.end_port.unwrap_or(*first)).contains(&i32::from(port))
                    }
                    Some(IntOrString::String(name)) => {
                        called.ports.get(&port).and_then(Option::as_ref) == Some(name)
                    }
                }
        };
        self.policies.is_empty()
            || self.ports.iter().any(|ports| ports.is_empty() || ports.iter().any(matches))
    }

    fn record<'w>(&self, effect: Effect, caller: &'w Workload, called: String, findings: &mut Findings<'w>) {
        let names = join(self.policies.iter().map(|policy| format!("{}/{}", policy.namespace, policy.name)));
        let (callers, destinations) = findings.entry((effect, self.direction, names)).or_default();
        callers.insert(&caller.name);
        destinations.insert(called);
    }
}
